"""`peer task announce`: publish what you are working on."""

from __future__ import annotations

import click

from peer.extensions.tasks.commands.task import group
from peer.extensions.tasks.dispatch.team_work import find_overlapping_work
from peer.extensions.tasks.overlap import describe_overlaps
from peer.interfaces.cli.arguments import require_text, text_options, topic_option
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.formatting import output
from peer.kernel.base.validation import validate_goal_ids, validate_topics


@group.command(
    "announce",
    short_help="Publish what you are working on.",
    examples=[
        'peer task announce "sorting the alloys" --topic metal',
        'peer task announce "sorting the alloys" --goal clean-stock',
    ],
)
@text_options
@topic_option
@click.option(
    "--goal",
    "goals",
    multiple=True,
    metavar="ID",
    help="The goal that the work serves (`peer charter goal list`); repeatable",
)
@allow_secret_option
def command(
    invocation: Invocation,
    text: str | None,
    topics: tuple[str, ...],
    goals: tuple[str, ...],
) -> None:
    """Publish what you are working on, so that others do not duplicate it.

    Similar work that a teammate has announced is shown.
    If the network has goals, work that serves none of them is still published but is flagged.
    """
    message = require_text(text)
    valid_topics = validate_topics(topics)
    goal_ids = validate_goal_ids(goals)
    peer = invocation.open_peer()
    sent = peer.announce(message, topics=valid_topics, goals=goal_ids)
    matches = find_overlapping_work(peer.local, message)
    overlaps = [{"id": work.id, "from": work.peer, "text": work.text} for work in matches]
    output.print_sent(invocation, sent, goal_warning=sent.goal_warning, overlaps=overlaps)
    for line in describe_overlaps(matches):
        output.print_note(line)
    if sent.goal_warning is not None:
        known_goals = ", ".join(goal.id for goal in peer.goals())
        problem = (
            "it serves no goal" if sent.goal_warning == "no-goal" else "it names an unknown goal"
        )
        output.print_note(
            f"the announcement is flagged because {problem}; name one with --goal: "
            f"{output.sanitize_line(known_goals)}"
        )
