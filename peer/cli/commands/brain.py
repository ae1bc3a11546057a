"""`peer brain`: where the brain of a peer is, and what is in it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from peer.governance.refresh import read_local_documents


@click.command(epilog=output.format_examples("peer brain", "peer config set brain.every 60"))
@common_options
def command(invocation: Invocation) -> None:
    """Show who this peer is, what it is after, and what it can do.

    These are files in a folder of yours: edit them. All agents of this peer are told IDENTITY.md
    and SOUL.md; GOALS.md is what it is after by itself, and each folder in skills a method for
    `peer do --method NAME TEXT`.
    """
    from peer.tasks import brain, queue

    peer = invocation.open_context()
    read_local_documents(peer)  # a goal of a moment ago
    folder = brain.initialize_brain(peer)
    value = {
        "folder": folder,
        "goals": brain.load_goals(peer),
        "skills": queue.list_skills(peer),
        "every": peer.settings.brain.every,
        "empty": [name for name in brain.FILES if not brain.read_brain_file(peer, name)],
    }
    output.print_result(invocation, value, lambda: _format_brain(value))


def _format_brain(summary: dict[str, Any]) -> Iterator[str]:
    yield output.bold(summary["folder"])
    if summary["empty"]:
        yield f"  empty   {', '.join(summary['empty'])}: write into them in plain words"
    for id_, text in summary["goals"].items():
        yield f"  goal    {id_}: {output.sanitize_line(text)}"
    yield f"  skills  {', '.join(summary['skills']) or 'none'}"
    every = summary["every"]
    thinks = f"at most every {every} minutes" if every else "when asked: `peer think`"
    yield f"  thinks  {thinks if summary['goals'] else 'once it has a goal'}"
