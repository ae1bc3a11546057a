"""The interface through which a program's session files are read, and its shared helpers.

The formats are undocumented. A reader therefore yields only the records that it recognises as part
of the conversation, so that a new kind of record cannot leak. It also states the versions whose
format it knows, and the export reports a file from any other.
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


class KnownVersions(NamedTuple):
    """The first and the last version of a program whose session files have been tested."""

    first: str
    last: str

    def include(self, version: str, *, is_familiar: bool) -> bool:
        """Return whether a record can be read in full, given the version that wrote it.

        That holds for a later patch release too, if the record has only familiar parts.
        """
        first, last, actual = (
            [int(number) for number in re.findall(r"\d{1,9}", text)[:3]]
            for text in (*self, version)
        )
        return first <= actual and (actual <= last or (is_familiar and actual[:2] == last[:2]))


class SessionReader(Protocol):
    """Finds and reads the session files of one agent program."""

    versions: KnownVersions

    def list_files(self, home: Path) -> dict[str, Path]:
        """Return the current file of each session in the program's directory, by session id."""

    def read_directory(self, path: Path) -> str:
        """Return the directory in which a user opened a session, or empty text for a script's."""

    def find_base(self, path: Path) -> FilePart | None:
        """Return the history that a file continues, which may have been deleted."""

    def list_unknown_versions(self, parts: Sequence[FilePart]) -> Iterator[str]:
        """Yield the version, or empty text, of each record that may not be read in full."""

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


def describe_failure(tool: str, output: str = "") -> ConversationEntry:
    """Return the entry for a call with an error as its result, which may hold the user's words."""
    text = f"The call of {tool or 'a tool'} failed or was refused."
    return ConversationEntry("notice", f"{text} Its result:\n{output}" if output else text)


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
