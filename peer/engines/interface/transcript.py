"""Store and read the transcript of a task's agent: its messages, tool calls and their results.

The file has one JSON array per line. Unlike in the plain log, an agent's message cannot pass for a
tool call there, and a result names its call, so parallel calls stay apart. All text is untrusted.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable
from contextlib import suppress
from typing import Literal, NamedTuple, get_args

from peer.engines.file_names import TRANSCRIPT
from peer.home.secrets import mask_own_secrets
from peer.home.text import one_line

MAX_ENTRY_CHARS = 6_000
MAX_TRANSCRIPT_BYTES = 64 << 20  # Per task. Further entries are discarded.
_MAX_SUMMARY_CHARS = 200
# In the `_meta` of a result of a turn's tool, the status of the change that the call has made.
CHANGE_KEY = "peer/change"
UNKNOWN_CHANGE = "Its outcome is unknown, so it may have taken effect."
UNFINISHED_CALL = (
    "the turn ended before this call did"  # The error of a call with no known outcome.
)

EntryKind = Literal["session", "message", "note", "call", "result", "error"]


class TranscriptEntry(NamedTuple):
    """One step of an agent's session.

    Attributes:
        kind: The start of a `session`, the agent's `message`, a `note` to the agent, a tool `call`,
            or a call's `result` or `error`.
        text: The content; for a call, its input.
        call_id: The engine's ID of a call, which its result repeats.
        tool: The name of the called tool.
    """

    kind: EntryKind
    text: str
    call_id: str = ""
    tool: str = ""


def format_tool_input(arguments: object) -> str:
    """Format a tool's arguments as `name: value` lines, keeping the line breaks of strings."""
    if not isinstance(arguments, dict):
        return json.dumps(arguments, ensure_ascii=False)
    return "\n".join(
        f"{name}: {value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)}"
        for name, value in arguments.items()
    )


def summarize_call(call: TranscriptEntry) -> str:
    """Return the one line that stands for a tool call in the plain log."""
    return one_line(f"> {call.tool} {call.text}", _MAX_SUMMARY_CHARS)


def format_tool_output(content: object) -> str:
    """Return the text of a tool's result, which is a string or a list of content blocks."""
    if not isinstance(content, list):
        return str(content or "")
    blocks = [block for block in content if isinstance(block, dict)]
    return "\n".join(str(block.get("text", f"[{block.get('type')}]")) for block in blocks)


def append_transcript(task_folder: str, entries: Iterable[TranscriptEntry]) -> None:
    """Append entries to a task's transcript. A failure to write does not disturb the task."""
    lines = [
        json.dumps([shorten_text(mask_own_secrets(field), MAX_ENTRY_CHARS) for field in entry])
        + "\n"
        for entry in entries
    ]
    if not lines:
        return
    path = os.path.join(task_folder, TRANSCRIPT)
    with suppress(OSError), open(path, "a", encoding="ascii") as file:
        if file.tell() < MAX_TRANSCRIPT_BYTES:
            file.writelines(lines)


def read_transcript(task_folder: str, max_bytes: int) -> tuple[list[TranscriptEntry], bool]:
    """Return the entries in a transcript's last `max_bytes`, and whether earlier ones exist."""
    try:
        with open(os.path.join(task_folder, TRANSCRIPT), "rb") as file:
            offset = file.seek(max(os.fstat(file.fileno()).st_size - max_bytes, 0))
            lines = file.read(max_bytes).splitlines()
    except OSError:  # No agent has run on this machine.
        return [], False
    return _merge_repeated_calls(parse_entries(lines[1:] if offset else lines)), offset > 0


def _merge_repeated_calls(entries: Iterable[TranscriptEntry]) -> list[TranscriptEntry]:
    """Keep the last version of a call that an engine reports again before its result."""
    merged: dict[int, TranscriptEntry] = {}
    open_calls: dict[str, int] = {}
    for index, entry in enumerate(entries):
        if entry.kind == "call" and entry.call_id:
            merged[open_calls.setdefault(entry.call_id, index)] = entry
            continue
        merged[index] = entry
        open_calls.pop(entry.call_id, None)
        if entry.kind == "session":  # An engine may use the same IDs in each session.
            open_calls.clear()
    return list(merged.values())


def parse_entries(lines: Iterable[bytes]) -> list[TranscriptEntry]:
    """Parse the lines of a transcript, skipping those that a crash or another peer has damaged."""
    entries = []
    for line in lines:
        with suppress(RecursionError, TypeError, ValueError):
            entry = TranscriptEntry(*json.loads(line))
            if entry.kind in get_args(EntryKind) and all(isinstance(text, str) for text in entry):
                entries.append(entry)
    return entries


def shorten_text(text: str, max_chars: int) -> str:
    """Keep both ends of a long text, and replace lone surrogates, which cannot be displayed."""
    if (excess := len(text) - max_chars) > 0:
        half = max_chars // 2
        text = f"{text[:half]}\n[{excess} characters omitted]\n{text[-half:]}"
    return text.encode(errors="replace").decode()
