"""Ed25519 (RFC 8032) for tests only. The names of the numbers are those of the RFC."""

import hashlib
import secrets

P = 2**255 - 19
L = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, -1, P) % P
BASE_X = 15112221349535400772501151409588531511454012693041857206046113283949847762202
BASE_Y = 4 * pow(5, -1, P) % P


class Key:
    """A new key. All its signatures use one random number, which makes them quick and gives the key away."""

    def __init__(self):
        self._secret, self._nonce = secrets.randbelow(L), secrets.randbelow(L)
        self.public, self._nonce_point = _times_base(self._secret), _times_base(self._nonce)

    def sign(self, message):
        challenge = int.from_bytes(hashlib.sha512(self._nonce_point + self.public + message).digest(), "little")
        return self._nonce_point + ((self._nonce + challenge * self._secret) % L).to_bytes(32, "little")


def _add(one, other):
    """Adds two points in extended coordinates, as in section 5.1.4."""
    (x1, y1, z1, t1), (x2, y2, z2, t2) = one, other
    a, b = (y1 - x1) * (y2 - x2) % P, (y1 + x1) * (y2 + x2) % P
    c, d = 2 * t1 * t2 * D % P, 2 * z1 * z2 % P
    e, f, g, h = b - a, d - c, d + c, b + a
    return e * f % P, g * h % P, f * g % P, e * h % P


def _times_base(number):
    """Multiplies the base point, and encodes the result."""
    total, point = (0, 1, 1, 0), (BASE_X, BASE_Y, 1, BASE_X * BASE_Y % P)
    while number:
        if number & 1:
            total = _add(total, point)
        point, number = _add(point, point), number >> 1
    inverse = pow(total[2], -1, P)
    x, y = total[0] * inverse % P, total[1] * inverse % P
    return (y | (x & 1) << 255).to_bytes(32, "little")
