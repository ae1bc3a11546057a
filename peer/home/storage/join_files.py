"""Mark the peers of a home that take part in an unfinished join.

The marks are files in a peer's directory, because every command looks for them and must not open
each database to do so.
"""

from __future__ import annotations

import os
from contextlib import suppress

REQUEST_FILE = "join.json"  # The joiner's signed request. It does not contain the code.
ADMITTER_FILE = "admitter"  # Empty. The peer is the admitter of an open invitation.


def is_joining(folder: str | None) -> bool:
    """Return whether the peer in a directory has used a code and not yet ticked as a member."""
    return folder is not None and os.path.exists(os.path.join(folder, REQUEST_FILE))


def list_marked_folders(home: str, file_name: str) -> list[str]:
    """Return the directories of a home's peers that contain one of the two marks."""
    parent = os.path.join(home, "peers")
    try:
        folders = [os.path.join(parent, name) for name in sorted(os.listdir(parent))]
    except OSError:
        return []
    return [folder for folder in folders if os.path.exists(os.path.join(folder, file_name))]


def remove_mark(folder: str, file_name: str) -> None:
    """Remove one of the two marks from a peer's directory, if it is there."""
    with suppress(FileNotFoundError):
        os.unlink(os.path.join(folder, file_name))
