"""`peer erase ID`: delete something that you published."""

from __future__ import annotations

import click

from peer.cli.arguments import id_argument
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output


@click.command(epilog=output.format_examples("peer erase k3vab2c7", "peer erase k3va --json"))
@id_argument
@common_options
def command(invocation: Invocation, id: str) -> None:
    """Delete something that you published, from the shared folder and from everybody's home.

    The others delete it at their next tick, and see "erased by its author". What somebody has read
    or copied cannot be taken back. Messages cannot be erased; `peer outbox cancel` takes back one
    that has not left this home.
    """
    done = invocation.open_peer().erase(id)
    if done.by is None:
        said = f"{done.id} was erased before"
    elif done.state == "queued":
        said = f"{done.id} is erased here, and in the shared folder as soon as it can be reached"
    else:
        said = f"{done.id} is erased; the others delete it at their next tick"
    output.print_committed(invocation, done, lambda: [said])
