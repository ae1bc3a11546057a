"""Cut a task's log and transcript into attempts, and append the attempts of other peers.

Every peer keeps one log and one transcript per task, whichever peer ran the attempts. An index
holds the offsets at which each attempt starts in both files; it ends where the next one starts. An
attempt is named `TERM.ATTEMPT`, and is appended only once however often it is received.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress

from peer.agents.base.transcript import MAX_TRANSCRIPT_BYTES, append_transcript, parse_entries
from peer.core import lock
from peer.core.task_paths import LOG, TRANSCRIPT
from peer.storage.paths import make_private_folder, write_private

MAX_ATTEMPT_BYTES = 256 << 10  # Per attempt, of the log and of the transcript.
MAX_SENT_ATTEMPTS = 32  # Per message.
_FILES = (LOG, TRANSCRIPT)
_INDEX = "attempts.json"
_LOCK = "attempts.lock"
_MEMBER_NAME = re.compile(rf"(\d{{1,13}})\.(\d{{1,13}})/{LOG}")

_Index = dict[str, list[int]]


def name_attempt(term: int, attempt: int) -> str:
    """Return the name under which all peers know the log of an attempt."""
    return f"{term}.{attempt}"


def mark_attempt_start(task_folder: str, name: str) -> None:
    """Record that the following output belongs to an attempt. A failure does not disturb it."""
    with suppress(OSError), _edit_index(task_folder) as index:
        index.setdefault(name, _measure_files(task_folder))


def continue_attempt(task_folder: str, former_name: str, name: str) -> None:
    """Count the output of an adopted attempt as that of the attempt which delivers its work."""
    with suppress(OSError), _edit_index(task_folder) as index:
        names = list(index)
        if former_name in names[:-1] and names[-1] == name:
            index[name] = index[former_name]
            for other in names[names.index(former_name) : -1]:
                del index[other]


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


def read_log_tail(task_folder: str, max_bytes: int, *, skip_bytes: int = 0) -> str:
    """Return the end of a task's log without its last `skip_bytes`, or "" if there is none."""
    try:
        with open(os.path.join(task_folder, LOG), "rb") as file:
            end = max(os.fstat(file.fileno()).st_size - skip_bytes, 0)
            file.seek(max(end - max_bytes, 0))
            return file.read(min(max_bytes, end)).decode(errors="replace")
    except OSError:
        return ""


def _read_last_lines(path: str, start: int, end: int) -> bytes:
    """Return the end of a range of a file. A cut line is dropped unless it is the only one."""
    offset = max(start, end - MAX_ATTEMPT_BYTES)
    try:
        with open(path, "rb") as file:
            file.seek(offset)
            data = file.read(max(end - offset, 0))
    except FileNotFoundError:
        return b""
    return data if offset == start else data.partition(b"\n")[2] or data


def _measure_files(task_folder: str) -> list[int]:
    paths = [os.path.join(task_folder, name) for name in _FILES]
    return [os.path.getsize(path) if os.path.exists(path) else 0 for path in paths]


def _load_index(task_folder: str) -> _Index:
    try:
        with open(os.path.join(task_folder, _INDEX), "rb") as file:
            index: _Index = json.load(file)
    except (FileNotFoundError, ValueError):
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
