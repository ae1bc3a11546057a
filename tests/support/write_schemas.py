"""Write the protocol's JSON schemas: `python -m tests.support.write_schemas [FOLDER]`.

`tests.support.schemas` builds them without I/O, and a test checks that the files are up to date.
"""

from __future__ import annotations

import os
import sys

import soma_protocol
from tests.support.schemas import build_schemas, render_schema

FOLDER = os.path.join(os.path.dirname(soma_protocol.__file__), "schemas")


def write_schemas(folder: str) -> list[str]:
    """Write every schema, delete all other `.json` files, and return the written file names."""
    os.makedirs(folder, exist_ok=True)
    files = {f"{name}.json": render_schema(document) for name, document in build_schemas().items()}
    for stale in set(os.listdir(folder)) - files.keys():
        if stale.endswith(".json"):
            os.unlink(os.path.join(folder, stale))
    for name, data in files.items():
        with open(os.path.join(folder, name), "wb") as file:
            file.write(data)
    return sorted(files)


if __name__ == "__main__":
    names = write_schemas(sys.argv[1] if len(sys.argv) > 1 else FOLDER)
    sys.stdout.write(f"{len(names)} schemas: {', '.join(names)}\n")
