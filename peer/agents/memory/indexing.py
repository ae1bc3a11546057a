"""Bring the index of an agent's past up to date. The work depends only on what has changed.

An untrusted peer's mail is not indexed, so that a flood of it cannot change a ranking.
`peer.agents.memory.search` checks each message again, because trust can end.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import PurePath

from peer.agents.definition.config import load_agent_config
from peer.agents.definition.paths import list_private_paths
from peer.agents.journal.store import JournalStore
from peer.agents.memory.passages import split_markdown, split_text
from peer.agents.memory.store import MemoryStore, Passage, Source
from peer.agents.peers import open_host
from peer.agents.turns.store import TurnStore
from peer.bus.mail.sender import find_message
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.platform.encoding import decode_bytes
from peer.platform.files import is_conflict_copy
from peer.platform.untrusted_files import open_untrusted_file
from peer.platform.untrusted_trees import open_parent
from peer.trust.policy import Action, build_classifier
from soma_protocol import canonical
from soma_protocol.errors import UsageError
from soma_protocol.page import ALL

MAX_FILE_BYTES = 8_000_000
MAX_TOTAL_FILE_BYTES = 64_000_000
MAX_SCANNED_ENTRIES = 200_000
_SUFFIXES = (".md", ".markdown", ".MD")
_SKIPPED_FOLDERS = ("node_modules", "site-packages", "__pycache__")
_CONTEXT_CHARS = 200
_MAX_DEPTH = 32
_BATCH = 500


def index_history(agent: LocalPeer) -> None:
    """Index an agent's new mail, summaries and actions. A kill loses at most one batch of work."""
    store = agent.home[MemoryStore]
    store.create()
    authors = [agent.address, *build_classifier(agent).list_allowed(Action.SHOW_TEXT)]
    while store.list_queued(authors, 1):
        with agent.home.db.atomic():
            queued = store.list_queued(authors, _BATCH)
            store.dequeue([position for position, _, _ in queued])
            for whole, context in _load_texts(agent, sorted({row[1:] for row in queued})):
                texts = list(split_text(whole.text))
                for text in texts:
                    store.add(whole._replace(text=text, is_part=len(texts) > 1), context)


def _load_texts(
    agent: LocalPeer, rows: Sequence[tuple[Source, int]]
) -> Iterator[tuple[Passage, str]]:
    """Yield the whole text of each row that still has one, and its context."""
    home = agent.home
    for message in home.messages.get_by_row_ids([key for source, key in rows if source == "item"]):
        if message.has_content and message.understood:
            yield _load_message(agent, message)
    for source, key in rows:
        if source == "turn" and (turn := home[TurnStore].find_turn(key)):
            if turn.is_restricted:
                continue
            yield (
                Passage(source, key, "turn", agent.address, turn.started_at, text=turn.summary),
                "",
            )
        elif source == "journal_entry" and (entry := home[JournalStore].find_entry(key)):
            result = "unknown" if entry.result is None else entry.result
            text = f"{entry.kind.replace('_', ' ')} {entry.text}\nResult: {result}"
            if turn := home[TurnStore].find_turn(entry.turn_id):
                yield Passage(source, key, "action", agent.address, turn.started_at, text=text), ""


def _load_message(agent: LocalPeer, message: StoredMessage) -> tuple[Passage, str]:
    fields = canonical.decode(message.data)
    text = fields["body"].get("text", "")
    if names := [file["name"] for file in fields.get("attachments") or ()]:
        text += f" [attached: {', '.join(names)}]"
    context = (message.audience if message.is_local else message.author).partition("@")[0]
    # An answer such as "14 euros" is found by its question, unless that could be erased.
    parent = find_message(agent, fields["re"]) if fields.get("re") else None
    if parent and parent.kind == "question" and parent.audience != ALL and parent.understood:
        context += f" {canonical.decode(parent.data)['body']['text'][:_CONTEXT_CHARS]}"
    at = min(fields["at"], message.stored_at)
    return Passage("item", message.row_id, message.kind, message.author, at, text=text), context


def index_files(agent: LocalPeer) -> int:
    """Index the changed Markdown files in an agent's directory, without following any link.

    Returns:
        The number of files and folders that the limits leave out.
    """
    store = agent.home[MemoryStore]
    store.create()
    directory = load_agent_config(agent.home).directory
    signatures, omitted = _scan_directory(directory)
    known = store.load_signatures()
    if signatures == known:
        return omitted
    private = _list_private_paths(agent, directory)
    changed = sorted({path for path, _ in signatures.items() ^ known.items()})
    for start in range(0, len(changed), _BATCH):
        with agent.home.db.atomic():
            for path in changed[start : start + _BATCH]:
                is_private = any(PurePath(path.casefold()).is_relative_to(each) for each in private)
                is_readable = path in signatures and not is_private
                content, at = _read_file(agent, directory, path) if is_readable else ("", 0)
                texts = dict.fromkeys(split_markdown(content))
                # An unchanged passage keeps its date.
                kept = store.update_file(path, signatures.get(path), texts)
                for text in (text for text in texts if text not in kept):
                    passage = Passage("file", path, "file", agent.address, at, len(texts) > 1, text)
                    store.add(passage, path.rpartition(".")[0])
    return omitted


def _scan_directory(directory: str) -> tuple[dict[str, int], int]:
    """Return the signatures of the Markdown files, nearest first, and the number left out."""
    signatures = {}
    omitted = entry_count = total_bytes = 0
    folders = [""]
    for folder in folders:
        if folder.count("/") > _MAX_DEPTH:
            omitted += 1
            continue
        with suppress(OSError), open_parent(directory, folder) as (opened, _):
            for entry in opened.scan():
                name = entry.name
                if (entry_count := entry_count + 1) > MAX_SCANNED_ENTRIES:
                    omitted += 1
                    break
                if name[0] == "." or is_conflict_copy(name):
                    continue
                if entry.is_dir(follow_symlinks=False):
                    if name not in _SKIPPED_FOLDERS:
                        folders.append(f"{folder}{name}/")
                elif name.endswith(_SUFFIXES):
                    status = entry.stat(follow_symlinks=False)
                    size, path = status.st_size, folder + name
                    fits = size <= MAX_FILE_BYTES and total_bytes + size <= MAX_TOTAL_FILE_BYTES
                    if fits and (path.isascii() or path.encode(errors="replace").decode() == path):
                        total_bytes += size
                        signatures[path] = hash((size, status.st_mtime_ns, status.st_ctime_ns))
                    else:
                        omitted += 1
    return signatures, omitted


def _list_private_paths(agent: LocalPeer, directory: str) -> list[PurePath]:
    """Return the relative paths, in lower case, that the sandbox hides in an agent's directory."""
    if agent.folder is None or not load_agent_config(agent.home).engines:
        return []
    with open_host(agent) as host:
        paths = [PurePath(path.casefold()) for path in list_private_paths(host)]
    root = directory.casefold()
    return [path.relative_to(root) for path in paths if path.is_relative_to(root)]


def _read_file(agent: LocalPeer, directory: str, path: str) -> tuple[str, int]:
    """Return a file's text, or "" if it cannot be read, and the time of its last change."""
    now_ms = agent.clock.wall_ms()
    with suppress(OSError, UsageError), open_untrusted_file(directory, path) as file:
        # A simulated agent's clock is not that of the file system.
        is_real = agent.folder and not agent.identity.is_simulated
        changed_ms = os.fstat(file.fileno()).st_mtime_ns // 1_000_000 if is_real else now_ms
        text = decode_bytes(file.read(MAX_FILE_BYTES)).annotate()
        return text, max(min(changed_ms, now_ms), 0)
    return "", now_ms
