"""Blobs in the format of the JavaScript library, encrypted with NaCl's box. An id is the public key of its owner."""

import os
import struct
import time

from nacl.public import Box
from nacl.signing import SigningKey, VerifyKey

VERSION = b"\x01"
# The sender, the recipient, a stream, the message's number in it, the message's size, and the offset of this chunk.
HEADER = struct.Struct(">32s32s16sQII")


def seal(key: SigningKey, to: str, data: bytes) -> bytes:
    me, recipient = bytes(key.verify_key), bytes.fromhex(to)
    header = HEADER.pack(me, recipient, os.urandom(16), time.time_ns() // 1000, len(data), 0)
    return VERSION + me + _box(key, recipient).encrypt(header + data)


def unseal(key: SigningKey, blob: bytes) -> tuple[str, bytes | None]:
    """Returns the sender and the message, or `None` for a chunk of a file. Raises `ValueError` or `CryptoError`."""
    version, sender, box = blob[:1], blob[1:33], blob[33:]
    plaintext = _box(key, sender).decrypt(box)
    # Both directions have the same key, so without the two ids the relay could return our own message to us.
    if version != VERSION or len(plaintext) < HEADER.size or not plaintext.startswith(sender + bytes(key.verify_key)):
        raise ValueError("the blob is not a message from this sender to us")
    *_, size, _ = HEADER.unpack_from(plaintext)
    data = plaintext[HEADER.size :]
    return sender.hex(), data if len(data) == size else None


def _box(key: SigningKey, other: bytes) -> Box:
    return Box(key.to_curve25519_private_key(), VerifyKey(other).to_curve25519_public_key())
