"""`peer announce`: publish what you are working on."""

from __future__ import annotations

import click

from peer.cli.arguments import require_text, text_options, topic_option, validate_topics
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output


@click.command(
    epilog=output.format_examples(
        'peer announce "I sort the alloys" --topic metal',
        'peer announce "I sort the alloys" --goal clean-stock',
    )
)
@text_options
@topic_option
@click.option(
    "--goal",
    "goals",
    multiple=True,
    metavar="ID",
    help="Which goal it serves (`peer goal list`); repeat it for several",
)
@common_options
def command(
    invocation: Invocation,
    text: str | None,
    topics: tuple[str, ...],
    goals: tuple[str, ...],
) -> None:
    """Publish what you are working on, so that nobody does it twice.

    If the network has goals, work that serves none of them is published as well, but marked.
    """
    from peer.core.validation import validate_goal_ids

    said = require_text(text)
    about = validate_topics(topics)
    serves = validate_goal_ids(goals)
    peer = invocation.open_peer()
    what = peer.announce(said, topics=about, goals=serves)
    output.print_sent(invocation, what, flag=what.flag)
    if what.flag is not None:
        known = ", ".join(goal.id for goal in peer.goals())
        odd = "it serves no goal" if what.flag == "no-goal" else "it names an unknown goal"
        output.print_note(
            f"marked, because {odd}; name one with --goal: {output.sanitize_line(known)}"
        )
