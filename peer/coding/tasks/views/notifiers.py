"""Say which machine notifies the user about submitted tasks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer.coding.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer
from peer.home.text import JsonModel
from peer.trust.members import is_own_machine, is_steward, is_unowned
from soma_protocol.records import record

if TYPE_CHECKING:
    from peer.channels.notifier_exchange import Notifiers


@record
class NotifierSummary(JsonModel):
    """The machines that notify the user while the local one is off.

    Attributes:
        peers: Their short names, or nothing if any of the tasks has none.
        summary: The explanation for the user, with the fix on a second line.
    """

    peers: tuple[str, ...]
    summary: str


def summarize_notifiers(
    peer: LocalPeer, notifiers: Notifiers, tasks: Sequence[Task], *, is_confirmed: bool = True
) -> NotifierSummary:
    """Return the machines that notify about the user's tasks.

    Args:
        peer: The submitter.
        notifiers: The result of `find_notifiers`.
        tasks: The tasks.
        is_confirmed: Whether their start is confirmed.
    """
    addresses = sorted({task.coordinator or peer.address for task in tasks})
    event = "of the result, a question or a stall"
    for task in tasks:
        address = task.coordinator
        if address in task.origin.notifiers and is_own_machine(peer, address):
            can_notify = address in notifiers.supplied
        else:
            can_notify = (
                is_steward(peer, peer.address)
                and is_unowned(peer, address or peer.address)
                and address in notifiers.serving
            )
            event = "through the targets that are set there"
        if not can_notify:
            reason = _explain_absence(peer, address, has_targets=notifiers.has_targets)
            return NotifierSummary((), f"no peer can notify you while this machine is off{reason}")
    names = tuple(map(peer.short_name, addresses))
    ending = event if is_confirmed else "once it is running and has the work"
    return NotifierSummary(names, f"{' and '.join(names)} will notify you {ending}")


def _explain_absence(peer: LocalPeer, coordinator: str, *, has_targets: bool) -> str:
    if not coordinator:
        return ", since it coordinates the work"
    name = peer.short_name(coordinator)
    if is_own_machine(peer, coordinator):
        if has_targets:
            return f"\n{name} has none of your targets; check them with `peer config show`"
        return "\nadd a target with `peer config set notify.urls URL`"
    return f"\n{name} is not one of your machines, so it does not get your targets"
