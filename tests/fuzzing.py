"""Corrupts valid messages for the tests of decoders."""

import os
import struct

from tests.scale import sized

COUNT = int(os.environ.get("RELEVO_FUZZ", sized(5000, 100_000)))


def corrupted(rng, seeds):
    """Return a message with some bytes changed, truncated or inserted."""
    data = bytearray(rng.choice(seeds))
    for _ in range(rng.randint(1, 6)):
        offset = rng.randrange(len(data) + 1)
        match rng.randrange(5):
            case 0 if data:
                data[offset % len(data)] = rng.randrange(256)
            case 1 if data:
                data[offset % len(data)] ^= 1 << rng.randrange(8)
            case 2:
                del data[offset:]
            case 3:
                data[offset:offset] = rng.randbytes(rng.randint(1, 9))
            case _:
                data[offset : offset + 4] = rng.choice((b"\0\0\0\0", b"\xff\xff\xff\xff", struct.pack("!I", rng.randrange(80))))
    return bytes(data)
