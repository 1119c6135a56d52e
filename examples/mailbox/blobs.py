"""Blobs in the formats of the JavaScript library, encrypted with NaCl's box. An id is the public key of its owner."""

import hashlib
import os
import struct
import time

from nacl.public import Box
from nacl.secret import SecretBox
from nacl.signing import SigningKey, VerifyKey

# The sender, the recipient, a stream, the message's number in it, the message's size, and the offset of this chunk.
HEADER = struct.Struct(">32s32s16sQII")
# In format 2, the box ends here. It has the key and the hash of the body that follows, which a group shares.
PREFIX_BYTES = 234
SECRET_PREFIX = b"waystation-secret-"


def load_key(contents: bytes) -> SigningKey:
    """Takes a bare seed, or the text of `waystation id` and of the library's `exportSecret`."""
    if not contents.startswith(SECRET_PREFIX):
        return SigningKey(contents)
    digits = bytes.fromhex(contents.removeprefix(SECRET_PREFIX).decode())
    if digits[32:] != hashlib.sha256(digits[:32]).digest()[:4]:
        raise ValueError("the secret has a typing error")
    return SigningKey(digits[:32])


def seal(key: SigningKey, to: str, data: bytes) -> bytes:
    me, recipient = bytes(key.verify_key), bytes.fromhex(to)
    header = HEADER.pack(me, recipient, os.urandom(16), time.time_ns() // 1000, len(data), 0)
    return b"\x01" + me + _box(key, recipient).encrypt(header + data)


def unseal(key: SigningKey, blob: bytes) -> tuple[str, bytes]:
    """Returns the sender and the message. Raises `ValueError` or `CryptoError` for all but a whole message."""
    version, sender = blob[:1], blob[1:33]
    if version == b"\x01":
        plaintext = _box(key, sender).decrypt(blob[33:])
    elif version == b"\x02":
        prefix, body = _box(key, sender).decrypt(blob[33:PREFIX_BYTES]), blob[PREFIX_BYTES:]
        if prefix[:1] != b"\x00" or prefix[-32:] != hashlib.sha256(body).digest():
            raise ValueError("it is a receipt, or its body is not the sender's")
        plaintext = prefix[1:-64] + SecretBox(prefix[-64:-32]).decrypt(body, bytes(24))
    else:
        raise ValueError("its format is unknown")
    # Both directions have the same key, so without the two ids the relay could return our own message to us.
    if len(plaintext) < HEADER.size or not plaintext.startswith(sender + bytes(key.verify_key)):
        raise ValueError("it is not a message from this sender to us")
    *_, size, _ = HEADER.unpack_from(plaintext)
    if len(plaintext) != HEADER.size + size:
        raise ValueError("it is a chunk of a file")
    return sender.hex(), plaintext[HEADER.size :]


def _box(key: SigningKey, other: bytes) -> Box:
    return Box(key.to_curve25519_private_key(), VerifyKey(other).to_curve25519_public_key())
