"""Say which machine notifies the user about submitted tasks."""

from __future__ import annotations

from collections.abc import Sequence

from peer.extensions.chat.notifier_exchange import load_states
from peer.extensions.chat.scan import has_own_targets
from peer.extensions.chat.state_keys import NOTIFIER_STAMP
from peer.extensions.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer
from peer.home.text import JsonModel
from peer.trust.members import is_own_machine, is_steward, is_unowned
from soma_protocol.records import record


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
    peer: LocalPeer, tasks: Sequence[Task], *, is_confirmed: bool = True
) -> NotifierSummary:
    """Return the machines that notify about the user's tasks.

    Args:
        peer: The submitter.
        tasks: The tasks.
        is_confirmed: Whether their start is confirmed.
    """
    states = load_states(peer)
    sources = {address for address, state in states.items() if state.urls or state.bot}
    addresses = sorted({task.coordinator or peer.address for task in tasks})
    event = "of the result, a question or a stall"
    for task in tasks:
        address = task.coordinator
        if address in task.origin.notifiers and is_own_machine(peer, address):
            was_sent = peer.home.state.has(NOTIFIER_STAMP[address])
            can_notify = bool(sources if was_sent else sources - {peer.address})
        else:
            can_notify = (
                is_steward(peer, peer.address)
                and is_unowned(peer, address or peer.address)
                and bool(address in states and states[address].targets)
            )
            event = "through the targets that are set there"
        if not can_notify:
            reason = _explain_absence(peer, address, has_shared_targets=bool(sources))
            return NotifierSummary((), f"no peer can notify you while this machine is off{reason}")
    names = tuple(map(peer.short_name, addresses))
    ending = event if is_confirmed else "once it is running and has the work"
    return NotifierSummary(names, f"{' and '.join(names)} will notify you {ending}")


def _explain_absence(peer: LocalPeer, coordinator: str, *, has_shared_targets: bool) -> str:
    if not coordinator:
        return ", since it coordinates the work"
    name = peer.short_name(coordinator)
    if is_own_machine(peer, coordinator):
        if has_shared_targets or has_own_targets(peer):
            return f"\n{name} has none of your targets; check them with `peer config show`"
        return "\nadd a target with `peer config set notify.urls URL`"
    return f"\n{name} is not one of your machines, so it does not get your targets"
