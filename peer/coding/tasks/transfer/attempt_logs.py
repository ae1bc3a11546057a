"""Cut a task's log and transcript into attempts, and append the attempts of other peers.

Every peer keeps one log and one transcript per task, whichever peer ran the attempts. An index
holds the offsets at which each attempt starts in both files; it ends where the next one starts. An
attempt is named `TERM.ATTEMPT`, and is appended only once however often it is received.

The live output of another peer's attempt is only its latest lines, which form a `Preview`.
Readers see it after the log until the attempt's final log arrives. It is never passed on.
"""

from __future__ import annotations

import json
import os
import re
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import NamedTuple

from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.task_paths import LOG
from peer.coding.tasks.task_secrets import open_detector
from peer.engines.file_names import TRANSCRIPT
from peer.engines.interface.transcript import (
    MAX_TRANSCRIPT_BYTES,
    append_transcript,
    parse_entries,
)
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, write_private

MAX_ATTEMPT_BYTES = 256 << 10  # Per attempt, of the log and of the transcript.
MAX_SENT_ATTEMPTS = 32  # Per message.
GAP_LINE = "[some output was skipped]\n"
MAX_PREVIEW_BYTES = 8 << 10
_PREVIEW = "preview.json"
_FILES = (LOG, TRANSCRIPT)
_INDEX = "attempts.json"
_LOCK = "attempts.lock"
_MEMBER_NAME = re.compile(rf"(\d{{1,16}})\.(\d{{1,13}})/{LOG}")

_Index = dict[str, list[int]]


class Preview(NamedTuple):
    """The latest lines of another peer's attempt, and their time of arrival in milliseconds."""

    attempt: int
    received_at: int
    log: str


def name_attempt(term: int, attempt: int) -> str:
    """Return the name under which all peers know the log of an attempt."""
    return f"{term}.{attempt}"


def mark_attempt_start(task_folder: str, name: str) -> None:
    """Record that the following output belongs to an attempt. A failure does not disturb it."""
    with suppress(OSError), _edit_index(task_folder) as index:
        index.setdefault(name, _measure_files(task_folder))


def list_attempt_names(task_folder: str) -> list[str]:
    """Return the names of the attempts whose output this peer has, in the order of the log."""
    return list(_load_index(task_folder))


def read_attempt_logs(task_folder: str, names: Collection[str]) -> dict[str, bytes]:
    """Return the ends of the named attempts' logs and transcripts, by `ATTEMPT/FILE`."""
    index = _load_index(task_folder)
    ends = [*list(index.values())[1:], _measure_files(task_folder)]
    return {
        f"{name}/{file_name}": _read_last_lines(os.path.join(task_folder, file_name), start, end)
        for (name, start_offsets), end_offsets in zip(index.items(), ends, strict=False)
        if name in names
        for file_name, start, end in zip(_FILES, start_offsets, end_offsets, strict=True)
    }


def mask_logs(peer: LocalPeer, task: Task, members: Mapping[str, bytes]) -> dict[str, bytes]:
    """Mask the secrets in a task's logs that are about to leave this machine."""
    mask = open_detector(peer, task).mask
    return {
        name: mask(data.decode(errors="surrogateescape")).encode(errors="surrogateescape")
        for name, data in members.items()
    }


def append_attempt_logs(task_folder: str, members: Mapping[str, bytes]) -> None:
    """Append another peer's untrusted `read_attempt_logs` to a task's log and transcript."""
    matches = filter(None, map(_MEMBER_NAME.fullmatch, members))
    attempts = sorted((int(match[1]), int(match[2])) for match in matches)
    with _edit_index(task_folder) as index:
        for term, attempt in attempts[-MAX_SENT_ATTEMPTS:]:
            name = name_attempt(term, attempt)
            offsets = _measure_files(task_folder)
            if name in index or offsets[0] > MAX_TRANSCRIPT_BYTES:
                continue
            index[name] = offsets
            log, transcript = (
                members.get(f"{name}/{file_name}", b"")[-MAX_ATTEMPT_BYTES:] for file_name in _FILES
            )
            with open(os.path.join(task_folder, LOG), "ab") as file:
                file.write(log and log.removesuffix(b"\n") + b"\n")
            append_transcript(task_folder, parse_entries(transcript.splitlines()))


def read_running_log(task_folder: str, mask: Callable[[str], str]) -> str:
    """Return the latest attempt's last whole lines, masked before they are cut."""
    end = _measure_files(task_folder)[0]
    start = max((offsets[0] for offsets in _load_index(task_folder).values()), default=end)
    data = _read_last_lines(os.path.join(task_folder, LOG), start, end)
    masked = mask(data[: data.rfind(b"\n") + 1].decode(errors="replace")).encode()
    if len(masked) > MAX_PREVIEW_BYTES:
        masked = masked[-MAX_PREVIEW_BYTES:].partition(b"\n")[2]
    return masked.decode()


def store_preview(task_folder: str, preview: Preview) -> None:
    """Replace a task's live output."""
    make_private_folder(task_folder)
    write_private(os.path.join(task_folder, _PREVIEW), json.dumps(preview).encode())


def load_preview(task_folder: str) -> Preview | None:
    """Return a task's live output, unless the log has that attempt or a later one."""
    try:
        with open(os.path.join(task_folder, _PREVIEW), "rb") as file:
            preview = Preview(*json.load(file))
    except OSError, ValueError:
        return None
    latest = next(reversed(_load_index(task_folder)), "0.0")
    return preview if int(latest.partition(".")[2]) < preview.attempt else None


def read_last_lines(folder: str, max_lines: int) -> list[str]:
    """Return up to `max_lines` lines from the end of the log and live output in a task's folder."""
    lines = deque[str](maxlen=max_lines)
    path = os.path.join(folder, LOG)
    with suppress(FileNotFoundError), open(path, encoding="utf-8", errors="replace") as file:
        lines.extend(file)
    if preview := load_preview(folder):
        lines.extend(preview.log.splitlines())
    return [line.rstrip("\n") for line in lines]


def measure_log(task_folder: str) -> int:
    """Return the size in bytes of a task's log with its live output."""
    preview = load_preview(task_folder)
    return _measure_files(task_folder)[0] + (len(preview.log.encode()) if preview else 0)


def read_log_tail(task_folder: str, max_bytes: int, *, skip_bytes: int = 0) -> str:
    """Return the end of a task's log and live output without the last `skip_bytes`, or ""."""
    size = _measure_files(task_folder)[0]
    preview = load_preview(task_folder)
    live = preview.log.encode() if preview else b""
    end = max(size + len(live) - skip_bytes, 0)
    start = max(end - max_bytes, 0)
    data = _read_range(os.path.join(task_folder, LOG), start, min(end, size))
    return (data + live[max(start - size, 0) : max(end - size, 0)]).decode(errors="replace")


class LogFollower:
    """Reads a growing log and the live output, and leaves out the lines that they repeat."""

    def __init__(self, task_folder: str) -> None:
        self._folder = task_folder
        self._offset = max(_measure_files(task_folder)[0] - MAX_ATTEMPT_BYTES, 0)
        self._shown = ""

    def read_lines(self) -> list[str]:
        """Return the whole lines that are new. The first call returns the end of the log."""
        with _edit_index(self._folder):  # No attempt is half appended meanwhile.
            end = _measure_files(self._folder)[0]
            data = _read_range(os.path.join(self._folder, LOG), self._offset, end)
            preview = load_preview(self._folder)
        data = data[: data.rfind(b"\n") + 1]
        self._offset += len(data)
        text = data.decode(errors="replace")
        if preview is None:
            text, self._shown = skip_shown(text, self._shown), ""
        else:
            text, self._shown = text + skip_shown(preview.log, self._shown), preview.log
        return text.split("\n")[:-1]


def skip_shown(log: str, shown: str) -> str:
    """Return the part of a log that follows some earlier lines, and mark a gap between them."""
    if (position := f"\n{log}".find(f"\n{shown}")) >= 0:
        return log[position + len(shown) :]
    for line_end in re.finditer("\n", shown[:-1]):
        if log.startswith(shown[line_end.end() :]):
            return log[len(shown) - line_end.end() :]
    return log and GAP_LINE + log


def _read_last_lines(path: str, start: int, end: int) -> bytes:
    """Return the end of a range of a file. A cut line is dropped unless it is the only one."""
    offset = max(start, end - MAX_ATTEMPT_BYTES)
    data = _read_range(path, offset, end)
    return data if offset == start else data.partition(b"\n")[2] or data


def _read_range(path: str, start: int, end: int) -> bytes:
    try:
        with open(path, "rb") as file:
            file.seek(start)
            return file.read(max(end - start, 0))
    except OSError:
        return b""


def _measure_files(task_folder: str) -> list[int]:
    paths = [os.path.join(task_folder, name) for name in _FILES]
    return [os.path.getsize(path) if os.path.exists(path) else 0 for path in paths]


def _load_index(task_folder: str) -> _Index:
    try:
        with open(os.path.join(task_folder, _INDEX), "rb") as file:
            index: _Index = json.load(file)
    except FileNotFoundError, ValueError:
        return {}
    return index


@contextmanager
def _edit_index(task_folder: str) -> Iterator[_Index]:
    make_private_folder(task_folder)
    with lock.wait_for_lock(task_folder, _LOCK, lambda: None):
        index = _load_index(task_folder)
        count = len(index)
        yield index
        if len(index) != count:
            write_private(os.path.join(task_folder, _INDEX), json.dumps(index).encode())
