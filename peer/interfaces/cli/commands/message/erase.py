"""`peer message erase ID`: delete something that you published."""

from __future__ import annotations

from peer.interfaces.cli.arguments import id_argument
from peer.interfaces.cli.commands.message import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.kernel.delivery.history import HISTORY_KEPT_PROBLEM, HISTORY_KEPT_REMEDY
from soma_protocol.errors import HumanNeededError


@group.command(
    "erase",
    short_help="Delete something that you published.",
    examples=["peer message erase k3vab2c7", "peer message erase k3va --json"],
)
@id_argument
def command(invocation: Invocation, id: str) -> None:
    """Delete an item that you published from the shared folder and from every peer's home.

    Other peers delete it at their next tick and show "erased by its author". Copies that have
    already been read or saved cannot be recalled. Direct messages cannot be erased; `peer message
    cancel` cancels one that has not left this home.
    """
    erasure = invocation.open_peer().erase(id)
    if erasure.history == "kept":
        summary = f"{erasure.id} is withdrawn; other peers delete it at their next tick"
    elif erasure.erasure_id is None and erasure.state != "queued":
        summary = f"{erasure.id} was already erased"
    elif erasure.state == "queued":
        summary = f"{erasure.id} is erased locally, and from the shared folder as soon as possible"
    else:
        summary = f"{erasure.id} is erased; other peers delete it at their next tick"
    output.print_committed(invocation, erasure, lambda: [summary])
    if erasure.history == "kept":
        raise HumanNeededError(HISTORY_KEPT_PROBLEM, HISTORY_KEPT_REMEDY)
    if erasure.history == "truncated":
        output.print_note("the git host keeps the content until it prunes unreachable objects")
