"""`peer mute`: what is not to be shown."""

from __future__ import annotations

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from soma_protocol.errors import NotFoundError, UsageError


@click.command(
    epilog=output.format_examples(
        "peer mute payroll",
        "peer mute ada@lab.eu",
        "peer mute @lab.eu",
        "peer mute payroll --remove",
    )
)
@click.argument("what", metavar="TOPIC|NAME|@CLUSTER", required=False)
@click.option("--remove", is_flag=True, help="Show it again")
@common_options
def command(invocation: Invocation, what: str | None, *, remove: bool) -> None:
    """Do not show what is known on a topic, or from a peer or a cluster; alone, list what is muted.

    It is hidden from `recall`, `knowledge` and digests; messages still come. Where your peer links
    clusters it does not carry it either. A word that is the name of a member means that peer.
    """
    peer = invocation.open_peer()
    if what is None:
        if remove:
            raise UsageError("say what to show again: `peer mute` lists what is muted")
        found = peer.muted()
        output.print_result(invocation, found, lambda: found or ["Nothing is muted"])
        return
    named, changed = peer.mute(what, remove=remove)
    if remove and not changed:
        raise NotFoundError(f"{named} is not muted; `peer mute` lists what is")
    said = f"{named} is shown again" if remove else f"{named} is muted"
    if not (remove or peer.home.knowledge.has_subject(named)):
        said += "; nothing is known of it so far"
    output.print_committed(invocation, {"muted": peer.muted(), "changed": changed}, lambda: [said])
