"""The interface through which a program's session files are read, and its shared helpers.

The formats are undocumented. A reader therefore yields only the records that it recognises as part
of the conversation, so that a new kind of record cannot leak.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

from peer.engines.interface.conversation import ConversationEntry
from peer.engines.interface.transcript import format_tool_input
from peer.engines.json_fields import Json, get_text, parse_object
from peer.engines.omissions import Omission

MAX_LINE_BYTES = 4 << 20  # Without images. Parsing may need twenty times as much memory.
MAX_PARTS = 1_000

INTERRUPTION = ConversationEntry("notice", "The user interrupted the turn.")
GAP = ConversationEntry("notice", "A part of the session could not be read.")
FILE_MARKERS = {"image": "[image omitted]", "document": "[document omitted]"}
UNEXPORTED_RECORDS = Omission(
    "tool_output",
    "any tool output, reasoning, instructions, subagents and rewound turns",
    "never exported",
)

_ENCODED_DATA = re.compile(rb"(?<=[A-Za-z0-9+/]{8})[A-Za-z0-9+/]{1000,}")
_PATCH_HEADER = re.compile(r"\*\*\* (?:Add File|Update File|Delete File|Move to): (?:(?!\\n).)+")
# The working tree has the result of an edit, unless the file is ignored and must stay here.
_CONTENT_ARGUMENTS = ("content", "old_string", "new_string", "edits", "new_source", "chars")


class FilePart(NamedTuple):
    """The start of a session file, up to an offset in bytes."""

    path: Path
    end: int = sys.maxsize


class SessionReader(Protocol):
    """Finds and reads the session files of one agent program."""

    def list_files(self, home: Path) -> dict[str, Path]:
        """Return the current file of each session in the program's directory, by session id."""

    def read_directory(self, path: Path) -> str:
        """Return the directory in which a user opened a session, or empty text for a script's."""

    def find_base(self, path: Path) -> FilePart | None:
        """Return the history that a file continues, which may have been deleted."""

    def read_entries(self, parts: Sequence[FilePart]) -> Iterator[ConversationEntry]:
        """Yield a session's entries, oldest first, neither masked nor shortened."""


def read_lines(part: FilePart) -> Iterator[bytes]:
    """Yield a file's lines. A huge line loses its base64 data, and is cut if that is not enough."""
    with part.path.open("rb") as file:
        while file.tell() < part.end and (chunk := file.readline(MAX_LINE_BYTES)):
            line = _ENCODED_DATA.sub(b"", chunk) if len(chunk) == MAX_LINE_BYTES else chunk
            while len(chunk) == MAX_LINE_BYTES and not chunk.endswith(b"\n"):
                chunk = file.readline(MAX_LINE_BYTES)
                if len(line) < MAX_LINE_BYTES:
                    line += _ENCODED_DATA.sub(b"", chunk)
            yield line if len(line) < MAX_LINE_BYTES else line[:MAX_LINE_BYTES] + b"\n"
            if not chunk.endswith(b"\n"):  # The rest of this line may be appended at any time.
                return


def read_records(parts: Iterable[FilePart]) -> Iterator[Json]:
    """Yield the object on each line, or `{}` if it is damaged. An unfinished line is skipped."""
    for part in parts:
        for line in filter(bytes.strip, read_lines(part)):
            if (record := parse_object(line.decode(errors="replace"))) or line.endswith(b"\n"):
                yield record


def describe_call(tool: str, arguments: Json | str) -> ConversationEntry:
    """Return the entry for a tool call, without the content that an edit tool writes."""
    if isinstance(arguments, dict):
        arguments = format_tool_input(
            {name: value for name, value in arguments.items() if name not in _CONTENT_ARGUMENTS}
        )
    command, _, patch = arguments.partition("*** Begin Patch")
    return ConversationEntry("call", " ".join([tool, command, *_PATCH_HEADER.findall(patch)]))


def describe_answer(question: object, answer: object) -> ConversationEntry:
    """Return the entry for an answer in a dialog, which means little without its question."""
    # The agent wrote the question, which must not end its own quotation.
    quoted = " ".join(re.sub(r'["\u201c\u201d]', "'", get_text(question)).split())
    text = f'Answer to the agent\'s question "{quoted}": {get_text(answer)}'
    return ConversationEntry("user", text)


def describe_error(code: object) -> ConversationEntry:
    """Return the entry for a failed model request. Its message may identify the account."""
    if code in ("rate_limit", "usage_limit_exceeded"):
        return ConversationEntry("notice", "The turn failed: usage limit reached.")
    return ConversationEntry("notice", f"The turn failed ({get_text(code) or 'unknown error'}).")
