"""Give the data and the files of an event to its turn."""

from __future__ import annotations

import os
import shutil

from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import write_private
from peer.home.storage.routines import RoutineRun

MAX_TEXT_BYTES = 32_000
_DATA_FILE = "event"


def unpack_event(peer: LocalPeer, run: RoutineRun, inputs: str | None) -> tuple[str, list[str]]:
    """Return an event's text, and the paths of its files. Long or binary data is also a file.

    Args:
        peer: The agent.
        run: The event.
        inputs: The turn's directory for attachments, which a sandboxed engine can read. With None,
            the text is complete, and the paths are those of the stored files.

    Raises:
        OSError: The files cannot be copied.
    """
    data = run.data or b""
    text = data.decode(errors="replace")
    folder = os.path.join(peer.folder or "", run.folder)
    if run.folder and not os.path.isdir(folder):
        return f"{text}\n[The copies of these files are lost.]", []
    if run.folder:
        if inputs:
            folder = shutil.copytree(folder, os.path.join(inputs, run.routine))
        walk = os.walk(folder)
        return text, sorted(os.path.join(path, name) for path, _, names in walk for name in names)
    is_text = "\0" not in text and text.encode() == data
    if not inputs or (is_text and len(data) <= MAX_TEXT_BYTES):
        return text, []
    path = os.path.join(inputs, _DATA_FILE)
    write_private(path, data)
    if not is_text:
        return "[The data is not UTF-8 text. It is in the attached file.]", [path]
    start = data[:MAX_TEXT_BYTES].decode(errors="ignore")
    return f"{start}\n[This is only the start. The attached file has all of it.]", [path]
