"""`peer knowledge add`: publish an insight."""

from __future__ import annotations

import click

from peer.interfaces.cli.arguments import (
    require_text,
    text_options,
    topic_option,
)
from peer.interfaces.cli.commands.knowledge import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_similar_insights
from peer.kernel.base.validation import to_permille, validate_topics
from peer.knowledge.insights.curation.similar import find_similar
from peer.knowledge.insights.scope import describe_scope


@group.command(
    "add",
    short_help="Publish what you learned.",
    examples=[
        'peer knowledge add "copper conducts" --topic metal --confidence 0.9',
        'peer knowledge add "pure copper conducts" --topic metal --supersedes k3vab2c7',
        'peer knowledge add "the VPN drops at midnight" --everywhere',
    ],
)
@text_options
@topic_option
@click.option(
    "--confidence",
    type=float,
    default=0.5,
    metavar="P",
    help="How sure you are, from 0 to 1  [default: 0.5]",
)
@click.option(
    "--supersedes",
    multiple=True,
    metavar="ID",
    help="ID of an insight that this one replaces; repeatable",
)
@click.option(
    "--everywhere", is_flag=True, help="Apply it to all repositories, not only the current one"
)
@click.option("--squad", metavar="SQUAD", help="Apply it only to this squad of yours")
@allow_secret_option
def command(
    invocation: Invocation,
    text: str | None,
    *,
    topics: tuple[str, ...],
    confidence: float,
    supersedes: tuple[str, ...],
    everywhere: bool,
    squad: str | None,
) -> None:
    """Publish something you learned, for the agents and people who need it.

    Inside a git repository, the insight is added only to prompts in clones of that repository.
    Agents also get it when they use a file that it names, or hit an error that it quotes.
    Similar insights are listed, so that you can replace one with --supersedes. Replacing another
    peer's insight counts as disputing it.
    """
    insight = require_text(text)
    valid_topics = validate_topics(topics)
    to_permille(confidence)  # Validate before opening the peer.
    peer = invocation.open_outbox()
    sent = peer.share(
        insight,
        topics=valid_topics,
        confidence=confidence,
        supersedes=supersedes,
        squad=squad,
        everywhere=everywhere,
    )
    similar = find_similar(peer.local, sent.ids[0])
    rows = [entry.to_json() for entry in similar]
    output.print_sent(invocation, sent, repository=sent.repository, squad=sent.squad, similar=rows)
    if not invocation.json:
        output.print_note(describe_scope(sent.repository, sent.squad))
    if similar and not invocation.json:
        for line in format_similar_insights(similar):
            output.print_line(line, err=True)
        short_id = similar[0].id[: output.ID_CHARS]
        output.print_note(
            f"to replace {short_id}, repeat this command with --supersedes {short_id}"
        )
