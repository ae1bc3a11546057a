"""Tell the owner about routines, and ask for the approval of those that an agent has set.

The approval is stored in the home of the agent's host, as which the user runs `peer approve`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from peer.agents.peers import find_owner, iter_hosted_agents, open_host
from peer.agents.routines.reminders import remove_routine
from peer.agents.routines.slots import schedule_after
from peer.agents.routines.store import RoutineStore, StoredRoutine
from peer.bus.mail.send import send_items
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer
from peer.home.schedule import describe_schedule
from peer.trust.approvals.kinds import (
    ApprovalKind,
    build_approval,
    load_salt,
    require_approval,
    store_decision,
)
from peer.trust.approvals.store import Approval
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.messages import Note


def send_notices(peer: LocalPeer) -> None:
    """Send the stored notices of an agent's routines to its owner, each once."""
    store = peer.home[RoutineStore]
    for routine in store.list_all():
        if not routine.notice:
            continue
        with suppress(SomaError):  # The next tick tries again.
            if not routine.is_approved and find_host_folder(peer.folder):
                with open_host(peer) as host:
                    require_approval(host, _build_approval(host, peer, routine))
            note = Note(text=routine.notice)
            clear = partial(_clear_notice, peer, routine)
            send_items(peer, [find_owner(peer)], [note], depth=1, in_transaction=clear)


def _clear_notice(peer: LocalPeer, routine: StoredRoutine) -> None:
    current = peer.home[RoutineStore].find(routine.name)
    if current is None or current.notice != routine.notice:
        raise SomaError("another process has sent this notice")  # This takes the message back.
    peer.home[RoutineStore].update(routine.name, notice="")


def _build_approval(host: LocalPeer, agent: LocalPeer, routine: StoredRoutine) -> Approval:
    return build_approval(
        host,
        "routine",
        f"{agent.name}/{routine.name}",
        f"{agent.name} wants to run a routine {describe_schedule(routine.every)}",
        routine.text,
        content=[routine.every, routine.added_at, load_salt(agent)],
        agent=agent.name,
    )


class RoutineApprovals(ApprovalKind):
    """The recurring routines that a peer's agents have set. A denial removes the routine."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield an approval for each routine that waits for one, or that the user has approved."""
        for _, routine, approval in self._list_subjects():
            if not routine.is_approved or approval.state != "open":
                yield approval

    def decide(self, approval: Approval) -> None:
        """Start or remove the routine. An approval that outlives that is withdrawn by a tick."""
        for agent, routine, listed in self._list_subjects():
            if listed.id != approval.id:
                continue
            if approval.state != "approved":
                remove_routine(agent, routine.name)
                continue
            with agent.home.transaction():
                current = agent.home[RoutineStore].find(routine.name)
                if current is None or _build_approval(self.peer, agent, current).id != approval.id:
                    raise UsageError("the routine has just changed", "see `peer approve`")
                if not current.is_approved:
                    approved = current._replace(is_approved=True)
                    now_ms = agent.clock.wall_ms()
                    agent.home[RoutineStore].save(schedule_after(agent.home, approved, now_ms))
        store_decision(self.peer, approval)

    def _list_subjects(self) -> Iterator[tuple[LocalPeer, StoredRoutine, Approval]]:
        for agent in iter_hosted_agents(self.peer):
            for routine in agent.home[RoutineStore].list_all():
                if routine.set_by == "agent" and routine.every:
                    yield agent, routine, _build_approval(self.peer, agent, routine)
