"""The invariants of a takeover, and those of the settled network. `Shop` reports doubled calls."""

from __future__ import annotations

from collections.abc import Iterator

from peer import Peer
from peer.agents.standby_record import find_live_standby
from peer.agents.standby_status import list_problems
from peer.agents.turns.limits import find_obstacle
from peer.trust.governance.authorization import get_authorization
from tests.simulation.standbys.owner import Owner
from tests.simulation.standbys.shop import Shop
from tests.simulation.standbys.world import AGENT, INTERVAL_MS, Machine, World
from tests.support import homes

Finding = tuple[str, str]  # An invariant, and its violation.


def check_takeover(world: World, stopped_by: str, *, is_approved: bool) -> Iterator[Finding]:
    """Check a takeover that a tick of the running machine is about to begin (STANDBY-3)."""
    standby = world.current
    host = world.mini if standby is world.server else world.server
    if stopped_by:
        yield "takeover while stopped", f"{standby.name} takes over during a {stopped_by}"
    if is_approved:
        return
    # A host that was silent before the standby lost its connection may have been seen to be dead.
    if standby.cut_off_at is not None and host.seen_at > standby.cut_off_at:
        yield "blind takeover", f"{standby.name} takes over unasked while it is cut off"
    if world.now_ms - standby.woke_at < 2 * INTERVAL_MS:
        yield "blind takeover", f"{standby.name} takes over unasked just after its return"


def check_end(world: World, shop: Shop, owner: Owner) -> list[Finding]:
    """Check that the network has one live agent and a ready standby, and has done all work."""
    return [*_check_orders(world, shop), *_check_machines(world, owner)]


def _check_machines(world: World, owner: Owner) -> Iterator[Finding]:
    hosts = world.list_hosts()
    if len(hosts) != 1:
        yield "one agent", f"it is on {[machine.name for machine in hosts]}"
        return
    [host] = hosts
    with world.inspect(host, host.agent_folder) as agent:
        if obstacle := find_obstacle(agent):
            yield "one agent", f"it takes no turns on {host.name}: {obstacle}"
        problems = [(AGENT, problem) for problem in homes.list_problems(agent)]
    for call in owner.list_open_calls(host):
        yield "open call", f"that for order {call.call.data} is {call.state}: {call.reason}"
    for machine in world.machines:
        yield from _check_view(world, machine, host)
        with world.inspect(machine) as peer:
            problems += ((machine.name, problem) for problem in homes.list_problems(peer))
        for approval in owner.list_approvals(machine):
            yield "open approval", f"{machine.name} still asks: {approval.summary}"
    for name, problem in problems:
        if problem.severity == "critical":
            yield "critical problem", f"{name}: {problem.text!r}"


def _check_view(world: World, machine: Machine, host: Machine) -> Iterator[Finding]:
    with world.inspect(machine) as peer:
        member = get_authorization(peer).find_member(AGENT)
        if member is None or not member.active or member.host != host.peer_name:
            yield "one agent", f"{machine.name} does not see it on {host.name}"
        elif machine not in (host, world.laptop):
            standby = find_live_standby(peer, member)
            problems = list_problems(standby) if standby else ["no standby"]
            for problem in problems:
                yield "ready standby", f"{machine.name}: {problem}"


def _check_orders(world: World, shop: Shop) -> Iterator[Finding]:
    answered_ids = set()
    for machine in world.machines:
        with world.inspect(machine) as peer:
            inbox = Peer.from_local(peer).inbox(unread=False, offline=True)
            answered_ids |= {(machine, each.re) for each in inbox if each.kind == "answer"}
    for order in shop.orders:
        label = f"the {order.kind} for order {order.number}"
        if order.number not in shop.served:
            yield "lost message", f"no turn has seen {label}"
        elif not shop.refunds[order.number]:
            yield "lost call", f"{label} has led to no refund"
        is_question = order.kind in ("question", "reminder")
        if is_question and (order.sender, order.message_id) not in answered_ids:
            yield "lost answer", f"{label} has none"
