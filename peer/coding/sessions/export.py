"""Find a session's files, and export its conversation.

The files are streamed. Each entry is masked and only then shortened, since half a secret would not
be recognised. Each kind of entry has its own size limit, so that tool calls never displace the
user's decisions. The first request and the last summary are always kept.
"""

from __future__ import annotations

import os
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from peer.coding.lessons.markdown.files import locate_program_directory
from peer.coding.sessions.runtime.notices import contains_wake_notice, remove_quotations
from peer.coding.sessions.state_keys import PROGRAM_DIRECTORY
from peer.engines.catalog import get_program, list_programs
from peer.engines.catalog.descriptor import AgentProgram
from peer.engines.export.masking import MASKED_SECRETS, create_mask
from peer.engines.export.reader import (
    FILE_MARKERS,
    GAP,
    MAX_PARTS,
    UNEXPORTED_RECORDS,
    FilePart,
    SessionReader,
)
from peer.engines.interface.conversation import Conversation, ConversationEntry
from peer.engines.interface.transcript import shorten_text
from peer.engines.omissions import Omission
from peer.home.local_peer import LocalPeer
from peer.home.secrets import MASK
from peer.home.text import format_count, one_line
from soma_protocol.errors import SomaError

# By kind of entry. The newest entry of a kind is kept even if it exceeds the total.
MAX_TOTAL_CHARS = {"user": 1_000_000, "agent": 600_000, "call": 200_000, "notice": 200_000}
MAX_ENTRY_CHARS = {"user": 50_000, "agent": 20_000, "call": 800, "notice": 2_000, "summary": 60_000}
_HEADING_CHARS = 20  # Counted for each entry, which limits their number too.
_MAX_WAKE_NOTICE_CHARS = 120


class RecordedSession(NamedTuple):
    """An open or ended session, with the program's id for it and the Unix time of its last step."""

    program: str
    session_id: str
    modified_ms: int


def record_program_directories(peer: LocalPeer) -> None:
    """Store the programs' directories, for processes that lack the shell's variables."""
    with peer.home.transaction():
        for program in list_programs():
            if program.conversation:
                key = PROGRAM_DIRECTORY[program.name]
                peer.home.state.put(key, locate_program_directory(program))


def list_recorded_sessions(top: str) -> list[RecordedSession]:
    """Return the interactive sessions in a working tree, newest first, except in nested ones."""
    root = Path(top).resolve()
    sessions = []
    for program in list_programs():
        if not program.conversation:
            continue
        reader: SessionReader = program.load(program.conversation)()
        for session_id, path in reader.list_files(Path(locate_program_directory(program))).items():
            with suppress(OSError, ValueError):
                if _find_top(reader.read_directory(path)) == root:
                    modified_ms = path.stat().st_mtime_ns // 1_000_000
                    sessions.append(RecordedSession(program.name, session_id, modified_ms))
    return sorted(sessions, key=lambda session: -session.modified_ms)


def export_conversation(peer: LocalPeer, program: str, session_id: str, top: str) -> Conversation:
    """Return a session's masked conversation, or no entries and the reason if that fails.

    Args:
        peer: The local peer, whose own keys are masked too.
        program: The name of the agent program.
        session_id: The program's id of the session, which may have ended.
        top: The top of the session's working tree, to which paths become relative.
    """
    descriptor = get_program(program)
    if not descriptor.conversation:
        return _report_failure(f"the sessions of {program} cannot be exported")
    reader: SessionReader = descriptor.load(descriptor.conversation)()
    try:
        paths = (reader.list_files(home).get(session_id) for home in _list_homes(peer, descriptor))
        if (path := next(filter(None, paths), None)) is None:
            variable = descriptor.personal_directory[1]
            return _report_failure(f"{program} has not saved it, or has another {variable}")
        parts, is_complete = _list_parts(reader, path)
        mask = create_mask(peer, top, parts)
        entries = chain([] if is_complete else [GAP], reader.read_entries(parts))
        unknown = _report_versions(program, reader, parts)
        conversation = _select_entries(chain(unknown, _prepare_entries(entries, mask)))
    except (OSError, SomaError) as error:
        return _report_failure(str(error))
    if not any(entry.kind in ("user", "summary") for entry in conversation.entries):
        return _report_failure(f"the session file of {program} has an unknown format or no prompt")
    return conversation


def _find_top(directory: str) -> Path | None:
    if not os.path.isdir(directory):
        return None
    path = Path(directory).resolve()
    return next((parent for parent in (path, *path.parents) if (parent / ".git").exists()), None)


def _list_homes(peer: LocalPeer, program: AgentProgram) -> Iterator[Path]:
    """Yield the program's directory according to this process, and as it was last recorded."""
    yield Path(locate_program_directory(program))
    if directory := peer.home.state.get(PROGRAM_DIRECTORY[program.name]):
        yield Path(directory)


def _report_failure(reason: str) -> Conversation:
    return Conversation(omissions=[Omission("conversation", "the conversation", reason)])


def _report_versions(
    program: str, reader: SessionReader, parts: list[FilePart]
) -> Iterator[Omission]:
    """Yield an omission if any part of a session has a format that the reader does not know."""
    if versions := sorted(set(reader.list_unknown_versions(parts))):
        names = ", ".join(one_line(version, 20) or "unmarked" for version in versions[:3])
        yield Omission(
            "version",
            f"possibly some messages of this session of {program} (version: {names})",
            "the conversation may be incomplete, because only the format of"
            f" {reader.versions.first} to {reader.versions.last} is known;"
            " repeat any important decision in a note",
        )


def _list_parts(reader: SessionReader, path: Path) -> tuple[list[FilePart], bool]:
    """Return a session's history, oldest part first, and whether it is complete."""
    parts = [FilePart(path, path.stat().st_size)]  # Every pass then reads the same records.
    while base := reader.find_base(parts[0].path):
        if base in parts or len(parts) == MAX_PARTS or not (base.end and base.path.is_file()):
            return parts, False
        parts.insert(0, base)
    return parts, True


def _prepare_entries(
    entries: Iterable[ConversationEntry], mask: Callable[[str], str]
) -> Iterator[ConversationEntry | Omission]:
    """Yield the masked and shortened entries, and an omission for each loss."""
    for kind, recorded in entries:
        # Another peer's message must not pass for the user's request.
        original = remove_quotations(recorded) if kind == "user" else recorded
        if original != recorded:
            yield Omission("quotation", "messages of other peers", "they are not the user's")
        if len(original) < _MAX_WAKE_NOTICE_CHARS and contains_wake_notice(original):
            continue
        if text := original and mask(original).strip():
            yield ConversationEntry(kind, shorten_text(text, MAX_ENTRY_CHARS[kind]))
        if len(text) > MAX_ENTRY_CHARS[kind]:
            yield Omission("truncation", f"the middle of some {kind} entries", "too long")
        if text.count(MASK) > original.count(MASK):
            yield MASKED_SECRETS
        if any(marker in text for marker in FILE_MARKERS.values()):
            yield Omission("file", "images and documents", "only text is exported")
        if (kind, text) == GAP:
            yield Omission("unreadable", "a part of the session", "damaged, deleted or too large")


def _select_entries(entries: Iterable[ConversationEntry | Omission]) -> Conversation:
    """Keep the first request, and the newest entries of each kind that fit."""
    first_request: list[tuple[int, ConversationEntry]] = []
    queues = defaultdict[str, deque[tuple[int, ConversationEntry]]](deque)
    sizes = Counter[str]()
    omitted = Counter[str]()
    omissions = [UNEXPORTED_RECORDS]
    for number, entry in enumerate(entries):
        if isinstance(entry, Omission):
            omissions += [] if entry in omissions else [entry]
            continue
        if entry.kind == "user" and not first_request:
            first_request.append((number, entry))
            continue
        queue = queues[entry.kind]
        queue.append((number, entry))
        sizes[entry.kind] += len(entry.text) + _HEADING_CHARS
        while len(queue) > 1 and sizes[entry.kind] > MAX_TOTAL_CHARS.get(entry.kind, 0):
            sizes[entry.kind] -= len(queue.popleft()[1].text) + _HEADING_CHARS
            omitted[entry.kind] += 1
    selected = [entry for _, entry in sorted(chain(first_request, *queues.values()))]
    for kind, count in omitted.items():
        reason = "superseded" if kind == "summary" else "the conversation is too long"
        omissions.append(Omission("turns", format_count(count, f"early {kind} step"), reason))
    return Conversation(selected, omissions)
