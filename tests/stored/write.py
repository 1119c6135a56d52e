"""Has a released binary write one of the samples that README.md describes. The folder's name says which.

usage: scripts/python.sh -m tests.stored.write BINARY FOLDER
"""

import gzip
import json
import sys
import tempfile
from contextlib import chdir
from pathlib import Path

from tests.stored import blocked_hash, divided_bindings, features, moved_blobs

# Each returns the folder's files, not yet compressed, and the contents of `expected.json`.
SAMPLES = {
    "features": features.write,
    "moved-blobs": moved_blobs.write,
    "divided-bindings": divided_bindings.write,
    "blocked-hash": blocked_hash.write,
}


def main() -> None:
    binary, folder = (Path(argument).resolve() for argument in sys.argv[1:])
    write = SAMPLES.get(folder.name.partition("-of-")[0])
    if not write:
        sys.exit(f"Name the folder SAMPLE-of-RELEASE, where SAMPLE is one of: {', '.join(SAMPLES)}")
    with tempfile.TemporaryDirectory() as work, chdir(work):
        files, expected = write(binary)
    folder.mkdir(exist_ok=True)
    for name, data in files.items():
        (folder / name).write_bytes(gzip.compress(data, mtime=0))
    (folder / "expected.json").write_text(f"{json.dumps(expected, indent=1)}\n")


if __name__ == "__main__":
    main()
