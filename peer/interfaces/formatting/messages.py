"""Format messages, insights and search hits for a terminal.

Text written by other peers is sanitized and printed behind a margin on every line, so it cannot
imitate this program's output. Its author, kind and trust level are always shown with it. Long lines
are wrapped on a terminal.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer.home.caller import UNNAMED_AGENT
from peer.home.text import format_insight_time, format_minute
from peer.interfaces.formatting.output import (
    ID_CHARS,
    MARGIN,
    bold,
    dim,
    format_size,
    get_terminal_width,
    sanitize_line,
    sanitize_text,
)
from peer.interfaces.formatting.terminal import wrap_line
from peer.knowledge.globs import prefix_scope
from peer.knowledge.insights.curation.caveats import describe_objection

if TYPE_CHECKING:
    from peer.bus.mail.message import Message
    from peer.knowledge.insights.curation.caveats import Caveat
    from peer.knowledge.insights.provenance import InsightExplanation
    from peer.knowledge.insights.recall import RecallHit

OPINION_LABELS = {
    "asserts": "asserts it",
    "supports": "endorses it",
    "refutes": "disputes it",
    "outdates": "calls it outdated",
    "supersedes": "replaced it",
}
HIDDEN_LABELS = {
    "not-yet-valid": "it does not apply yet",
    "expired": "it has expired",
    "superseded": "its author has replaced it",
    "retracted": "its author has retracted it",
    "untrusted": "its author is not trusted",
    "discredited": "its author was wrong too often",
    "outdated": "it was rated as outdated",
    "disputed": "it was rated as wrong",
    "unverified": "its author cannot be verified",
    "outranked": "an equal match has a better author",
}
PREVIEW_LINES = 6
_DEFAULT_PRIORITY = 2
_ACTION_MARK = "  * "
_PREVIEW_COLUMNS = 80


def format_message(message: Message, max_lines: int | None = None, indent: str = "") -> list[str]:
    """Format a message as a header line, its quoted text, its actions and its attachments.

    Args:
        message: The message.
        max_lines: The maximum number of text lines to show, or None for all.
        indent: A prefix for every line.
    """
    short_id = message.id[:ID_CHARS]
    tags = "".join(f", {tag}" for tag in _list_message_tags(message))
    via = message.details.get("via", ())
    author = _format_sender(message.sender_address, via)
    agent = message.details.get("agent", UNNAMED_AGENT)
    if agent != UNNAMED_AGENT and message.sender_address != message.sender_label:
        author += f" ({sanitize_line(agent)})"
    author += " (steward)" if message.steward and message.trust != "own" else ""
    kind = "needs you" if message.kind == "escalation" else message.kind
    header = f"{bold(short_id)}  {author} → {_format_recipient(message)}  {kind}  "
    header += dim(f"{format_minute(message.at)}  ({_format_trust(message)}{tags})")
    text = message.text
    if message.erased:
        text = "(erased by its author)"
    elif not message.understood:
        text = "(needs a newer version)"
    elif "erases" in message.details:
        text = "erased " + " ".join(item_id[:ID_CHARS] for item_id in message.details["erases"])
    lines = [
        header,
        *format_quoted_text(text, max_lines, f"peer message show {short_id}", len(indent)),
    ]
    lines += format_actions(message.action_lines, len(indent), is_preview=max_lines is not None)
    if "remedy" in message.details:
        lines.append(
            dim(
                f"    {sanitize_line(message.sender)} suggests: "
                f"{sanitize_line(message.details['remedy'])}"
            )
        )
    lines += [
        f"  + {sanitize_line(file['name']) or 'attachment'}  {format_size(file['size'])}"
        for file in message.attachments
    ]
    if message.attachments:
        lines.append(dim(f"    peer message show {short_id} --save ."))
    return [indent + line for line in lines]


def format_actions(actions: Sequence[str], indent: int = 0, *, is_preview: bool) -> list[str]:
    """Format `Message.action_lines` outside the margin, where no quoted text can be.

    Args:
        actions: The lines.
        indent: The number of columns by which the caller indents the result.
        is_preview: Whether to cut a long line. Otherwise its rest is quoted below it.
    """
    columns = get_terminal_width() or (_PREVIEW_COLUMNS if is_preview else None)
    width = columns and columns - len(_ACTION_MARK) - len(MARGIN) - indent
    lines = []
    for action in actions:
        first, *rest = wrap_line(sanitize_line(action), width)
        lines.append(_ACTION_MARK + first + ("…" if rest and is_preview else ""))
        lines += [] if is_preview else [" " * len(_ACTION_MARK) + MARGIN + row for row in rest]
    return lines


def _format_sender(author: str, via: Sequence[str]) -> str:
    """Format the author's name and any bridges that forwarded the item."""
    return sanitize_line(f"{author} via {', '.join(via)}" if via else author)


def _format_recipient(message: Message) -> str:
    """Format the recipient with the session that has the message, or else the one that it names."""
    session = message.details.get("session") or message.details.get("to_session")
    recipient = f"{message.to}/{session}" if session else message.recipient_label
    return sanitize_line(recipient)


def _format_trust(message: Message) -> str:
    """Return the trust level of the author's key; the local roster covers only this cluster."""
    return "from another cluster" if "via" in message.details else message.trust


def format_quoted_text(
    text: str, max_lines: int | None = None, full_text_command: str = "", indent: int = 0
) -> list[str]:
    """Sanitize and wrap untrusted text, and prefix every line with the quote margin.

    Args:
        text: The untrusted text.
        max_lines: The maximum number of lines to show, or None for all.
        full_text_command: The command to suggest if lines are left out.
        indent: The number of columns by which the caller indents the result.
    """
    columns = get_terminal_width()
    text_width = None if columns is None else columns - len(MARGIN) - indent
    parts = text.replace("\r\n", "\n").split("\n")
    lines = [MARGIN + row for part in parts for row in wrap_line(sanitize_text(part), text_width)]
    omitted = 0 if max_lines is None else len(lines) - max_lines
    return (
        lines
        if omitted <= 0
        else [*lines[:max_lines], dim(f"    … {omitted} more lines: {full_text_command}")]
    )


def is_urgent(message: Message) -> bool:
    """Return whether the sender gave the message a higher priority than the default."""
    return message.priority < _DEFAULT_PRIORITY


def _list_message_tags(message: Message) -> list[str]:
    """Return the short labels that follow the trust level in a message's header."""
    details = message.details
    tags = ["urgent"] if is_urgent(message) else []
    if message.auto:
        tags.append("automatic")
    if details.get("routine"):
        tags.append(f"routine {sanitize_line(str(details['routine']))}")
    if message.redirected_from:
        tags.append(f"meant for {sanitize_line(message.redirected_from)}, which was not open")
    if details.get("asker"):  # Only the sender vouches for this name.
        tags.append(
            f"for {sanitize_line(details['asker'])}, according to {sanitize_line(message.sender)}"
        )
    if details.get("topics"):
        tags.append("about " + " ".join(details["topics"]))
    if details.get("confidence") is not None:
        tags.append(f"confidence {details['confidence']:g}")
    if details.get("goals"):
        tags.append("for goal " + " ".join(details["goals"]))
    if details.get("resolved") is not None:
        count = details["report_count"]
        state = f"reported {count} times" if count > 1 else "open"
        tags.append("resolved" if details["resolved"] else state)
    elif details.get("severity"):
        tags.append(details["severity"])
    if message.re:
        missing = ", which was not received" if details.get("orphan") else ""
        tags.append(f"re {message.re[:ID_CHARS]}{missing}")
    return tags


def format_caveats(caveats: tuple[Caveat, ...]) -> list[str]:
    """Format the warnings that follow an insight's text."""
    lines = []
    for caveat in caveats:
        lines.append(f"    {caveat.summary}")
        lines += format_quoted_text(caveat.detail) if caveat.detail else []
    return lines


def format_insight(insight: InsightExplanation) -> list[str]:
    """Format an insight with its certainty, author, text, endorsements and disputes."""
    short_id = insight.id[:ID_CHARS]
    tags = [format_insight_time(insight.at_ms, insight.age_s), *_list_insight_warnings(insight)]
    tags += ["a message to you"] if insight.private else []
    tags += ["about " + " ".join(insight.topics)] if insight.topics else []
    tags += [f"until {format_minute(insight.valid_until)}"] if insight.valid_until else []
    author = _format_sender(insight.sender_label, insight.via)
    header = f"{bold(short_id)}  {insight.certainty:.2f}  {author}  "
    tag_text = f"  ({', '.join(tags)})" if tags else ""
    header += dim(f"{insight.kind}{tag_text}")
    text = prefix_scope(insight.text, insight.paths)
    return [header, *format_quoted_text(text)]


def format_search_hit(hit: RecallHit) -> list[str]:
    """Format a search hit with its author, certainty, matched terms, text and replacements."""
    is_mail = hit.private and hit.certainty is None
    tags = [hit.at[:10] if hit.certainty is None else format_insight_time(hit.at_ms, hit.age_s)]
    tags += [] if hit.reputation is None or is_mail else [f"score {hit.reputation:.2f}"]
    if hit.certainty is not None:
        tags.insert(1, f"certainty {hit.certainty:g}")
    if hit.support or hit.disputes:
        tags.append(f"{hit.support} for, {hit.disputes} against")
    tags += [*_list_insight_warnings(hit), *(["private"] if hit.private else []), *hit.topics]
    tags += ["excerpt"] if hit.truncated else []
    matches = [", ".join(hit.words)] if hit.words else []
    matches += [f"similarity {hit.similarity:g}"] if hit.similarity is not None else []
    match_text = f"  [{sanitize_line('; '.join(matches))}]" if matches else ""
    author = _format_sender(hit.sender_label, hit.via)
    name = sanitize_line(hit.id) if hit.kind == "file" else hit.id[:ID_CHARS]
    header = f"{bold(name)}  {author}  {hit.kind}"
    details = f"({sanitize_line(', '.join(tags))}){match_text}"
    lines = [f"{header}  {dim(details)}"]
    columns = get_terminal_width()
    if columns and len(f"{name}  {author}  {hit.kind}  {details}") > columns:
        lines = [header, *(f"    {dim(line)}" for line in wrap_line(details, columns - 4))]
    scope = [f"repository {hit.repository}"] if hit.repository else []
    scope += [f"squad {hit.squad}"] if hit.squad else []
    if scope:
        lines.append(f"    applies to {sanitize_line(', '.join(scope))}")
    lines += format_quoted_text(prefix_scope(hit.text, hit.paths))
    for objection in hit.objections:
        lines += format_quoted_text(describe_objection(objection))
    lines += format_caveats(hit.caveats)
    if hit.hidden_reason and hit.state == "current":
        lines.append(f"    hidden from briefings: {HIDDEN_LABELS[hit.hidden_reason]}")
    if len(hit.authors) > 1:
        lines.append(f"    also shared by {sanitize_line(', '.join(hit.authors[1:]))}")
    for row in hit.replaced_by:
        is_own = hit.state == "superseded" and row["from"] in hit.authors
        label = "superseded by" if is_own else "proposed correction"
        lines.append(f"    {label} {row['id'][:ID_CHARS]} from {sanitize_line(row['from'])}:")
        lines += format_quoted_text(row["text"])
    return lines


def _list_insight_warnings(insight: InsightExplanation | RecallHit) -> list[str]:
    """Return one-word reasons to doubt an insight, such as "retracted" or "contested"."""
    state = [] if insight.state == "current" else [insight.state]
    ratings = {"outdated": insight.outdated, "contested": insight.disputes - insight.outdated}
    return state + [word for word, count in ratings.items() if count]
