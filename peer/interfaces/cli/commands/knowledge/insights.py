"""`peer knowledge`: list and evaluate insights."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

import click

from peer.interfaces.cli.arguments import (
    id_argument,
    number_option,
    reason_option,
    require_text,
)
from peer.interfaces.cli.commands.knowledge import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_insight, print_muted_hint
from peer.interfaces.views.reputation import Expert
from peer.kernel.base.text import format_count
from peer.kernel.base.validation import validate_topics
from peer.kernel.mail.cancel import Cancelled
from peer.knowledge.insights.provenance import RatedInsight

PREVIEW_LINES = 4


@group.command(
    "list",
    examples=[
        "peer knowledge list",
        "peer knowledge list metal",
        "peer knowledge list metal --json",
    ],
)
@click.argument("topics", nargs=-1)
@number_option("--limit", 1, 10_000, default=20, help="Maximum number of results")
def list_knowledge(invocation: Invocation, topics: tuple[str, ...], limit: int) -> None:
    """List the insights about TOPICS; without TOPICS, list the topics.

    The most certain insight comes first. Certainty runs from 0 to 1. It combines the author's
    confidence, endorsements and disputes, each weighted by the peer's local reputation.
    """
    peer = invocation.open_peer()
    valid_topics = validate_topics(topics)
    if not valid_topics:
        counts = peer.topics()
        top_counts = dict(islice(counts.items(), limit))
        rows = [{"topic": topic, "insights": count} for topic, count in top_counts.items()]
        without_topic = peer.home.knowledge.count_without_topic()
        rows += [{"topic": None, "insights": without_topic}] if without_topic else []
        output.print_result(
            invocation,
            rows,
            lambda: _format_topics(top_counts, len(counts) - len(top_counts), without_topic),
        )
        return
    insights = peer.knowledge(valid_topics, limit=limit)
    omitted = 0
    if len(valid_topics) == 1 and not invocation.json:
        omitted = peer.topics().get(valid_topics[0], 0) - len(insights)
    output.print_result(
        invocation, insights, lambda: _format_insights(insights, valid_topics, omitted)
    )
    if not insights:
        print_muted_hint(peer.muted())


def _format_topics(counts: dict[str, int], omitted: int, without_topic: int) -> Iterator[str]:
    """Yield each topic with its number of insights."""
    if not counts and not without_topic:
        yield "No knowledge yet; publish an insight with `peer knowledge add TEXT`"
    for topic, count in counts.items():
        yield f"{topic}  {output.dim(format_count(count, 'insight'))}"
    if omitted:
        remainder = format_count(omitted, "more topic")
        yield output.dim(f"{remainder}: peer knowledge list --limit {len(counts) + omitted}")
    if without_topic:
        yield (
            f"{format_count(without_topic, 'insight')} without a topic; `peer knowledge feed` "
            "lists the newest"
        )


def _format_insights(
    insights: list[RatedInsight], topics: tuple[str, ...], omitted: int
) -> Iterator[str]:
    """Yield a preview of each insight."""
    if not insights:
        yield (
            f"No knowledge about {', '.join(topics)}; ask all peers with `peer knowledge ask TEXT`"
        )
        return
    for number, insight in enumerate(insights):
        if number:
            yield ""
        yield from format_insight(insight, PREVIEW_LINES)
    if omitted > 0:
        search_hint = f"`peer knowledge search WORDS --topic {topics[0]}` searches this topic"
        yield output.dim(f"{format_count(omitted, 'more insight')}; {search_hint}")


@group.command("endorse", examples=["peer knowledge endorse k3vab2c7"])
@id_argument
def endorse_insight(invocation: Invocation, id: str) -> None:
    """Publicly endorse an item that another peer published.

    `peer knowledge feed` lists published items. Endorsing an answer that was sent directly to you
    accepts it, and notifies only its author. An insight that you endorse becomes a convention,
    which agents are told to follow.
    """
    output.print_sent(invocation, invocation.open_peer().endorse(id))


@group.command(
    "dispute",
    short_help="Publicly dispute another peer's item.",
    examples=['peer knowledge dispute k3vab2c7 --reason "measured twice, it is 58"'],
)
@id_argument
@reason_option("What is wrong with the item", required=True)
@allow_secret_option
def dispute_insight(invocation: Invocation, id: str, reason: str) -> None:
    """Publicly dispute an item that another peer published, giving a reason."""
    output.print_sent(invocation, invocation.open_peer().dispute(id, require_text(reason)))


@group.command(
    "retract", examples=['peer knowledge retract k3vab2c7 --reason "I measured wrongly"']
)
@id_argument
@reason_option("Why you retract the item")
@allow_secret_option
def retract_insight(invocation: Invocation, id: str, reason: str) -> None:
    """Publicly retract an item that you published.

    The item stays readable and is marked as retracted; `peer message erase` also removes its text.
    A retracted endorsement or dispute no longer counts. An item that still needs a steward's
    approval is cancelled, and nothing is published.
    """
    result = invocation.open_peer().retract(id, reason=reason)
    if isinstance(result, Cancelled):
        output.print_cancelled(invocation, result)
    else:
        output.print_sent(invocation, result)


@group.command(
    "experts", examples=["peer knowledge experts metal", "peer knowledge experts metal tin --json"]
)
@click.argument("topics", metavar="TOPIC...", nargs=-1, required=True)
def list_experts(invocation: Invocation, topics: tuple[str, ...]) -> None:
    """Rank peers by their expertise in the given topics.

    The score counts recent endorsements, accepted answers and the results of work with these
    labels, and decays over time. It is a lower confidence bound, so a long record outweighs one
    lucky answer. An unrated peer scores 0.05.
    """
    peer = invocation.open_peer()
    experts = peer.who_knows(validate_topics(topics))
    output.print_result(invocation, experts, lambda: _format_experts(experts, topics))
    if not experts:
        print_muted_hint(peer.muted())


def _format_experts(ranking: list[Expert], topics: tuple[str, ...]) -> Iterator[str]:
    """Yield a table of experts with their scores and records."""
    if not ranking:
        yield (
            f"Nothing published about {' '.join(topics)}; ask all peers with `peer knowledge ask "
            "TEXT`"
        )
        return
    cells = [
        (
            expert.name,
            f"{expert.score:.2f}",
            str(expert.contributions),
            str(expert.endorsed),
            str(expert.accepted),
            str(expert.disputed),
            str(expert.asked),
            expert.state,
        )
        for expert in ranking
    ]
    header = ("NAME", "SCORE", "PUBLISHED", "ENDORSED", "ACCEPTED", "DISPUTED", "ASKED", "STATE")
    yield from output.format_table(header, cells)
