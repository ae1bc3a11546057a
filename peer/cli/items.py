"""How messages and what is known look on a terminal.

Rules: what others wrote stands behind a margin that it cannot leave. Who wrote it, what it is and
how far that is vouched for always stand beside it. On a terminal long lines are folded.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer.cli.output import ID_CHARS, MARGIN, aside, bold, bytes_, dim, harmless, line, screen
from peer.cli.shown import fold
from peer.core.rows import minute

if TYPE_CHECKING:
    from peer.api.peer import Peer
    from peer.knowledge.provenance import Claim
    from peer.knowledge.recall import Remembered
    from peer.mail.message import Message

_USUAL_PRIORITY = 2


def message_lines(message: Message, lines_max: int | None = None, indent: str = "") -> list[str]:
    """A message: what is known about it, then its text, its files, and what to do next."""
    short, marks = message.id[:ID_CHARS], "".join(f", {mark}" for mark in _marks(message))
    via = message.more.get("via", ())
    author = _from(message.sender, via) + (" (steward)" if message.steward else "")
    kind = "needs you" if message.kind == "escalation" else message.kind
    head = f"{bold(short)}  {author} → {line(message.to)}  {kind}  "
    head += dim(f"{minute(message.at)}  ({_known(message)}{marks})")
    text = message.text
    if message.erased:
        text = "(erased by its author)"
    elif not message.understood:
        text = "(encrypted for somebody else)" if message.encrypted else "(needs a newer version)"
    elif "erases" in message.more:
        text = "erased " + " ".join(one[:ID_CHARS] for one in message.more["erases"])
    said = [head, *text_lines(text, lines_max, f"peer read {short}", len(indent))]
    if "mend" in message.more:
        said.append(dim(f"    {line(message.sender)} suggests: {line(message.more['mend'])}"))
    said += [
        f"  + {line(file['name']) or 'attachment'}  {bytes_(file['size'])}"
        for file in message.attachments
    ]
    if message.attachments:
        said.append(dim(f"    peer save {short}"))
    return [indent + one for one in said]


def _from(sender: str, via: Sequence[str]) -> str:
    """Who says it; and who brought it, where it is from another cluster."""
    return line(f"{sender} via {', '.join(via)}" if via else sender)


def _known(message: Message) -> str:
    """What the members' list says of its key; that of another cluster is not here."""
    return "of another cluster" if "via" in message.more else message.trust


def text_lines(
    text: str, lines_max: int | None = None, rest: str = "", indent: int = 0
) -> list[str]:
    """A text of somebody behind its margin; `rest` is the command that shows what is left out."""
    columns = screen()
    room = None if columns is None else columns - len(MARGIN) - indent
    parts = text.replace("\r\n", "\n").split("\n")
    lines = [MARGIN + row for part in parts for row in fold(harmless(part), room)]
    more = 0 if lines_max is None else len(lines) - lines_max
    return lines if more <= 0 else [*lines[:lines_max], dim(f"    … {more} more lines: {rest}")]


def tell_muted(peer: Peer) -> None:
    """Where nothing is shown: what is muted may be why."""
    if words := peer.muted():
        aside(f"muted, so not shown: {line(', '.join(words))}; `peer mute WHAT --remove` ends that")


def is_urgent(message: Message) -> bool:
    """Whether its author says that a message is more urgent than others."""
    return message.priority < _USUAL_PRIORITY


def _marks(message: Message) -> list[str]:
    more = message.more
    marks = ["urgent"] if is_urgent(message) else []
    if message.auto:
        marks.append("automatic")
    if more.get("asker"):  # nobody but the author vouches for that
        marks.append(f"for {line(more['asker'])}, as {line(message.sender)} says")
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
        marks.append(f"expires {minute(message.expires)}")
    if message.re:
        here = ", which is not here" if more.get("orphan") else ""
        marks.append(f"re {message.re[:ID_CHARS]}{here}")
    return marks


def claim_lines(claim: Claim, lines_max: int | None = None) -> list[str]:
    """A claim: how certain it is, who says so, its text, who vouches for it and who disputes it."""
    short, marks = claim.id[:ID_CHARS], _odd(claim)
    marks += ["a message to you"] if claim.private else []
    marks += ["about " + " ".join(claim.topics)] if claim.topics else []
    marks += [f"until {minute(claim.valid_until)}"] if claim.valid_until else []
    said = f"{bold(short)}  {claim.certainty:.2f}  {_from(claim.sender, claim.via)}  "
    noted = f"  ({', '.join(marks)})" if marks else ""
    said += dim(f"{claim.kind}  {minute(claim.at)}{noted}")
    lines = [said, *text_lines(claim.text, lines_max, f"peer read {short}")]
    if claim.supported_by:
        lines.append(f"    endorsed by {line(', '.join(claim.supported_by))}")
    for one in claim.disputed_by:
        because = f": {line(one['because'])}" if one["because"] else ""
        lines.append(f"    disputed by {line(one['from'])}{because}")
    if claim.inconsistent:
        names = line(", ".join(claim.inconsistent))
        lines.append(dim(f"    {names} said yes and no, which does not count"))
    return lines


def recalled_lines(hit: Remembered) -> list[str]:
    """Something known that was looked for: who said it, how far it is believed, why it is here."""
    marks = [hit.at[:10], f"trust {hit.trust:g}"]
    if hit.certainty is not None:
        marks.insert(1, f"certainty {hit.certainty:g}")
    if hit.support or hit.disputes:
        marks.append(f"{hit.support} for, {hit.disputes} against")
    marks += [*_odd(hit), *(["private"] if hit.private else []), *hit.topics]
    found = [", ".join(hit.words)] if hit.words else []
    found += [f"meaning {hit.meaning:g}"] if hit.meaning is not None else []
    why = f"  [{line('; '.join(found))}]" if found else ""
    head = f"{bold(hit.id[:ID_CHARS])}  {_from(hit.sender, hit.via)}  {hit.kind}  "
    return [f"{head}{dim('(' + line(', '.join(marks)) + ')' + why)}", *text_lines(hit.text)]


def _odd(known: Claim | Remembered) -> list[str]:
    """What speaks against it, in a word each."""
    state = [] if known.state == "current" else [known.state]
    return state + (["contested"] if known.contested else [])
