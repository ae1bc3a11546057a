"""`peer knowledge`: what is known on a topic, who says so, and what you say of it yourself."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.items import claim_lines, tell_muted
from peer.cli.options import common
from peer.cli.typed import (
    because_option,
    checked_peer,
    checked_topics,
    duration,
    id_argument,
    topic_option,
    whole_text,
)
from peer.cli.where import Where
from protocol import DAY_MS

if TYPE_CHECKING:
    from peer.knowledge.mentoring import Guide, Mentorship
    from peer.knowledge.provenance import Claim
    from peer.knowledge.ranking import Expert

PREVIEW_LINES = 4


@click.group(
    invoke_without_command=True,
    epilog=output.examples("peer knowledge", "peer knowledge list metal"),
)
@click.pass_context
@common
def command(where: Where, ctx: click.Context) -> None:
    """Show what is known, endorse it, dispute it or take it back.

    Without a command it lists the topics.
    """
    if ctx.invoked_subcommand is None:
        _list(where, (), 20)


@command.command(
    "list",
    epilog=output.examples(
        "peer knowledge list", "peer knowledge list metal", "peer knowledge list metal --json"
    ),
)
@click.argument("topics", nargs=-1)
@click.option(
    "--limit", type=click.IntRange(1, 10_000), default=20, help="At most so many  [default: 20]"
)
@common
def list_(where: Where, topics: tuple[str, ...], limit: int) -> None:
    """List what is known on TOPICS; without one, list the topics.

    The most certain comes first. The number is how certain a claim is, from 0 to 1: from how sure
    its author is, who vouches for it, who disputes it, and how far each of them is trusted here.
    """
    _list(where, topics, limit)


def _list(where: Where, topics: tuple[str, ...], limit: int) -> None:
    peer, about = where.peer(), checked_topics(topics)
    if not about:
        counts = peer.topics()
        shown = dict(islice(counts.items(), limit))
        rows = [{"topic": topic, "insights": many} for topic, many in shown.items()]
        others = peer.home.knowledge.without_topic()
        rows += [{"topic": None, "insights": others}] if others else []
        output.answer(where, rows, lambda: _topics(shown, len(counts) - len(shown), others))
        return
    claims = peer.knowledge(about, limit=limit)
    more = 0
    if len(about) == 1 and not where.json:
        more = peer.topics().get(about[0], 0) - len(claims)
    output.answer(where, claims, lambda: _claims(claims, about, more))
    if not claims:
        tell_muted(peer)


def _topics(counts: dict[str, int], more: int, others: int) -> Iterator[str]:
    if not counts and not others:
        yield "Nothing known here yet; `peer share TEXT` publishes what you learned"
    for topic, many in counts.items():
        yield f"{topic}  {output.dim(output.counted(many, 'insight'))}"
    if more:
        rest = output.counted(more, "more topic")
        yield output.dim(f"{rest}: peer knowledge list --limit {len(counts) + more}")
    if others:
        yield f"{output.counted(others, 'insight')} without a topic; `peer feed` lists the newest"


def _claims(claims: list[Claim], about: tuple[str, ...], more: int) -> Iterator[str]:
    if not claims:
        yield f"Nothing known here about {', '.join(about)}; `peer ask TEXT` asks everybody"
        return
    for number, claim in enumerate(claims):
        if number:
            yield ""
        yield from claim_lines(claim, PREVIEW_LINES)
    if more > 0:
        narrower = f"`peer recall WORDS --topic {about[0]}` searches them"
        yield output.dim(f"{output.counted(more, 'more insight')}; {narrower}")


@command.command(epilog=output.examples("peer knowledge endorse k3vab2c7"))
@id_argument
@common
def endorse(where: Where, id: str) -> None:
    """Vouch publicly for something that another peer published.

    `peer feed` lists such things. An answer that came to you as a message is accepted so, and only
    its author is told.
    """
    output.sent(where, where.peer().endorse(id))


@command.command(
    epilog=output.examples('peer knowledge dispute k3vab2c7 --because "measured twice, it is 58"')
)
@id_argument
@because_option("What is wrong with it", required=True)
@common
def dispute(where: Where, id: str, because: str) -> None:
    """Contradict publicly what another peer published, and say why."""
    output.sent(where, where.peer().dispute(id, whole_text(because)))


@command.command(
    epilog=output.examples('peer knowledge retract k3vab2c7 --because "I measured wrongly"')
)
@id_argument
@because_option("Why you take it back")
@common
def retract(where: Where, id: str, because: str) -> None:
    """Say publicly that something you published is no longer true.

    It stays readable and is marked as retracted; an endorsement or dispute that you take back no
    longer counts. `peer erase` removes the text as well. What still waits for a steward's approval
    is cancelled, and nothing is published.
    """
    from peer.mail.cancel import Cancelled

    done = where.peer().retract(id, because=because)
    if isinstance(done, Cancelled):
        output.cancelled(where, done)
    else:
        output.sent(where, done)


@command.command(
    epilog=output.examples(
        "peer knowledge graph metal | dot -Tsvg > metal.svg", "peer knowledge graph metal --json"
    )
)
@click.argument("topics", nargs=-1)
@click.option(
    "--limit", type=click.IntRange(1, 10_000), default=200,
    help="At most so many claims  [default: 200]",
)  # fmt: skip
@common
def graph(where: Where, topics: tuple[str, ...], limit: int) -> None:
    """Print what is known as a graph, for Graphviz.

    Its nodes are claims, peers and topics. Its edges say who claims, supports or disputes what,
    what a claim is about, what it was concluded from, and what it replaces.
    """
    found = where.peer().graph(checked_topics(topics), limit=limit)
    if where.json:
        output.document(found)
        return
    from peer.knowledge.graph import dot

    click.echo(dot(found))


@command.command(
    epilog=output.examples(
        "peer knowledge digest",
        "peer knowledge digest --topic metal --since 30d",
        "peer knowledge digest --json",
    )
)
@topic_option
@click.option("--since", metavar="TIME", default="7d", help="How far back, in days  [default: 7d]")
@common
def digest(where: Where, topics: tuple[str, ...], since: str) -> None:
    """Summarize what was learned lately.

    It shows new insights, what became contested or outdated, questions, and who contributed. Only
    days on which this peer was running count. Without --topic it shows the busiest topics.
    """
    about, days = checked_topics(topics), -(-duration(since, "--since") // DAY_MS)
    found = where.peer().digest(about, days=days)
    output.answer(where, found, lambda: map(output.harmless, found.lines()))


@command.command(
    epilog=output.examples(
        "peer knowledge experts metal", "peer knowledge experts metal tin --json"
    )
)
@click.argument("topics", metavar="TOPIC...", nargs=-1, required=True)
@common
def experts(where: Where, topics: tuple[str, ...]) -> None:
    """Show who knows most about topics.

    It counts what others endorsed and accepted lately. The score is a lower bound: one lucky hit
    counts little, a long record much. It fades with time. Whom nobody judged yet has 0.05.
    """
    peer = where.peer()
    found = peer.who_knows(checked_topics(topics))
    output.answer(where, found, lambda: _experts(found, topics))
    if not found:
        tell_muted(peer)


def _experts(found: list[Expert], topics: tuple[str, ...]) -> Iterator[str]:
    if not found:
        yield f"Nothing published about {' '.join(topics)}; `peer ask TEXT` asks everybody"
        return
    cells = [
        (one.name, f"{one.score:.2f}", str(one.contributions), str(one.endorsed),
         str(one.accepted), str(one.disputed), str(one.asked), one.state)
        for one in found
    ]  # fmt: skip
    header = ("NAME", "SCORE", "PUBLISHED", "ENDORSED", "ACCEPTED", "DISPUTED", "ASKED", "STATE")
    yield from output.table(header, cells)


@command.group(
    invoke_without_command=True,
    epilog=output.examples("peer knowledge mentor", "peer knowledge mentor ask librarian"),
)
@click.pass_context
@common
def mentor(where: Where, ctx: click.Context) -> None:
    """Show your mentor, and whom you mentor.

    A mentor tells you what to know first. A new peer asks for a mentor by itself (setting
    `mentor.wanted`), and peers with room for one more accept by themselves (`mentor.mentees_max`).
    """
    if ctx.invoked_subcommand is None:
        found = where.peer().mentor()
        output.answer(where, found, lambda: _mentoring(found))


@mentor.command(
    "ask", epilog=output.examples("peer knowledge mentor ask", "peer knowledge mentor ask scout")
)
@click.argument("name", required=False)
@common
def ask_mentor(where: Where, name: str | None) -> None:
    """Ask NAME, or the peer that knows most, to be your mentor."""
    output.sent(where, where.peer().ask_mentor(name and checked_peer(name)))


@mentor.command(
    "decline",
    epilog=output.examples("peer knowledge mentor decline", "peer knowledge mentor decline scout"),
)
@click.argument("name", required=False)
@common
def decline_mentor(where: Where, name: str | None) -> None:
    """Want no mentor, or neither be mentored by NAME nor mentor it."""
    sent = where.peer().decline_mentor(name and checked_peer(name))
    if sent is not None:
        output.sent(where, sent)
        return
    output.done(where, {"ids": [], "to": [], "state": "delivered"}, list)
    output.aside("noted; nobody had to be told")


@mentor.command("end", epilog=output.examples("peer knowledge mentor end librarian"))
@click.argument("name")
@common
def end_mentoring(where: Where, name: str) -> None:
    """End the mentoring between you and NAME, and tell NAME."""
    output.sent(where, where.peer().end_mentoring(checked_peer(name)))


def _mentoring(found: Mentorship) -> Iterator[str]:
    yield f"mentor   {_mentor(found)}"
    mentees = ", ".join(f"{output.line(one.name)}, {_days(one)}" for one in found.mentees)
    room = f"room for {found.room} more" if found.room else "no room for more"
    yield f"mentees  {mentees or 'none'} ({room})"
    for one in found.past:
        yield output.dim(f"         {output.line(one.name)} as {one.role}: {one.state}")
    if found.digest is not None:
        said = found.digest
        yield ""
        yield f"What {output.line(said['from'])} says you should know first ({said['at'][:10]}):"
        for line in said["text"].split("\n"):
            yield output.MARGIN + output.harmless(line)
        if said["cut"]:
            yield output.dim("    and more than fits here")


def _mentor(found: Mentorship) -> str:
    if found.mentor is not None:
        return f"{output.bold(output.line(found.mentor.name))}, {_days(found.mentor)}"
    if found.asked is not None:
        return f"{output.line(found.asked.name)} was asked, {_days(found.asked)}"
    return "none (`peer knowledge mentor ask` asks for one)" if found.wanted else "none wanted"


def _days(one: Guide) -> str:
    return f"for {output.counted(one.days, 'day')}"
