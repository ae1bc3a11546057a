"""The members as the page Network shows them: each machine, followed by the peers that it hosts.

Another machine's state is only as current as this machine's last look at the heartbeats. While that
is overdue, the state is unknown, whatever it was before.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from peer.bus.health.history import LivenessHistory
from peer.bus.health.liveness import UNRESPONSIVE_STATES
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.interfaces.views.members import Member, list_members
from peer.interfaces.web import filters
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import build_classifier
from soma_protocol.failure_detector import classify_liveness
from soma_protocol.governance.documents import STEWARD_ROLE
from soma_protocol.relay import linked_clusters

_FORMER_STATES = ("left", "revoked")
# The CSS class of each state. Any other state is neutral.
_TONES = {
    **dict.fromkeys(("online", "idle", "busy"), "good"),
    **dict.fromkeys(("late", "halted", "halting", "paused", "resuming"), "warn"),
    **dict.fromkeys(("not responding", "unreachable", "not syncing"), "bad"),
}


class Entry(NamedTuple):
    """A member's row.

    Attributes:
        member: Its liveness and details.
        kind: `agent`, `bridge`, `steward`, `guest`, `teammate` or `machine`.
        group: The machine under which it is shown, which may be the member itself.
        state: Its state in a word or two.
        clusters: The clusters from which it forwards as a bridge.
        is_awaited: Whether it has yet to confirm a halt or a resume.
    """

    member: Member
    kind: str
    group: str
    state: str
    clusters: tuple[str, ...]
    is_awaited: bool

    @property
    def name(self) -> str:
        """The member's short name."""
        return self.member.name

    @property
    def tone(self) -> str:
        """The CSS class of its state."""
        return _TONES.get(self.state, "neutral")

    @property
    def is_former(self) -> bool:
        """Whether it is no longer a member."""
        return self.state in _FORMER_STATES


def is_check_overdue(peer: LocalPeer) -> bool:
    """Return whether this machine has stopped looking at the heartbeats, or has never begun."""
    age_ms = peer.clock.wall_ms() - peer.home.state.get(state_keys.LAST_WALL_MS)
    return classify_liveness(age_ms, peer.next_tick_ms, 0) in UNRESPONSIVE_STATES


def list_entries(peer: LocalPeer, unconfirmed: Collection[str], *, is_stale: bool) -> list[Entry]:
    """Return all rows: this machine, the failed machines, the others, and the former members.

    Args:
        peer: The local peer.
        unconfirmed: The members that have yet to confirm a halt or a resume.
        is_stale: Whether this machine's view of the others is out of date.
    """
    authorization, classifier = get_authorization(peer), build_classifier(peer)
    members = {member.name: member for member in list_members(peer)}
    entries = {}
    for name, member in members.items():
        listed = authorization.find_member(name)
        roles, keys = (listed.roles, listed.keys) if listed else ((), ())
        clusters = tuple(sorted(linked_clusters(roles)))
        host = member.machine
        if clusters and not host:
            host = next((key.host for key in keys if key.host and key.state == "active"), "")
        kind = "machine"
        if member.kind == "agent":
            kind = "agent"
        elif STEWARD_ROLE in roles:
            kind = "steward"
        elif clusters:
            kind = "bridge"
        elif classifier.is_guest(name):
            # A guest's own dashboard trusts no machine, but does not call its hosts guests.
            kind = "machine" if listed and listed.memberships else "guest"
        elif classifier.is_other_users_machine(name):
            kind = "teammate"
        state = _choose_state(peer, member, is_stale=is_stale, is_awaited=name in unconfirmed)
        if clusters and host in members and _is_lost_with(member, members[host]) and not is_stale:
            state = "unreachable"
        group = host if host in members and state not in _FORMER_STATES else name
        entries[name] = Entry(member, kind, group, state, clusters, name in unconfirmed)
    failed = {entry.group for entry in entries.values() if entry.tone == "bad"}

    def rank(entry: Entry) -> tuple[object, ...]:
        machine = entries[entry.group]
        return (
            not machine.member.is_local or machine.is_former,
            machine.name not in failed,
            (machine.is_former, machine.kind == "bridge", machine.kind == "guest", machine.name),
            (entry is not machine, entry.kind, not entry.member.is_lead, entry.name),
        )

    return sorted(entries.values(), key=rank)


def _is_lost_with(bridge: Member, machine: Member) -> bool:
    """Return whether a bridge's machine is silent, and the bridge for at least half as long."""
    if bridge.left or bridge.state == "revoked" or not filters.is_silent(machine):
        return False
    return bridge.last_seen_s is None or 2 * bridge.last_seen_s > (machine.last_seen_s or 0)


def _choose_state(peer: LocalPeer, member: Member, *, is_stale: bool, is_awaited: bool) -> str:
    if member.left or member.state == "revoked":
        return "left" if member.left else "revoked"
    if is_stale and (member.name == peer.name or not member.is_local):
        return "not syncing" if member.is_local else "unknown"
    if member.activity in UNRESPONSIVE_STATES or (
        filters.is_silent(member) and not member.is_local
    ):
        return "unreachable" if member.machine else "not responding"
    authorization = get_authorization(peer)
    if halts := authorization.get_halts_for(peer.full_address(member.name)):
        if is_awaited:
            return "halting"
        return "halted" if any(halt.order == "halt" for halt in halts) else "paused"
    if is_awaited:
        return "resuming"
    if member.last_seen_s is None and member.activity == "unknown":
        return "not monitored" if member.name in authorization.mailboxes else "never seen"
    return _describe_activity(peer, member)


def _describe_activity(peer: LocalPeer, member: Member) -> str:
    if member.name == peer.name:
        return "paused" if peer.home.state.get(state_keys.PAUSE_REASON) else "online"
    if member.activity == "alive":
        return "paused" if member.lifecycle == "paused" and not member.machine else "online"
    return member.activity


def list_past_states(history: LivenessHistory, entry: Entry, entries: Sequence[Entry]) -> list[str]:
    """Return a row's state in each slot of the history, by the rules for its present state."""
    if entry.group != entry.name:  # It may announce a long interval, so its machine fails first.
        machine = next(each for each in entries if each.name == entry.group)
        hosting_states = _list_machine_states(history, machine, entries)
        pairs = zip(history.list_states(entry.name), hosting_states, strict=True)
        return ["dead" if hosting == "dead" else state for state, hosting in pairs]
    return _list_machine_states(history, entry, entries)


def _list_machine_states(
    history: LivenessHistory, machine: Entry, entries: Sequence[Entry]
) -> list[str]:
    names = [machine.name]
    if machine.kind == "steward" and not machine.member.is_local:
        # Only its agents show whether another steward's machine runs.
        names += [each.name for each in entries if each.member.machine == machine.name]
    best_first = ("alive", "halted", "late", "dead", "unknown")
    slots = zip(*map(history.list_states, names), strict=True)
    return [min(states, key=best_first.index) for states in slots]
