"""`peer knowledge add`, `ask`, `rate` and `retract`: publish insights, questions and opinions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Annotated

from peer.agents.teammates.asking import ask_question
from peer.agents.turns.store import TurnStore
from peer.bus.mail.cancel import Cancelled
from peer.bus.mail.exports import list_linked_clusters
from peer.bus.mail.knowledge_bodies import add_local_topic, build_dispute, build_insight
from peer.bus.mail.replies import resolve_opinion_target, retract_item
from peer.bus.mail.send import Sent, send_items
from peer.home.agent_facts import exports_insights, is_agent_home
from peer.home.caller import get_agent_name
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.text import format_insight_time, one_line
from peer.home.untrusted import quote_untrusted
from peer.home.validation import blame_field, validate_text
from peer.interfaces.formatting.messages import format_quoted_text
from peer.interfaces.formatting.output import ID_CHARS, sanitize_line
from peer.interfaces.operation import Result, Tool, operation
from peer.interfaces.parameters import Files, Id, Param, Reason, Text, Topics, parse_id
from peer.interfaces.sending import check_may_withdraw, open_files, report_cancelled, report_sent
from peer.knowledge.hooks import KnowledgeHooks
from peer.knowledge.insights.copies import find_sources
from peer.knowledge.insights.curation import replacing
from peer.knowledge.insights.feedback import Verdict, send_feedback, withdraw_feedback
from peer.knowledge.insights.scope import describe_scope, resolve_repository, resolve_squad
from peer.knowledge.insights.visibility import must_stay
from peer.knowledge.questions.findings import has_left_cluster
from soma_protocol.errors import UsageError
from soma_protocol.messages import Dispute, Endorsement, Insight
from soma_protocol.page import ALL
from soma_protocol.records import replace
from soma_protocol.relay import LOCAL_TOPIC

Squad = Annotated[str | None, Param(metavar="SQUAD")]
_PREVIEW_CHARS = 200


@operation(
    "knowledge add",
    callers=("agent", "outsider", "form"),
    publishes=True,
    examples=[
        'peer knowledge add "copper conducts" --topic metal --confidence 0.9',
        'peer knowledge add "pure copper conducts" --topic metal --supersedes k3vab2c7',
        'peer knowledge add "the VPN drops at midnight" --everywhere',
    ],
)
def share(
    peer: LocalPeer,
    text: Text,
    *,
    topics: Topics = (),
    confidence: Annotated[float, Param(metavar="P")] = 0.5,
    supersedes: Annotated[Iterable[str], Param(metavar="ID", parse=parse_id)] = (),
    repository: Annotated[str | None, Param(is_user_only=True, is_hidden=True)] = None,
    everywhere: bool = False,
    squad: Squad = None,
) -> Result[Sent]:
    """Publish what you learned.

    Inside a git repository, the insight reaches only prompts in clones of that repository.
    Superseding another peer's insight disputes it. A replacement of your own insight has the same
    readers and topics by default.

    Note: Agents also get an insight when they use a file that it names, or hit an error that it
    quotes. A long-lived agent cannot replace another peer's.

    Args:
        topics: Topic.
        confidence: How sure you are, from 0 to 1.
        supersedes: ID of an insight that this one replaces.
        repository: A git URL or a directory, instead of the current repository.
        everywhere: Apply it to all repositories, not only the current one.
        squad: Apply it only to this squad of yours.

    Returns:
        The outcome, whose `repository` and `squad` are the insight's scope. In Python there is no
        current repository.
    """
    with blame_field("supersedes"):
        superseded_ids = replacing.resolve_replaced_ids(peer, supersedes, text)
    for item_id in superseded_ids:
        check_may_withdraw(peer, item_id, "supersede")
    if superseded_ids and repository is None:
        everywhere = everywhere or replacing.replaces_general_insight(peer, superseded_ids)
    body = build_insight(
        text,
        topics,
        confidence,
        supersedes=superseded_ids,
        repository=resolve_repository(peer, repository, everywhere=everywhere),
        squad=resolve_squad(peer, squad, superseded_ids),
    )
    if superseded_ids:
        body = replacing.complete_replacement(peer, body)
    body = _mark_copy(peer, body)
    with ExitStack() as stack:
        for hooks in list_hooks(KnowledgeHooks):
            body = stack.enter_context(hooks.prepare_insight(peer, body))
        stranded_ids = tuple(replacing.list_stranded_ids(peer, body))
        withdraw = partial(replacing.queue_retractions, peer, stranded_ids)
        sent = send_items(peer, [ALL], [body], in_transaction=withdraw if stranded_ids else None)
    sent = replace(sent, repository=body.repository, squad=body.squad, retracted=stranded_ids)
    return report_sent(
        sent,
        _format_shared(peer, sent, text, body.topics),
        repository=sent.repository,
        squad=sent.squad,
        retracted=stranded_ids,
    )


def _mark_copy(peer: LocalPeer, body: Insight) -> Insight:
    """Name the sources of an insight if it repeats one that the agent's turns were shown."""
    turn = peer.home[TurnStore].get_running_turn() if get_agent_name(peer.caller) else None
    source_ids = find_sources(peer, body, turn.started_at) if turn else ()
    # Bridges withhold a copy of an insight that stays, so its author must not be told otherwise.
    if source_ids and exports_insights(peer.home) and must_stay(peer, source_ids):
        body = replace(body, topics=add_local_topic(body.topics))
    return replace(body, derived_from=source_ids)


def _format_shared(peer: LocalPeer, sent: Sent, text: str, topics: Sequence[str]) -> Iterator[str]:
    yield describe_scope(sent.repository, sent.squad)
    stays = sent.readers or sent.repository or sent.squad or LOCAL_TOPIC in topics
    if not (stays or get_agent_name(peer.caller) or sent.audience) and (
        clusters := list_linked_clusters(peer)
    ):
        yield f"linked clusters may get it too: {', '.join(clusters)}"
    yield from describe_earlier_insights(peer, sent, text, "--supersedes ID")


def describe_matches(sent: Sent) -> Iterator[str]:
    """Quote for a model the insights that resemble its question."""
    if sent.matches:
        yield "These insights resemble your question, but may not answer it:"
        yield from (quote_untrusted(f"{row.id[:ID_CHARS]}: {row.text}") for row in sent.matches)


def describe_earlier_insights(peer: LocalPeer, sent: Sent, text: str, option: str) -> Iterator[str]:
    """Name the insights that sharing has retracted, and those that an agent may want to replace.

    Args:
        peer: The author.
        sent: The outcome of sharing.
        text: The text of the new insight.
        option: The caller's syntax for superseding.
    """
    for item_id in sent.retracted:
        yield f"{item_id[:ID_CHARS]} is retracted too, as its replacement has fewer readers."
    for source_id in peer.home.nodes.get_sources(sent.ids).get(sent.ids[0], [])[:1]:
        yield (
            f"It repeats {source_id[:ID_CHARS]}, so it is shown only where that one is, and ends "
            "with it. If you disagree with that one, rate it, and share yours again."
        )
    if is_agent_home(peer.home) and (
        similar := replacing.list_similar_insights(peer, sent.ids[0], text)
    ):
        yield "These insights of yours are similar, and still current:"
        for node in similar:
            time = format_insight_time(node.at, node.compute_age_s(peer.clock.wall_ms()))
            yield quote_untrusted(
                f"{node.id[:ID_CHARS]}, {time}: {one_line(node.text, _PREVIEW_CHARS)}"
            )
        yield f"If one no longer holds, share the same text again with {option}."


@operation(
    "knowledge ask",
    callers=("agent", "outsider", "form"),
    publishes=True,
    examples=['peer knowledge ask "what conducts?" --topic metal'],
)
def ask(
    peer: LocalPeer,
    text: Text,
    *,
    topics: Topics = (),
    first: Annotated[Iterable[str] | None, Param(is_hidden=True)] = None,
    squad: Squad = None,
    attach: Files = (),
) -> Result[Sent]:
    """Ask all peers a question; answers arrive in your inbox.

    Agents research it in turn, until one knows or you retract the question.

    Note: Insights that resemble it are shown at once, or sent when a peer shares one.

    Args:
        topics: Topic.
        first: Up to three peers to ask first, instead of the likeliest to know.
        squad: Ask only this squad of yours.
        attach: Attach a file.

    Returns:
        The outcome. Its `preferred_peers` are asked first, and its `matches` are the similar
        insights that this home already has.
    """
    repository = resolve_repository(peer, None, everywhere=False)
    sent = ask_question(
        peer,
        text,
        topics=topics,
        preferred_peers=first,
        repository=repository,
        squad=squad,
        files=open_files(peer, attach),
    )
    notes = []
    nodes = () if sent.audience else peer.home.nodes.get_many(sent.ids).values()
    if any(has_left_cluster(peer, node) for node in nodes):
        notes.append("linked clusters can read it too; --topic local keeps a question in yours")
    for match in sent.matches:
        notes += [f"match {match.id[:ID_CHARS]}:", *format_quoted_text(match.text)]
    asked = f"asked first: {sanitize_line(', '.join(sent.preferred_peers))}; "
    notes.append(f"{asked * bool(sent.preferred_peers)}answers will appear in `peer inbox`")
    return report_sent(sent, notes, preferred_peers=sent.preferred_peers, matches=sent.matches)


@operation(
    "knowledge rate",
    callers=("agent", "form"),
    tools=[
        Tool(
            ["turn"],
            "rate_insight",
            "Rate another's insight that you checked. helped: it is right. outdated: it was true, "
            "but the fact has changed; its author keeps its score. wrong: it was never true; its "
            "author's score falls. reason: your evidence.",
            needs_others=True,
        )
    ],
    publishes=True,
    examples=[
        "peer knowledge rate k3vab2c7 helped",
        'peer knowledge rate k3vab2c7 wrong --reason "measured twice, it is 58"',
        "peer knowledge rate k3vab2c7 outdated",
    ],
)
def rate(
    peer: LocalPeer,
    id: Id,
    verdict: Annotated[Verdict, Param(metavar="helped|outdated|wrong")],
    *,
    reason: Reason = "",
) -> Result[Sent]:
    """Endorse or dispute another peer's item in public.

    `helped` makes an insight a convention, which agents are told to follow. `wrong` needs a reason.
    `outdated` does not lower the author's reputation. An agent's rating has less weight and makes
    no convention.

    Note: For an answer to your `peer knowledge ask`, only its author is told.

    Args:
        reason: Why it is wrong or outdated.

    Raises:
        NotFoundError: The id is unknown.
        UsageError: The item is neither such an answer nor another peer's publication.
    """
    if get_agent_name(peer.caller):
        return report_sent(send_feedback(peer, id, verdict, reason))
    if verdict != "outdated" and (verdict == "wrong") != bool(reason.strip()):
        raise UsageError("give --reason TEXT with the verdict `wrong`, and none with `helped`")
    recipients, target = resolve_opinion_target(peer, id)
    body = build_dispute(reason) if verdict == "wrong" else Endorsement()
    if verdict == "outdated":
        body = Dispute(reason=validate_text(reason) if reason.strip() else "", is_outdated=True)
    sent = send_items(peer, recipients, [body], re=target.id, thread=target.thread)
    if verdict != "outdated":
        withdraw_feedback(peer, target.id)
    return report_sent(sent)


@operation(
    "knowledge retract",
    callers=("agent", "outsider"),
    publishes=True,
    examples=['peer knowledge retract k3vab2c7 --reason "I measured wrongly"'],
)
def retract(peer: LocalPeer, id: Id, *, reason: Reason = "") -> Result[Sent | Cancelled]:
    """Publicly retract an item that you published.

    It stays readable, unlike after `peer message erase`.

    Note: A retracted endorsement or dispute no longer counts. An item that still needs an approval
    is cancelled, and nothing is published.

    Args:
        reason: Why you retract the item.

    Raises:
        NotFoundError: The id is unknown.
        UsageError: The item is a direct message or belongs to another peer.
    """
    check_may_withdraw(peer, id, "retract")
    outcome = retract_item(peer, id, reason)
    if isinstance(outcome, Cancelled):
        return report_cancelled(outcome)
    return Result(*report_sent(outcome))
