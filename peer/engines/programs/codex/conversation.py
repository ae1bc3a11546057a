"""Read the conversation in the rollout files of Codex.

Messages come from the events that Codex displays, because the model's input also has instructions
and command output in the user's role. A rewind or a fork starts a new file, whose header names the
part of an earlier file that it continues.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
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
from peer.engines.json_fields import (
    Json,
    get_text,
    list_objects,
    parse_object,
    read_number,
    read_object,
)
from peer.engines.programs.codex.transcript import is_interactive

# After a rewind, the file's own id follows that of its thread.
_FILE_NAME = re.compile(r"rollout-[\d-]{10}T[\d-]{8}-([^_]+)(?:_.+)?")
_ARCHIVE = "archived_sessions"
_ITEM_TYPES = (
    *("UserMessage", "AgentMessage", "Plan", "Reasoning", "ContextCompaction", "HookPrompt"),
    *("CommandExecution", "FileChange", "McpToolCall", "WebSearch", "ImageView"),
)


class CodexReader(SessionReader):
    """The `SessionReader` of Codex."""

    versions = KnownVersions("0.177.0", "0.183.0")

    def list_files(self, home: Path) -> dict[str, Path]:
        """Return each thread's latest file. Ids sort by time, unlike the local time in a name."""
        paths = sorted(_list_rollouts(home), key=lambda path: path.stem.partition("_")[2])
        return {match[1]: path for path in paths if (match := _FILE_NAME.fullmatch(path.stem))}

    def read_directory(self, path: Path) -> str:
        """Return the header's directory, except for `codex exec` and subagents."""
        return get_text(_read_header(path).get("cwd")) if is_interactive(str(path)) else ""

    def find_base(self, path: Path) -> FilePart | None:
        """Return the history before a rewind or a fork."""
        base = read_object(_read_header(path), "history_base")
        if not (file_id := get_text(base, "thread_id")):
            return None
        home = path.parents[1 if path.parent.name == _ARCHIVE else 4]
        paths = (other for other in _list_rollouts(home) if other.stem.endswith(file_id))
        end = int(read_number(base.get("end_byte_offset")))
        return FilePart(next(paths, path.with_name("deleted")), end)

    def list_unknown_versions(self, parts: Sequence[FilePart]) -> Iterator[str]:
        """Yield the version in the header of each file that has such a record."""
        for part in parts:
            version = get_text(_read_header(part.path), "cli_version")
            items = (read_object(record, "payload", "item") for record in read_records([part]))
            is_familiar = all(item.get("type") in _ITEM_TYPES for item in items if item)
            if not self.versions.include(version, is_familiar=is_familiar):
                yield version

    def read_entries(self, parts: Sequence[FilePart]) -> Iterator[ConversationEntry]:
        """Yield the entries of all records."""
        for record in read_records(parts):
            yield from _parse_record(record) if record else [GAP]


def _list_rollouts(home: Path) -> list[Path]:
    return [*home.glob("sessions/*/*/*/rollout-*.jsonl"), *home.glob(f"{_ARCHIVE}/rollout-*.jsonl")]


def _read_header(path: Path) -> Json:
    return read_object(next(read_records([FilePart(path)]), None), "payload")


def _parse_record(record: Json) -> Iterator[ConversationEntry]:
    payload = read_object(record, "payload")
    match record.get("type"), payload.get("type"):
        case "compacted", _:
            yield ConversationEntry("summary", get_text(payload, "message"))
        case "event_msg", "item_completed":
            yield from _parse_item(read_object(payload, "item"))
        case "event_msg", "user_message":  # Sessions that began in an older format have these.
            yield GAP
        case "event_msg", "turn_aborted":
            yield INTERRUPTION
        case "event_msg", "task_complete" if payload.get("error"):
            yield describe_error(read_object(payload, "error").get("codex_error_info"))
        case "response_item", "function_call" | "custom_tool_call":
            arguments = get_text(payload.get("arguments") or payload.get("input"))
            yield describe_call(get_text(payload, "name"), parse_object(arguments) or arguments)
        case "retained_context", "verified_answer":
            for question in list_objects(payload.get("questions")):
                yield describe_answer(question.get("question"), question.get("answer"))


def _parse_item(item: Json) -> Iterator[ConversationEntry]:
    texts = []
    for block in list_objects(item.get("content")):
        if block.get("type") in ("text", "Text"):
            texts.append(get_text(block, "text"))
        elif block.get("type") in ("image", "local_image"):
            texts.append(FILE_MARKERS["image"])
    match item:
        case {"type": "UserMessage"}:
            yield ConversationEntry("user", "\n".join(texts))
        case {"type": "AgentMessage"}:
            yield ConversationEntry("agent", "\n".join(texts))
        case {"type": "Plan", "text": str(plan)}:
            yield ConversationEntry("agent", f"Proposed plan:\n{plan}")
        case {"type": "CommandExecution", "source": "user_shell", "command": [*_, str(command)]}:
            yield ConversationEntry("notice", f"The user ran: {command}")
        case {"status": "failed" | "declined"}:
            yield describe_failure("")
