"""`peer brain`: where the brain of a peer is, and what is in it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where
from peer.governance.refresh import read_signed_here


@click.command(epilog=output.examples("peer brain", "peer config set brain.every 60"))
@common
def command(where: Where) -> None:
    """Show who this peer is, what it is after, and what it can do.

    These are files in a folder of yours: edit them. All agents of this peer are told IDENTITY.md
    and SOUL.md; GOALS.md is what it is after by itself, and each folder in skills a method for
    `peer do --method NAME TEXT`.
    """
    from peer.tasks import brain, queue

    peer = where.running()
    read_signed_here(peer)  # a goal of a moment ago
    folder = brain.begin(peer)
    value = {
        "folder": folder, "goals": brain.goals(peer), "skills": queue.skills(peer),
        "every": peer.settings.brain.every,
        "empty": [name for name in brain.FILES if not brain.text_of(peer, name)],
    }  # fmt: skip
    output.answer(where, value, lambda: _lines(value))


def _lines(value: dict[str, Any]) -> Iterator[str]:
    yield output.bold(value["folder"])
    if value["empty"]:
        yield f"  empty   {', '.join(value['empty'])}: write into them in plain words"
    for id_, text in value["goals"].items():
        yield f"  goal    {id_}: {output.line(text)}"
    yield f"  skills  {', '.join(value['skills']) or 'none'}"
    every = value["every"]
    thinks = f"at most every {every} minutes" if every else "when asked: `peer think`"
    yield f"  thinks  {thinks if value['goals'] else 'once it has a goal'}"
