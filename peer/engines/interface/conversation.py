"""The conversation of a session, in a form that belongs to no agent program.

It has only text, so unlike a program's own session file, it cannot configure its reader. In the
text form, each entry is a heading followed by quoted lines. A message therefore cannot pass for
another speaker's.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Literal, NamedTuple

from peer.engines.omissions import Omission
from soma_protocol.records import record

ConversationKind = Literal["user", "agent", "call", "summary", "notice"]

_HEADINGS: dict[ConversationKind, str] = {
    "user": "## User",
    "agent": "## Agent",
    "call": "## Tool call",
    "summary": "## Summary of the conversation so far",
    "notice": "## Notice",
}


class ConversationEntry(NamedTuple):
    """One step of a conversation.

    Attributes:
        kind: A message of the `user` or the `agent`, a tool `call` without its output, the
            `summary` of a compaction, or a `notice` of an event such as an interruption.
        text: The content.
    """

    kind: ConversationKind
    text: str


@record
class Conversation:
    """The exported conversation of a session.

    Attributes:
        entries: The steps, oldest first. They include those before the summary, if there is one.
        omissions: The parts of the session that the entries lack.
    """

    entries: Sequence[ConversationEntry] = ()
    omissions: Sequence[Omission] = ()


def format_conversation(entries: Iterable[ConversationEntry]) -> str:
    """Return entries as Markdown. Two such texts can be concatenated."""
    lines = []
    for entry in entries:
        lines += [_HEADINGS[entry.kind], *(f"> {line}" for line in entry.text.splitlines()), ""]
    return "".join(f"{line}\n" for line in lines)


def parse_conversation(text: str) -> list[ConversationEntry]:
    """Return the entries in a text from `format_conversation`, skipping any other line."""
    kinds = {heading: kind for kind, heading in _HEADINGS.items()}
    sections: list[tuple[ConversationKind, list[str]]] = []
    for line in text.splitlines():
        if line in kinds:
            sections.append((kinds[line], []))
        elif sections and line.startswith("> "):
            sections[-1][1].append(line[2:])
    return [ConversationEntry(kind, "\n".join(lines)) for kind, lines in sections]
