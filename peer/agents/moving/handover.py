"""Stop an agent on a living machine, and wait for its final copy (HOSTED-12).

A folder cannot tell a dead machine from a disconnected one. The wait therefore ends when a living
machine would have answered, unless that machine shows a sign of life.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import NoReturn

from peer.agents.connections.absence import fetch_heartbeat
from peer.agents.connections.doubt import begin_doubt
from peer.agents.connections.states import SENDER_LOCK
from peer.agents.connections.store import CallStore
from peer.agents.hosting import claim_shared_folder
from peer.agents.replication.copies import AgentCopy, find_copy, open_copy
from peer.agents.replication.receive import receive_copies
from peer.agents.replication.send import send_copies
from peer.agents.routines.checks import get_lock_name
from peer.agents.routines.store import RoutineStore
from peer.agents.turns.limits import find_obstacle
from peer.agents.turns.store import TurnStore
from peer.bus.mail.send import send_items
from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.paths import get_share_directory
from soma_protocol.errors import HumanNeededError, ShareDeniedError, TimedOutError
from soma_protocol.governance.documents import Member
from soma_protocol.messages import Handover
from soma_protocol.peer_documents import Heartbeat
from soma_registry import layout

MAX_WAIT_MS = 6 * 60_000
_OVERDUE_WAIT_MS = 10_000  # The old machine's clock may be wrong.
_FOLDER_WAIT_MS = 45_000  # A service scans its folder at least every 30 s.
_REMOTE_WAIT_MS = 120_000
_POLL_INTERVAL_MS = 1_000


def is_at_work(agent: LocalPeer) -> bool:
    """Return whether an agent has a running turn, or a process that sends calls or checks."""
    checks = [get_lock_name(routine.name) for routine in agent.home[RoutineStore].list_checked()]
    is_locked = any(lock.is_held(agent.folder, name) for name in (*checks, SENDER_LOCK))
    return is_locked or agent.home[TurnStore].get_running_turn() is not None


def send_final_copy(agent: LocalPeer) -> None:
    """Mark a stopped agent's copy as final and publish it, unless a process is still at work.

    Raises:
        SomaError: The copy cannot be published. It is then not final.
    """
    home = agent.home
    if is_at_work(agent) or any(call.state == "sending" for call in home[CallStore].list_open()):
        send_copies(agent)  # The other machine sees that this one is alive.
        return
    send_copies(agent, rescan=True)  # The mark must never travel without the latest files.
    with home.transaction():
        if home.state.has(state_keys.HANDOVER_TO):
            home.state.put(state_keys.IS_HANDED_OVER, 1)
    send_copies(agent)


def end_handover(agent: LocalPeer) -> bool:
    """Keep an agent on its old machine, and return whether it had already sent a final copy.

    A machine with the final copy makes the calls for its work unasked. This one cannot know whether
    that move has been given up, so it takes on the doubt (HOSTED-13).
    """
    state = agent.home.state
    with agent.home.transaction():
        if is_handed_over := state.has(state_keys.IS_HANDED_OVER):
            begin_doubt(agent.home, agent.clock.wall_ms())
        state.put_all({state_keys.HANDOVER_TO: None, state_keys.IS_HANDED_OVER: None})
        state.delete(state_keys.IS_FOLDER_RELEASED)
    return is_handed_over


def is_final(copy: AgentCopy | None, agent: Member, request_id: str) -> bool:
    """Return whether an agent's latest key had a request, and was stopped, when it sent a copy.

    The answer to an earlier request proves nothing, because the agent may have been resumed since.
    """
    if copy is None or copy.key != agent.keys[-1].key:
        return False
    with closing(open_copy(copy)) as home:
        has_request = home.db.read_one("SELECT 1 FROM item WHERE id = ?", request_id) is not None
        return has_request and home.state.has(state_keys.IS_HANDED_OVER)


def request_handover(
    host: LocalPeer, agent: Member, wait_ms: int | None, on_wait: Callable[[int], None]
) -> str:
    """Ask an agent's machine to stop it, and return once it has done so or seems to be dead.

    Args:
        host: The machine that takes over.
        agent: The agent's entry in the roster.
        wait_ms: The time after which the move goes on regardless, or None to choose it.
        on_wait: Called with the time for which it is about to wait, in milliseconds.

    Returns:
        The id of the request, or "" if there is no machine to ask.

    Raises:
        TimedOutError: Without `wait_ms`, the machine is running but has sent no final copy.
        ShareError: The shared folder cannot be used.
    """
    if not agent.active or agent.host == host.name:
        return ""
    first = fetch_heartbeat(host, agent.host), find_copy(host, agent.name)
    [request_id] = send_items(
        host, [agent.name], [Handover(key=agent.keys[-1].key)], priority=1
    ).ids
    limit_ms = _estimate_reply_ms(host, first[0]) if wait_ms is None else wait_ms
    on_wait(limit_ms)
    started_ms = host.clock.monotonic_ms()
    is_alive = False
    while host.clock.monotonic_ms() - started_ms < (MAX_WAIT_MS if is_alive else limit_ms):
        sleep_ms(_POLL_INTERVAL_MS)
        receive_copies(host)
        copy = find_copy(host, agent.name)
        if is_final(copy, agent, request_id):
            return request_id
        if wait_ms is None and not is_alive and (fetch_heartbeat(host, agent.host), copy) != first:
            is_alive = True
            on_wait(MAX_WAIT_MS)
    if is_alive:
        raise TimedOutError(
            f"{agent.host} is running, but has not sent the final copy of {agent.name}",
            "see `peer status` there and repeat this, or add `--wait 1m` to use the last copy",
        )
    return request_id


def take_over_folder(host: LocalPeer, agent: Member, request_id: str) -> None:
    """Make an agent's shared directory writable, if need be with the help of its old machine.

    Raises:
        ShareDeniedError: It belongs to another account, which has not released it.
    """
    deadline_ms = None
    while True:
        try:
            claim_shared_folder(host, agent.name)
        except ShareDeniedError:
            now_ms = host.clock.monotonic_ms()
            if deadline_ms is None and is_final(find_copy(host, agent.name), agent, request_id):
                request = Handover(key=agent.keys[-1].key, needs_folder=True)
                send_items(host, [agent.name], [request], priority=1)
                deadline_ms = now_ms + _estimate_reply_ms(host, fetch_heartbeat(host, agent.host))
            if deadline_ms is None or now_ms >= deadline_ms:
                raise
            sleep_ms(_POLL_INTERVAL_MS)
        else:
            return


def release_folder(agent: LocalPeer) -> NoReturn:
    """Remove a stopped agent's shared directory, and end its tick with `HumanNeededError`."""
    if fetch_heartbeat(agent, agent.name):  # Otherwise it is gone, or is already the new key's.
        agent.raw_share.remove(layout.peer_folder(agent.name))
    raise HumanNeededError(find_obstacle(agent))


def _estimate_reply_ms(host: LocalPeer, heartbeat: Heartbeat | None) -> int:
    """Return the time within which the machine with a heartbeat answers, if it is running."""
    delay_ms = _FOLDER_WAIT_MS if get_share_directory(host.identity.share) else _REMOTE_WAIT_MS
    if heartbeat is None:
        return delay_ms
    due_ms = heartbeat.at + heartbeat.next_tick_ms - host.clock.wall_ms()
    if due_ms < -heartbeat.next_tick_ms - delay_ms:
        return _OVERDUE_WAIT_MS
    if heartbeat.resident or due_ms > MAX_WAIT_MS:
        return delay_ms
    return max(due_ms, 0) + delay_ms
