"""Read a secret that a setting names."""

from __future__ import annotations

import os

from peer.kernel.platform.encoding import decode_text


def read_secret(name: str) -> str:
    """Return the secret in the environment variable or file `name`, or "" if neither exists.

    Surrounding whitespace and a byte order mark are dropped.
    """
    if (value := os.environ.get(name)) is not None:
        return value.removeprefix("\ufeff").strip()
    try:
        with open(os.path.expanduser(name), "rb") as file:
            data = file.read()
    except OSError:
        return ""
    return decode_text(data, "replace").strip()
