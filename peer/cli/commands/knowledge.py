"""`peer knowledge`: what is known on a topic, who says so, and what you say of it yourself."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING

import click

from peer.cli.arguments import (
    because_option,
    id_argument,
    parse_duration_ms,
    parse_peer,
    require_text,
    topic_option,
    validate_topics,
)
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from peer.formatting.messages import format_claim, print_muted_hint
from soma_protocol import DAY_MS

if TYPE_CHECKING:
    from peer.knowledge.mentoring.relations import MentoringStatus, RelationSummary
    from peer.knowledge.provenance import Claim
    from peer.views.reputation import Expert

PREVIEW_LINES = 4


@click.group(
    invoke_without_command=True,
    epilog=output.format_examples("peer knowledge", "peer knowledge list metal"),
)
@click.pass_context
@common_options
def command(invocation: Invocation, ctx: click.Context) -> None:
    """Show what is known, endorse it, dispute it or take it back.

    Without a command it lists the topics.
    """
    if ctx.invoked_subcommand is None:
        _print_knowledge(invocation, (), 20)


@command.command(
    "list",
    epilog=output.format_examples(
        "peer knowledge list", "peer knowledge list metal", "peer knowledge list metal --json"
    ),
)
@click.argument("topics", nargs=-1)
@click.option(
    "--limit", type=click.IntRange(1, 10_000), default=20, help="At most so many  [default: 20]"
)
@common_options
def list_(invocation: Invocation, topics: tuple[str, ...], limit: int) -> None:
    """List what is known on TOPICS; without one, list the topics.

    The most certain comes first. The number is how certain a claim is, from 0 to 1: from how sure
    its author is, who vouches for it, who disputes it, and how far each of them is trusted here.
    """
    _print_knowledge(invocation, topics, limit)


def _print_knowledge(invocation: Invocation, topics: tuple[str, ...], limit: int) -> None:
    peer = invocation.open_peer()
    about = validate_topics(topics)
    if not about:
        counts = peer.topics()
        shown = dict(islice(counts.items(), limit))
        rows = [{"topic": topic, "insights": many} for topic, many in shown.items()]
        others = peer.home.knowledge.count_without_topic()
        rows += [{"topic": None, "insights": others}] if others else []
        output.print_result(
            invocation, rows, lambda: _format_topics(shown, len(counts) - len(shown), others)
        )
        return
    claims = peer.knowledge(about, limit=limit)
    more = 0
    if len(about) == 1 and not invocation.json:
        more = peer.topics().get(about[0], 0) - len(claims)
    output.print_result(invocation, claims, lambda: _format_claims(claims, about, more))
    if not claims:
        print_muted_hint(peer)


def _format_topics(counts: dict[str, int], omitted: int, without_topic: int) -> Iterator[str]:
    if not counts and not without_topic:
        yield "Nothing known here yet; `peer share TEXT` publishes what you learned"
    for topic, many in counts.items():
        yield f"{topic}  {output.dim(output.format_count(many, 'insight'))}"
    if omitted:
        rest = output.format_count(omitted, "more topic")
        yield output.dim(f"{rest}: peer knowledge list --limit {len(counts) + omitted}")
    if without_topic:
        yield f"{output.format_count(without_topic, 'insight')} without a topic; `peer feed` lists the newest"


def _format_claims(claims: list[Claim], topics: tuple[str, ...], omitted: int) -> Iterator[str]:
    if not claims:
        yield f"Nothing known here about {', '.join(topics)}; `peer ask TEXT` asks everybody"
        return
    for number, claim in enumerate(claims):
        if number:
            yield ""
        yield from format_claim(claim, PREVIEW_LINES)
    if omitted > 0:
        narrower = f"`peer recall WORDS --topic {topics[0]}` searches them"
        yield output.dim(f"{output.format_count(omitted, 'more insight')}; {narrower}")


@command.command(epilog=output.format_examples("peer knowledge endorse k3vab2c7"))
@id_argument
@common_options
def endorse(invocation: Invocation, id: str) -> None:
    """Vouch publicly for something that another peer published.

    `peer feed` lists such things. An answer that came to you as a message is accepted so, and only
    its author is told.
    """
    output.print_sent(invocation, invocation.open_peer().endorse(id))


@command.command(
    epilog=output.format_examples(
        'peer knowledge dispute k3vab2c7 --because "measured twice, it is 58"'
    )
)
@id_argument
@because_option("What is wrong with it", required=True)
@common_options
def dispute(invocation: Invocation, id: str, because: str) -> None:
    """Contradict publicly what another peer published, and say why."""
    output.print_sent(invocation, invocation.open_peer().dispute(id, require_text(because)))


@command.command(
    epilog=output.format_examples('peer knowledge retract k3vab2c7 --because "I measured wrongly"')
)
@id_argument
@because_option("Why you take it back")
@common_options
def retract(invocation: Invocation, id: str, because: str) -> None:
    """Say publicly that something you published is no longer true.

    It stays readable and is marked as retracted; an endorsement or dispute that you take back no
    longer counts. `peer erase` removes the text as well. What still waits for a steward's approval
    is cancelled, and nothing is published.
    """
    from peer.mail.cancel import Cancelled

    done = invocation.open_peer().retract(id, reason=because)
    if isinstance(done, Cancelled):
        output.print_cancelled(invocation, done)
    else:
        output.print_sent(invocation, done)


@command.command(
    epilog=output.format_examples(
        "peer knowledge graph metal | dot -Tsvg > metal.svg", "peer knowledge graph metal --json"
    )
)
@click.argument("topics", nargs=-1)
@click.option(
    "--limit",
    type=click.IntRange(1, 10_000),
    default=200,
    help="At most so many claims  [default: 200]",
)
@common_options
def graph(invocation: Invocation, topics: tuple[str, ...], limit: int) -> None:
    """Print what is known as a graph, for Graphviz.

    Its nodes are claims, peers and topics. Its edges say who claims, supports or disputes what,
    what a claim is about, what it was concluded from, and what it replaces.
    """
    found = invocation.open_peer().graph(validate_topics(topics), limit=limit)
    if invocation.json:
        output.print_json(found)
        return
    from peer.knowledge.graph import render_dot

    click.echo(render_dot(found))


@command.command(
    epilog=output.format_examples(
        "peer knowledge digest",
        "peer knowledge digest --topic metal --since 30d",
        "peer knowledge digest --json",
    )
)
@topic_option
@click.option("--since", metavar="TIME", default="7d", help="How far back, in days  [default: 7d]")
@common_options
def digest(invocation: Invocation, topics: tuple[str, ...], since: str) -> None:
    """Summarize what was learned lately.

    It shows new insights, what became contested or outdated, questions, and who contributed. Only
    days on which this peer was running count. Without --topic it shows the busiest topics.
    """
    about = validate_topics(topics)
    days = -(-parse_duration_ms(since, "--since") // DAY_MS)
    found = invocation.open_peer().digest(about, days=days)
    output.print_result(invocation, found, lambda: map(output.sanitize_text, found.lines()))


@command.command(
    epilog=output.format_examples(
        "peer knowledge experts metal", "peer knowledge experts metal tin --json"
    )
)
@click.argument("topics", metavar="TOPIC...", nargs=-1, required=True)
@common_options
def experts(invocation: Invocation, topics: tuple[str, ...]) -> None:
    """Show who knows most about topics.

    It counts what others endorsed and accepted lately. The score is a lower bound: one lucky hit
    counts little, a long record much. It fades with time. Whom nobody judged yet has 0.05.
    """
    peer = invocation.open_peer()
    found = peer.who_knows(validate_topics(topics))
    output.print_result(invocation, found, lambda: _format_experts(found, topics))
    if not found:
        print_muted_hint(peer)


def _format_experts(ranking: list[Expert], topics: tuple[str, ...]) -> Iterator[str]:
    if not ranking:
        yield f"Nothing published about {' '.join(topics)}; `peer ask TEXT` asks everybody"
        return
    cells = [
        (
            one.name,
            f"{one.score:.2f}",
            str(one.contributions),
            str(one.endorsed),
            str(one.accepted),
            str(one.disputed),
            str(one.asked),
            one.state,
        )
        for one in ranking
    ]
    header = ("NAME", "SCORE", "PUBLISHED", "ENDORSED", "ACCEPTED", "DISPUTED", "ASKED", "STATE")
    yield from output.format_table(header, cells)


@command.group(
    invoke_without_command=True,
    epilog=output.format_examples("peer knowledge mentor", "peer knowledge mentor ask librarian"),
)
@click.pass_context
@common_options
def mentor(invocation: Invocation, ctx: click.Context) -> None:
    """Show your mentor, and whom you mentor.

    A mentor tells you what to know first. A new peer asks for a mentor by itself (setting
    `mentor.wanted`), and peers with room for one more accept by themselves (`mentor.mentees_max`).
    """
    if ctx.invoked_subcommand is None:
        found = invocation.open_peer().mentor()
        output.print_result(invocation, found, lambda: _format_mentorship(found))


@mentor.command(
    "ask",
    epilog=output.format_examples("peer knowledge mentor ask", "peer knowledge mentor ask scout"),
)
@click.argument("name", required=False)
@common_options
def ask_mentor(invocation: Invocation, name: str | None) -> None:
    """Ask NAME, or the peer that knows most, to be your mentor."""
    output.print_sent(invocation, invocation.open_peer().ask_mentor(name and parse_peer(name)))


@mentor.command(
    "decline",
    epilog=output.format_examples(
        "peer knowledge mentor decline", "peer knowledge mentor decline scout"
    ),
)
@click.argument("name", required=False)
@common_options
def decline_mentor(invocation: Invocation, name: str | None) -> None:
    """Want no mentor, or neither be mentored by NAME nor mentor it."""
    sent = invocation.open_peer().decline_mentor(name and parse_peer(name))
    if sent is not None:
        output.print_sent(invocation, sent)
        return
    output.print_committed(invocation, {"ids": [], "to": [], "state": "delivered"}, list)
    output.print_note("noted; nobody had to be told")


@mentor.command("end", epilog=output.format_examples("peer knowledge mentor end librarian"))
@click.argument("name")
@common_options
def end_mentoring(invocation: Invocation, name: str) -> None:
    """End the mentoring between you and NAME, and tell NAME."""
    output.print_sent(invocation, invocation.open_peer().end_mentoring(parse_peer(name)))


def _format_mentorship(mentorship: MentoringStatus) -> Iterator[str]:
    yield f"mentor   {_format_mentor(mentorship)}"
    mentees = ", ".join(
        f"{output.sanitize_line(one.name)}, {_format_days(one)}" for one in mentorship.mentees
    )
    room = f"room for {mentorship.room} more" if mentorship.room else "no room for more"
    yield f"mentees  {mentees or 'none'} ({room})"
    for one in mentorship.past:
        yield output.dim(f"         {output.sanitize_line(one.name)} as {one.role}: {one.state}")
    if mentorship.digest is not None:
        said = mentorship.digest
        yield ""
        yield f"What {output.sanitize_line(said['from'])} says you should know first ({said['at'][:10]}):"
        for line in said["text"].split("\n"):
            yield output.MARGIN + output.sanitize_text(line)
        if said["cut"]:
            yield output.dim("    and more than fits here")


def _format_mentor(mentorship: MentoringStatus) -> str:
    if mentorship.mentor is not None:
        return f"{output.bold(output.sanitize_line(mentorship.mentor.name))}, {_format_days(mentorship.mentor)}"
    if mentorship.asked is not None:
        return f"{output.sanitize_line(mentorship.asked.name)} was asked, {_format_days(mentorship.asked)}"
    return "none (`peer knowledge mentor ask` asks for one)" if mentorship.wanted else "none wanted"


def _format_days(relation: RelationSummary) -> str:
    return f"for {output.format_count(relation.days, 'day')}"
