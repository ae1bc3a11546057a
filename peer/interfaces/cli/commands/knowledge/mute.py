"""`peer knowledge mute`: hide the knowledge from a topic, a peer or a cluster."""

from __future__ import annotations

import click

from peer.interfaces.cli.commands.knowledge import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from soma_protocol.errors import NotFoundError, UsageError


@group.command(
    "mute",
    short_help="Hide knowledge from a topic, a peer or a cluster.",
    examples=[
        "peer knowledge mute payroll",
        "peer knowledge mute ada@lab.eu",
        "peer knowledge mute @lab.eu",
        "peer knowledge mute payroll --remove",
    ],
)
@click.argument("subject", metavar="TOPIC|NAME|@CLUSTER", required=False)
@click.option("--remove", is_flag=True, help="Unmute it")
def command(invocation: Invocation, subject: str | None, *, remove: bool) -> None:
    """Hide knowledge from a topic, a peer or a cluster; without an argument, list what is muted.

    Muted items are hidden from searches and lists, and your peer does not forward
    them to other clusters. Messages still arrive. If the argument is a member's name, it means that
    peer.
    """
    peer = invocation.open_peer()
    if subject is None:
        if remove:
            raise UsageError(
                "--remove needs a topic, peer or cluster; run `peer knowledge mute` to list the "
                "muted ones"
            )
        muted = peer.muted()
        output.print_result(invocation, muted, lambda: muted or ["Nothing is muted"])
        return
    resolved, changed = peer.mute(subject, remove=remove)
    if remove and not changed:
        raise NotFoundError(
            f"{resolved} is not muted; run `peer knowledge mute` to list what is muted"
        )
    summary = f"{resolved} is no longer muted" if remove else f"{resolved} is muted"
    if not (remove or peer.home.knowledge.has_subject(resolved)):
        summary += "; no stored knowledge matches it yet"
    output.print_committed(
        invocation, {"muted": peer.muted(), "changed": changed}, lambda: [summary]
    )
