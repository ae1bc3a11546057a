"""Read the files in an agent's directory, which a confined engine may have written."""

from __future__ import annotations

import os
import re
import stat
from contextlib import suppress

from peer.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import UsageError

CHECKLIST_FILE = "HEARTBEAT.md"
DEFINITION_FILE = "agent.toml"
NOTES_FILE = "NOTES.md"
MAX_CHECKLIST_BYTES = 8_000
SCRIPT_SUFFIXES = (".py", ".js", ".mjs", ".cjs", ".ts", ".sh")  # Other arguments may be data.


def read_beginning(directory: str, name: str, max_bytes: int) -> str:
    """Return the start of a file, with a remark if there is more, or "" if it cannot be read.

    No link is followed.
    """
    try:
        with open_untrusted_file(directory, name) as file:
            data = file.read(max_bytes + 1)
    except (OSError, UsageError):
        return ""
    text = data[:max_bytes].decode(errors="replace").strip()
    return text if len(data) <= max_bytes else f"{text}\n[{name} continues; read the file for more]"


def read_own_file(directory: str, name: str, max_bytes: int) -> str:
    """Return the same as `read_beginning`, but a remark for a file that is a link."""
    with suppress(OSError):
        status = os.lstat(os.path.join(directory, name))
        if stat.S_ISLNK(status.st_mode) or (stat.S_ISREG(status.st_mode) and status.st_nlink > 1):
            return f"[{name} is a link, which is not followed; ask your owner to put a file there]"
    return read_beginning(directory, name, max_bytes)


def read_checklist(directory: str) -> str:
    """Return the agent's standing checklist, or "" if it has only headings and comments."""
    text = read_own_file(directory, CHECKLIST_FILE, MAX_CHECKLIST_BYTES)
    text = re.sub(r"(?s)<!--.*?-->", "", text).strip()
    return text if re.search(r"(?m)^\s*[^#\s]", text) else ""
