"""How messages and what is known look on a terminal.

Rules: what others wrote stands behind a margin that it cannot leave. Who wrote it, what it is and
how far that is vouched for always stand beside it. On a terminal long lines are folded.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer.core.text import format_minute
from peer.formatting.output import (
    ID_CHARS,
    MARGIN,
    bold,
    dim,
    format_size,
    get_terminal_width,
    print_note,
    sanitize_line,
    sanitize_text,
)
from peer.formatting.terminal import wrap_line

if TYPE_CHECKING:
    from peer.api.peer import Peer
    from peer.knowledge.provenance import Claim
    from peer.knowledge.recall import RecallHit
    from peer.mail.message import Message

_DEFAULT_PRIORITY = 2


def format_message(message: Message, max_lines: int | None = None, indent: str = "") -> list[str]:
    """A message: what is known about it, then its text, its files, and what to do next."""
    short = message.id[:ID_CHARS]
    marks = "".join(f", {mark}" for mark in _list_message_tags(message))
    via = message.more.get("via", ())
    author = _format_sender(message.sender, via) + (" (steward)" if message.steward else "")
    kind = "needs you" if message.kind == "escalation" else message.kind
    head = f"{bold(short)}  {author} → {sanitize_line(message.to)}  {kind}  "
    head += dim(f"{format_minute(message.at)}  ({_format_trust(message)}{marks})")
    text = message.text
    if message.erased:
        text = "(erased by its author)"
    elif not message.understood:
        text = "(encrypted for somebody else)" if message.encrypted else "(needs a newer version)"
    elif "erases" in message.more:
        text = "erased " + " ".join(one[:ID_CHARS] for one in message.more["erases"])
    said = [head, *format_quoted_text(text, max_lines, f"peer read {short}", len(indent))]
    if "mend" in message.more:
        said.append(
            dim(
                f"    {sanitize_line(message.sender)} suggests: {sanitize_line(message.more['mend'])}"
            )
        )
    said += [
        f"  + {sanitize_line(file['name']) or 'attachment'}  {format_size(file['size'])}"
        for file in message.attachments
    ]
    if message.attachments:
        said.append(dim(f"    peer save {short}"))
    return [indent + one for one in said]


def _format_sender(sender: str, via: Sequence[str]) -> str:
    """Who says it; and who brought it, where it is from another cluster."""
    return sanitize_line(f"{sender} via {', '.join(via)}" if via else sender)


def _format_trust(message: Message) -> str:
    """What the members' list says of its key; that of another cluster is not here."""
    return "of another cluster" if "via" in message.more else message.trust


def format_quoted_text(
    text: str, max_lines: int | None = None, full_text_command: str = "", indent: int = 0
) -> list[str]:
    """A text of somebody behind its margin; `rest` is the command that shows what is left out."""
    columns = get_terminal_width()
    room = None if columns is None else columns - len(MARGIN) - indent
    parts = text.replace("\r\n", "\n").split("\n")
    lines = [MARGIN + row for part in parts for row in wrap_line(sanitize_text(part), room)]
    more = 0 if max_lines is None else len(lines) - max_lines
    return (
        lines
        if more <= 0
        else [*lines[:max_lines], dim(f"    … {more} more lines: {full_text_command}")]
    )


def print_muted_hint(peer: Peer) -> None:
    """Where nothing is shown: what is muted may be why."""
    if words := peer.muted():
        print_note(
            f"muted, so not shown: {sanitize_line(', '.join(words))}; `peer mute WHAT --remove` ends that"
        )


def is_urgent(message: Message) -> bool:
    """Whether its author says that a message is more urgent than others."""
    return message.priority < _DEFAULT_PRIORITY


def _list_message_tags(message: Message) -> list[str]:
    more = message.more
    marks = ["urgent"] if is_urgent(message) else []
    if message.auto:
        marks.append("automatic")
    if more.get("asker"):  # nobody but the author vouches for that
        marks.append(f"for {sanitize_line(more['asker'])}, as {sanitize_line(message.sender)} says")
    if message.encrypted:
        marks.append("encrypted")
    if more.get("topics"):
        marks.append("about " + " ".join(more["topics"]))
    if more.get("confidence") is not None:
        marks.append(f"confidence {more['confidence']:g}")
    if more.get("serves"):
        marks.append("for goal " + " ".join(more["serves"]))
    if more.get("flag"):
        marks.append("serves no goal" if more["flag"] == "no-goal" else "names an unknown goal")
    if more.get("over") is not None:
        times = f"told {more['times']} times" if more["times"] > 1 else "open"
        marks.append("over" if more["over"] else times)
    if more.get("severity"):
        marks.append(more["severity"])
    if message.expires:
        marks.append(f"expires {format_minute(message.expires)}")
    if message.re:
        here = ", which is not here" if more.get("orphan") else ""
        marks.append(f"re {message.re[:ID_CHARS]}{here}")
    return marks


def format_claim(claim: Claim, max_lines: int | None = None) -> list[str]:
    """A claim: how certain it is, who says so, its text, who vouches for it and who disputes it."""
    short = claim.id[:ID_CHARS]
    marks = _list_claim_warnings(claim)
    marks += ["a message to you"] if claim.private else []
    marks += ["about " + " ".join(claim.topics)] if claim.topics else []
    marks += [f"until {format_minute(claim.valid_until)}"] if claim.valid_until else []
    said = f"{bold(short)}  {claim.certainty:.2f}  {_format_sender(claim.sender, claim.via)}  "
    noted = f"  ({', '.join(marks)})" if marks else ""
    said += dim(f"{claim.kind}  {format_minute(claim.at)}{noted}")
    lines = [said, *format_quoted_text(claim.text, max_lines, f"peer read {short}")]
    if claim.supported_by:
        lines.append(f"    endorsed by {sanitize_line(', '.join(claim.supported_by))}")
    for one in claim.disputed_by:
        because = f": {sanitize_line(one['because'])}" if one["because"] else ""
        lines.append(f"    disputed by {sanitize_line(one['from'])}{because}")
    if claim.inconsistent:
        names = sanitize_line(", ".join(claim.inconsistent))
        lines.append(dim(f"    {names} said yes and no, which does not count"))
    return lines


def format_search_hit(hit: RecallHit) -> list[str]:
    """Something known that was looked for: who said it, how far it is believed, why it is here."""
    marks = [hit.at[:10], f"trust {hit.trust:g}"]
    if hit.certainty is not None:
        marks.insert(1, f"certainty {hit.certainty:g}")
    if hit.support or hit.disputes:
        marks.append(f"{hit.support} for, {hit.disputes} against")
    marks += [*_list_claim_warnings(hit), *(["private"] if hit.private else []), *hit.topics]
    found = [", ".join(hit.words)] if hit.words else []
    found += [f"meaning {hit.meaning:g}"] if hit.meaning is not None else []
    why = f"  [{sanitize_line('; '.join(found))}]" if found else ""
    head = f"{bold(hit.id[:ID_CHARS])}  {_format_sender(hit.sender, hit.via)}  {hit.kind}  "
    return [
        f"{head}{dim('(' + sanitize_line(', '.join(marks)) + ')' + why)}",
        *format_quoted_text(hit.text),
    ]


def _list_claim_warnings(claim: Claim | RecallHit) -> list[str]:
    """What speaks against it, in a word each."""
    state = [] if claim.state == "current" else [claim.state]
    return state + (["contested"] if claim.contested else [])
