"""Read the conversation in a session file of Claude Code.

The records form a tree, because turns that the user has rewound stay in the file. A first pass
finds the turns that lead to the latest one. It compares whole turns, since parallel tool calls also
branch. Records of the type `user` include output and text from hooks, which are left out.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path

from peer.engines.export.reader import (
    FILE_MARKERS,
    GAP,
    INTERRUPTION,
    FilePart,
    KnownVersions,
    SessionReader,
    describe_answer,
    describe_call,
    describe_error,
    describe_failure,
    read_records,
)
from peer.engines.interface.conversation import ConversationEntry
from peer.engines.json_fields import Json, get_text, list_objects, read_object

_VERSIONS = KnownVersions("2.1.358", "2.1.361")
_RECORD_TYPES = ("user", "assistant", "attachment", "system", "progress")
_BLOCK_TYPES = ("text", "tool_use", "tool_result", "thinking", "redacted_thinking", *FILE_MARKERS)
_USER_FIELDS = ("cwd", "gitBranch", "toolUseResult", "userFeedback")
_MAX_HEADER_RECORDS = 100
_MAX_QUEUED_PROMPTS = 20
_ADDED_CONTEXT = re.compile(r"(?ms)^<(system-reminder|ide_\w+)>.*?(</\1>|\Z)")
_GENERATED_TEXT = re.compile(r"<[a-z]+(-[a-z]+)+[ >]")
_SLASH_COMMAND = re.compile(r"(?s)<command-name>(.*?)</command-name>(?:.*?<command-args>(.*)</)?")
_FILE_REFERENCE = re.compile(r"(?m)^.* full transcript at: .*\n*")


class ClaudeReader(SessionReader):
    """The `SessionReader` of Claude Code."""

    versions = _VERSIONS

    def list_files(self, home: Path) -> dict[str, Path]:
        """Return each session's newest file. Those of subagents are in subdirectories."""
        paths = sorted(home.glob("projects/*/*.jsonl"), key=lambda path: path.lstat().st_mtime)
        return {path.stem: path for path in paths}

    def read_directory(self, path: Path) -> str:
        """Return the first record's directory, except for `claude -p` and the SDKs."""
        record = _read_first_record(path)
        if record.get("isSidechain") or get_text(record, "entrypoint").startswith("sdk"):
            return ""
        return get_text(record, "cwd")

    def find_base(self, path: Path) -> FilePart | None:
        """Return the original of a branch, which copies only the turns since a compaction."""
        record = _read_first_record(path)
        original = get_text(read_object(record, "forkedFrom").get("sessionId"))
        if record.get("subtype") == "compact_boundary" and re.fullmatch(r"[\w-]+", original):
            return FilePart(path.with_stem(original))
        return None

    def list_unknown_versions(self, parts: Sequence[FilePart]) -> Iterator[str]:
        """Yield those of the records in the tree, which each have their own after an upgrade."""
        for record in read_records(parts):
            is_copy = record.get("type") == "api-request-blob"  # It repeats the model's input.
            if record.keys() & {"uuid", "message"} and not (is_copy or _is_known(record)):
                yield get_text(record, "version")

    def read_entries(self, parts: Sequence[FilePart]) -> Iterator[ConversationEntry]:
        """Yield the current turns, and then the prompts that the agent has not read yet."""
        remaining = _select_current_ids(read_records(parts))
        tools: dict[str, str] = {}
        queue: list[str] = []
        for record in read_records(parts):
            _update_queue(queue, record)
            if not record:
                yield GAP
            elif (record_id := get_text(record, "uuid")) in remaining:
                remaining.remove(record_id)
                yield from _parse_record(record, tools)
        for prompt in queue:
            if prompt and not prompt.startswith(("<", "/")):
                # The queue does not record whether a prompt is the user's.
                yield ConversationEntry("notice", f"This input was still queued: {prompt}")


def _read_first_record(path: Path) -> Json:
    records = islice(read_records([FilePart(path)]), _MAX_HEADER_RECORDS)
    return next((record for record in records if "uuid" in record), {})


def _is_known(record: Json) -> bool:
    """Return whether a record's format is known, so that no words of the user are elsewhere."""
    blocks = _list_blocks(read_object(record, "message").get("content"))
    # Unlike an id or a state, a value with a space may be a message.
    has_prose = record.get("type") == "user" and any(
        " " in value
        for name, value in record.items()
        if isinstance(value, str) and name not in _USER_FIELDS
    )
    is_familiar = (
        record.get("type") in _RECORD_TYPES
        and all(block.get("type") in _BLOCK_TYPES for block in blocks)
        and not has_prose
    )
    return _VERSIONS.include(get_text(record, "version"), is_familiar=is_familiar)


def _select_current_ids(records: Iterable[Json]) -> set[str]:
    """Return the ids of the records in the turns that have not been rewound."""
    turns: dict[str, int] = {}  # By record. Turn 0 is the root.
    previous_turns = [0]
    latest = 0
    for record in records:
        if record.get("type") == "last-prompt" and record.get("explicit"):
            latest = turns.get(get_text(record, "leafUuid"), latest)
        if record.get("isSidechain") or not (record_id := get_text(record, "uuid")):
            continue
        if record_id not in turns:
            parent = get_text(record.get("parentUuid") or record.get("logicalParentUuid"))
            is_root = record.get("parentUuid", "") is None and record.get("type") != "system"
            turns[record_id] = 0 if is_root else turns.get(parent, latest)
            if _starts_turn(record):
                previous_turns.append(turns[record_id])
                turns[record_id] = len(previous_turns) - 1
        if record.get("type") == "assistant" or _starts_turn(record):
            latest = turns[record_id]
    current = {0}
    while latest:
        current.add(latest)
        latest = previous_turns[latest]
    return {record_id for record_id, turn in turns.items() if turn in current}


def _starts_turn(record: Json) -> bool:
    if record.get("type") != "user" or record.get("isMeta") or record.get("isCompactSummary"):
        return False
    blocks = _list_blocks(read_object(record, "message").get("content"))
    return all(block.get("type") != "tool_result" for block in blocks)


def _update_queue(queue: list[str], record: Json) -> None:
    operation = record.get("operation") if record.get("type") == "queue-operation" else None
    prompt = get_text(record, "content")
    if operation == "enqueue":
        queue.append(prompt)
        del queue[:-_MAX_QUEUED_PROMPTS]
    elif operation in ("dequeue", "remove") and queue:
        del queue[queue.index(prompt) if prompt in queue else 0]
    elif operation or record.get("promptSource") == "typed":
        queue.clear()


def _parse_record(record: Json, tools: dict[str, str]) -> Iterator[ConversationEntry]:
    """Yield a record's entries. `tools` tracks the tool of each unanswered call."""
    blocks = _list_blocks(read_object(record, "message").get("content"))
    attachment = read_object(record, "attachment")
    if record.get("isApiErrorMessage"):
        yield describe_error(record.get("error"))
    elif record.get("isCompactSummary"):
        yield ConversationEntry("summary", _FILE_REFERENCE.sub("", _join_text(blocks)))
    elif attachment.get("type") == "queued_command" and attachment.get("commandMode") == "prompt":
        yield from _parse_prompt(attachment, _join_text(_list_blocks(attachment.get("prompt"))))
    elif _starts_turn(record):
        yield from _parse_prompt(record, _join_text(blocks))
    elif record.get("type") == "assistant":
        yield ConversationEntry("agent", _join_text(blocks))
        for block in blocks:
            if block.get("type") == "tool_use":
                tool = tools[get_text(block, "id")] = get_text(block, "name")
                arguments = read_object(block, "input")
                if tool == "ExitPlanMode" and (plan := get_text(arguments, "plan")):
                    yield ConversationEntry("agent", f"Proposed plan:\n{plan}")
                else:
                    yield describe_call(tool, arguments)
    elif record.get("type") == "user" and blocks:
        yield from _parse_results(record, blocks, tools)


def _parse_prompt(record: Json, text: str) -> Iterator[ConversationEntry]:
    origin = read_object(record, "origin").get("kind")
    if record.get("isMeta") or origin not in (None, "human", "auto-continuation"):
        return
    if text.startswith("[Request interrupted by user"):
        yield INTERRUPTION
    elif text.startswith("<command-") and (match := _SLASH_COMMAND.search(text)):
        # Without an origin, a command such as /model is meant for the program.
        if origin or match[2]:
            yield ConversationEntry("user" if origin else "notice", f"{match[1]} {match[2] or ''}")
    elif match := re.match(r"(?s)<bash-input>(.*?)</bash-input>", text):
        yield ConversationEntry("notice", f"The user ran: {match[1]}")
    elif record.get("promptSource") == "typed" or not _GENERATED_TEXT.match(text):
        yield ConversationEntry("user", _FILE_REFERENCE.sub("", text))


def _parse_results(
    record: Json, blocks: Sequence[Json], tools: dict[str, str]
) -> Iterator[ConversationEntry]:
    """Yield the failures of calls. In an unknown format, a correction may be in their text."""
    keeps_text = not (_is_known(record) or record.get("userFeedback"))
    is_refused = record.get("toolDenialKind") == "user-rejected"
    names = [tools.pop(get_text(block, "tool_use_id"), "") for block in blocks]
    for tool, block in zip(names, blocks, strict=True):
        if block.get("is_error") and (keeps_text or not is_refused):
            output = _join_text(_list_blocks(block.get("content")))
            yield describe_failure(tool, output if keeps_text else "")
    yield from _parse_dialog(record, names[0])
    if keeps_text and not record.get("isMeta") and (text := _join_text(blocks)):
        yield ConversationEntry("notice", f"This input came with a tool's result: {text}")


def _parse_dialog(record: Json, tool: str) -> Iterator[ConversationEntry]:
    """Yield the user's decisions, which are stored with the result of a call."""
    result = read_object(record, "toolUseResult")
    if tool == "AskUserQuestion":
        for question, answer in read_object(result, "answers").items():
            notes = get_text(read_object(result, "annotations", question).get("notes"))
            yield describe_answer(question, f"{answer}\n{notes}")
    if tool == "ExitPlanMode" and (plan := get_text(result, "plan")):
        yield ConversationEntry("user", f"Approved the agent's plan:\n{plan}")
    if record.get("toolDenialKind") == "user-rejected":
        yield ConversationEntry("notice", f"The user refused or stopped the call of {tool}.")
    yield ConversationEntry("user", get_text(record, "userFeedback"))


def _list_blocks(content: object) -> list[Json]:
    return list_objects(
        [{"type": "text", "text": content}] if isinstance(content, str) else content
    )


def _join_text(blocks: Iterable[Json]) -> str:
    texts = []
    for block in blocks:
        if block.get("type") == "text":
            texts.append(_ADDED_CONTEXT.sub("", get_text(block, "text")))
        elif marker := FILE_MARKERS.get(get_text(block, "type")):
            texts.append(marker)
    return "\n".join(texts).strip()
