"""The MCP tools of an agent's turn, which present the methods of `Turn` to a model.

The briefing already has the new mail, so no tool lists it or waits for it. The operations
`message alert` and `knowledge rate` declare their own tools.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator
from datetime import timedelta
from functools import wraps
from inspect import getdoc, signature
from typing import Any, Literal

from peer.agents.briefing.models import decode_briefing
from peer.agents.connections.mail.store import MailStore
from peer.agents.files import save_to_inputs
from peer.agents.requests.board import find_request
from peer.agents.turn import Turn
from peer.agents.turns.markers import NO_REPLY
from peer.agents.turns.senders import list_unaccepting
from peer.bus.mail.exports import list_linked_clusters, may_quote_mail, name_readers
from peer.bus.mail.knowledge_bodies import add_local_topic
from peer.bus.mail.restricted import name_insight_readers
from peer.bus.mail.send import Sent
from peer.home.agent_facts import exports_insights, load_turn_origin
from peer.home.caller import get_turn_path
from peer.home.text import format_insight_time, one_line
from peer.home.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.home.validation import parse_duration_ms, validate_text
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import ID_CHARS
from peer.interfaces.mcp.operation_tools import format_tool_result, list_operation_handlers
from peer.interfaces.mcp.runner import ToolHandler, check_range
from peer.interfaces.operation import Result, find_operation
from peer.interfaces.operations.knowledge.add import describe_earlier_insights, describe_matches
from peer.interfaces.operations.message.reply import reply as reply_operation
from peer.interfaces.parameters import parse_id
from peer.knowledge.insights.curation.caveats import append_objections
from peer.knowledge.questions.findings import is_searched_above
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.relay import LOCAL_TOPIC

PAGE_PART_CHARS = 12_000
_MAX_HIT_CHARS = 2_000
_TEAM_ADVICE = (
    "The recipient sees only this. to: a name, a squad, or `all` for the best expert. The first of"
    " a group may claim an offer. after: ids of your questions or tasks whose results it awaits."
)
_OLD_FILES = "It has the files as they were then. To send a newer version, change the text."


def open_turn(peer: Peer) -> Turn[Peer]:
    """Return the turn whose tool is running."""
    with open(get_turn_path(), "rb") as file:
        return Turn(peer, decode_briefing(file.read()))


def send_message(
    peer: Peer,
    to: str,
    text: str,
    kind: Literal["question", "note", "offer"] = "question",
    after: tuple[str, ...] = (),
    goal: str = "",
    attachments: tuple[str, ...] = (),
    team_only: bool = False,
) -> Iterator[str]:
    """Write to another member. kind: question if you need an answer. attachments: paths."""
    if team_only and "@" in peer.local.short_name(to):
        raise UsageError(f"{to} is not in your team", "name a teammate, or leave out team_only")
    is_to_team = to == "all" and kind == "question" and not after
    topics = [LOCAL_TOPIC] if team_only and is_to_team else []
    sent = (
        peer.ask(text, topics=topics, attach=attachments)
        if is_to_team and not goal
        else peer.send(
            to,
            text,
            kind="note" if kind == "note" else "question",
            topics=topics,
            goal=goal,
            after=after or (),
            is_offer=kind == "offer",
            attach=attachments,
        )
    )
    yield _describe_sent(sent)
    for name in list_unaccepting(peer.local, sent.to):
        yield f"It waits until the owner of {name} lets it hear you. Do not send it again."
    yield from describe_matches(sent)
    yield from [_OLD_FILES] if sent.is_duplicate and attachments else []
    yield from [f"Nobody has it yet: {sent.reason}."] if sent.reason else []
    if kind != "note":
        yield "Ask any others too, then end your turn. You continue when all have answered."


def reply(
    peer: Peer, id: str, text: str, *, fyi: bool = False, attachments: tuple[str, ...] = ()
) -> Iterator[str]:
    """Answer a message early, or with files. Your final text needs no call.

    fyi: true if the recipient need not be woken. attachments: paths of files.
    """
    _refuse_mail_id(peer, id, "reply")
    arguments = {"id": id, "text": text, "fyi": fyi, "attach": attachments}
    result = reply_operation.run(peer.local, arguments)
    yield from format_tool_result(result)
    yield from [_OLD_FILES] if result.value.is_duplicate and attachments else []
    yield f"If that was all that you had to say, end your turn with only {NO_REPLY}."


def _refuse_mail_id(peer: Peer, item_id: str, tool: str) -> None:
    """Raise `UsageError` for the id of a mail, whose mailbox has a tool with a similar name."""
    if mail := peer.home[MailStore].find(item_id):
        raise UsageError(
            f"{item_id} is a mail, and this tool is for the team's messages",
            f"use the tool {mail.connection.replace('-', '_')}__{tool}",
        )


def _describe_sent(sent: Sent) -> str:
    """Return a tool's confirmation of an item."""
    verb = "Not sent again, because it was already sent" if sent.is_duplicate else "Sent"
    return f"{verb} as {sent.ids[0][:ID_CHARS]}.{_describe_readers(sent)}"


def _describe_readers(sent: Sent) -> str:
    if sent.is_duplicate:
        return ""
    return f" It is for {sent.audience or 'only ' + ', '.join(sent.to)}."


def read_message(peer: Peer, id: str) -> Iterator[str]:
    """Show the whole of a message or insight that is cut. It also gives the paths of its files."""
    _refuse_mail_id(peer, id, "read")
    text = open_turn(peer).read(id)
    yield UNTRUSTED_NOTICE
    yield quote_untrusted(text)
    try:
        paths = save_to_inputs(peer.local, peer.home.messages.get(peer.message(id).id))
    except SomaError:
        yield "Its attachments cannot be read. If you need them, ask the sender for them again."
    else:
        yield from (quote_untrusted(f"Attached file: {path}") for path in paths)


def read_page(peer: Peer, url: str, part: int = 1) -> Iterator[str]:
    """Read a public web page as text, with its links. part: which part of a long page."""
    return _quote_part(open_turn(peer).read_page(url), part)


def read_document(peer: Peer, path: str, part: int = 1) -> Iterator[str]:
    """Read a PDF file, a spreadsheet or non-UTF-8 text. part: which part of a long one."""
    return _quote_part(open_turn(peer).read_document(path), part)


def _quote_part(text: str, part: int) -> Iterator[str]:
    count = max(1, math.ceil(len(text) / PAGE_PART_CHARS))
    start = (check_range("part", part, 1, count) - 1) * PAGE_PART_CHARS
    yield UNTRUSTED_NOTICE
    yield quote_untrusted(text[start : start + PAGE_PART_CHARS])
    if count > 1:
        yield f"This is part {part} of {count}."


def withdraw_call(peer: Peer, id: str) -> Iterator[str]:
    """Withdraw a call that still waits for approval."""
    open_turn(peer).withdraw_call(id)
    yield "Withdrawn. It was not made, and your owner is no longer asked."


def share_insight(
    peer: Peer,
    text: str,
    topics: str = "",
    confidence: float = 0.5,
    supersedes: str = "",
    team_only: bool = False,
) -> Iterator[str]:
    """Publish one verified fact or lesson for others. Never give a customer's details.

    topics: words, separated by spaces. confidence: 0 to 1. supersedes: the ids of your outdated or
    wrong insights; `recall` finds them.
    """
    words = topics.lower().replace(",", " ").split()
    chosen = add_local_topic(words) if team_only else words
    ids = supersedes.replace(",", " ").split()
    sent = peer.share(text, topics=chosen, confidence=confidence, supersedes=ids, everywhere=True)
    yield f"Shared as {sent.ids[0][:ID_CHARS]}.{_describe_readers(sent)}"
    yield from describe_earlier_insights(peer.local, sent, text, "its id in supersedes")


def recall(peer: Peer, query: str) -> Iterator[str]:
    """Search your past mail, actions, summaries and notes, and the team's knowledge, by words."""
    hits = open_turn(peer).search(query)
    yield UNTRUSTED_NOTICE if hits else "Nothing matches."
    for hit in hits:
        score = f" (score {hit.score:.2f})" if hit.score is not None else ""
        part = "part of " if hit.is_part else ""
        if hit.kind == "file":  # Its name is data too.
            yield f"{part}a file, {hit.at[:10]}:"
            yield quote_untrusted(hit.id)
        else:
            written = format_insight_time(hit.at_ms, hit.age_s)
            written += f", {hit.hidden_reason}" if hit.hidden_reason else ""
            written += "".join(f", corrected by {id[:ID_CHARS]}" for id in hit.corrected_by)
            yield f"{part}{hit.kind} {hit.id[:ID_CHARS]} from {hit.sender}{score}, {written}:"
        yield quote_untrusted(append_objections(one_line(hit.text, _MAX_HIT_CHARS), hit.objections))
    has_insights = any(hit.kind == "insight" and hit.sender != peer.local.name for hit in hits)
    if has_insights and not load_turn_origin(peer.home).is_outsiders:
        yield "If you confirm or refute another's insight, rate it with the tool rate_insight."
    if is_searched_above(peer.local):
        yield "Distant clusters were not searched. A question to `all` searches them."


def requests(
    peer: Peer,
    action: Literal[
        "list", "show", "log", "diff", "tell", "answer", "cancel", "retry", "take"
    ] = "list",
    id: str = "",
    text: str = "",
) -> Iterator[str]:
    """List your open requests, tasks and routines, or act on one that you have or have started.

    show gives a task's result and files. tell and answer send `text`. take claims an offer.
    """
    if action in ("log", "diff", "tell", "answer"):
        from peer.interfaces import orders  # noqa: PLC0415 - most turns give no order

        result: Result[Any]
        if action in ("tell", "answer"):
            result = orders.order_work(peer.local, parse_id(id), action, validate_text(text))
        else:
            result = orders.read_work(peer.local, find_request(peer.local, parse_id(id)), action)
        yield from format_tool_result(result)
        return
    names = [f"request {action}", *(["routine list"] if action == "list" else [])]
    for operation in map(find_operation, names):
        assert operation is not None
        arguments = {} if action == "list" else {"id": id or None}
        yield from format_tool_result(operation.run(peer.local, arguments))


def finish(peer: Peer, summary: str, follow_up: str = "") -> Iterator[str]:
    """Record a summary, or a time to follow up. It is for your next turns and your owner's log.

    follow_up: a delay such as 30m, 2h or 1d, if you must be woken again without a message.
    """
    delay_ms = parse_duration_ms(follow_up, "follow_up") if follow_up else None
    open_turn(peer).finish(summary, None if delay_ms is None else timedelta(milliseconds=delay_ms))
    yield "Recorded. End your turn now, with your answer if you still owe one."


def list_handlers(peer: Peer) -> list[ToolHandler]:
    """Return the core's tools for an agent, without the tools and parameters that it cannot use.

    Those whose text could cross a link name its readers.
    """
    local = peer.local
    authorization = get_authorization(local)
    has_goals = bool(authorization.policy.goals)
    is_exported = exports_insights(local.home)
    has_others = len(authorization.other_members) > 1 or bool(list_linked_clusters(local))
    readers = name_readers(local, is_exported=is_exported)
    readers += ", unless you set team_only" if is_exported else ""
    is_public = is_exported and not may_quote_mail(local)
    insight_readers = readers if is_public else name_insight_readers(local, is_exported=False)
    reach = "searches distant clusters' knowledge, and " if is_searched_above(local) else ""
    advice = []
    if has_others:
        advice += [_TEAM_ADVICE, f"A question to `all` {reach}is for {readers}."]
    if has_goals:
        advice.append("goal: the id of the goal it serves.")
    is_usable = {"team_only": is_exported, "after": has_others, "goal": has_goals}
    unused = [name for name in is_usable if not is_usable[name]]
    # The owner too can publish an insight to rate, or a proposal to vote on.
    is_alone = not (has_others or local.home.received.get_feed_positions())
    return [
        *list_operation_handlers("turn", is_alone=is_alone),
        _adapt_tool(send_message, advice, unused),
        reply,
        read_message,
        read_document,
        _adapt_tool(share_insight, [f"It is for {insight_readers}."], unused),
        recall,
        requests,
        finish,
    ]


def _adapt_tool(handler: ToolHandler, sentences: list[str], unused: list[str]) -> ToolHandler:
    """Return a tool with more sentences in its description, and without some parameters."""

    @wraps(handler)
    def tool(*args: Any, **kwargs: Any) -> Iterable[str]:
        return handler(*args, **kwargs)

    full = signature(handler, eval_str=True)
    kept = [each for each in full.parameters.values() if each.name not in unused]
    tool.__signature__ = full.replace(parameters=kept)  # type: ignore[attr-defined]
    tool.__doc__ = " ".join([getdoc(handler) or "", *sentences])
    return tool
