"""Do a tick's work for an agent, and start the process of a turn.

The tick writes the briefing, so that the process has little to load. The process holds the turn
lock, by which a later tick knows whether it has died. All agents of a home share a limit on running
turns.

Every tick of an agent imports this module, so the code for turns is loaded only when one is due.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from peer.agents.connections import states as call_states
from peer.agents.connections.store import CALL, CallStore
from peer.agents.definition.config import load_agent_config
from peer.agents.peers import open_hosted_agent
from peer.agents.processes import reap_agent_processes, start_agent_process
from peer.agents.replication.machines import exchanges_copies
from peer.agents.routines.checks import list_due_checks, start_checks
from peer.agents.routines.slots import collect_runs
from peer.agents.routines.status import summarize_problems
from peer.agents.routines.store import RoutineStore
from peer.agents.turns.causes import collect_causes, list_happened_causes
from peer.agents.turns.limits import build_agent_status, find_obstacle, list_due_causes
from peer.agents.turns.outcomes import list_unreported_waits
from peer.agents.turns.store import CANCELLING, LINKED, TurnRecord, TurnResult, TurnStore
from peer.agents.workspace.store import list_proposals
from peer.home import lock
from peer.home.agent_facts import (
    Guard,
    describe_absent_directory,
    find_host_folder,
    is_handover_due,
    list_agent_folders,
)
from peer.home.caller import TURN_VARIABLE, get_turn_path
from peer.home.clock import read_horizon_ms, sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.safe_call import call_safely
from peer.home.storage import state_keys
from peer.home.storage.paths import make_private_folder, write_private
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import load_rights
from soma_protocol import DAY_MS, canonical, wire
from soma_protocol.errors import HomeError, SomaError, UsageError
from soma_protocol.peer_documents import AgentStatus
from soma_protocol.records import replace

MAX_RUNNING_TURNS = 4  # For each host.
KEPT_TURN_FOLDERS = 20
START_TIMEOUT_MS = 12_000  # The time that a new process has to take the turn lock.
TURN_LOCK = "turn.lock"
WAITING_LOCK = "turn.waiting"  # Held while the turn waits for another peer, which frees its slot.
KILLED = "its process was killed"
# The files in a turn's directory.
DATA_FILE = "turn.json"
BRIEFING_FILE = "briefing.md"
LOG_FILE = "log.txt"
INPUTS_FOLDER = "attachments"
_TURNS_FOLDER = "turns"
_START_LOCK = "turns.lock"  # In the host's directory.
_STARTING_FILE = "turn.starting"  # It stands in for the turn lock until the process holds that.
_QUEUED_FILE = "turn.queued"  # It exists while a due turn waits for a slot.
_WAITING_LOCK_ATTEMPTS = 5  # Other processes hold the lock briefly to test it.
_WAITING_LOCK_RETRY_MS = 20


def get_turn_folder(folder: str, turn_id: int) -> str:
    """Return the private directory of a turn, given the identity directory of its agent."""
    return os.path.join(folder, _TURNS_FOLDER, str(turn_id))


def locate_calling_turn(peer: LocalPeer) -> str:
    """Return the private directory of the caller's turn, or raise `UsageError` if it has none."""
    from peer.agents.journal.replay import find_calling_turn

    turn = find_calling_turn(peer)
    if turn is None or peer.folder is None:
        raise UsageError(
            "only an agent's turn can call a connection",
            "ask the agent with `peer chat NAME`",
        )
    return get_turn_folder(peer.folder, turn.id)


def update_agent(peer: LocalPeer) -> None:
    """End a turn whose process has died, collect causes, and record the state for the heartbeat."""
    end_dead_turn(peer)
    _finish_undo(peer)
    _review_other_hosts(peer)
    item_cursor = peer.home.state.get(state_keys.TURN_ITEM_CURSOR)
    with peer.home.transaction(durable=False):
        if get_authorization(peer).may_act:
            if peer.home.state.has(state_keys.DOUBT_AWAITS_ADMISSION):
                from peer.agents.connections.doubt import doubt_until_admission

                doubt_until_admission(peer)
            if peer.home.state.get(state_keys.DOUBT_UNTIL) > read_horizon_ms(peer.clock):
                from peer.agents.connections.doubt import redate_doubt

                redate_doubt(peer)
            collect_causes(peer)
            call_states.update_calls(peer)
            collect_runs(peer, _list_unserved_goals)
        status = canonical.encode(wire.dump(describe_agent(peer)))
        peer.home.state.put(state_keys.AGENT_STATUS, status)
    config = load_agent_config(peer.home)
    offer = (config.role or peer.name) if config.answers_linked else None
    if offer != peer.home.state.get(state_keys.OFFER_TEXT) and get_authorization(peer).may_act:
        from peer.agents.turns.offers import update_offer

        update_offer(peer, offer)
    has_new_items = item_cursor != peer.home.state.get(state_keys.TURN_ITEM_CURSOR)
    if (
        peer.home[TurnStore].list_causes("unaccepted")
        or (has_new_items and load_rights(peer.home, Guard.OUTLET))
    ) and get_authorization(peer).may_act:
        from peer.agents.turns.senders import review_held_messages

        review_held_messages(peer)
    if peer.home[TurnStore].list_causes("failed", "held") and get_authorization(peer).may_act:
        from peer.agents.runner.lifecycle import report_stopped_requests

        report_stopped_requests(peer)
    _follow_requests(peer)
    if peer.home[RoutineStore].has_notice() and get_authorization(peer).may_act:
        from peer.agents.routines.approvals import send_notices

        send_notices(peer)
    open_calls = peer.home[CallStore].list_open()
    if any(map(call_states.is_unannounced, open_calls)) and get_authorization(peer).may_act:
        from peer.agents.connections.approvals import announce_calls

        announce_calls(peer)


def _finish_undo(peer: LocalPeer) -> None:
    if peer.home.state.has(state_keys.AGENT_UNFINISHED_UNDO):
        from peer.agents.snapshots.undo import recover_undo

        with suppress(SomaError):  # The agent's state names the command that shows the error.
            recover_undo(peer)


def _review_other_hosts(peer: LocalPeer) -> None:
    """Review the rivals and any absence. Each import takes 15 ms, which other agents save."""
    authorization = get_authorization(peer)
    if not (authorization.may_act and authorization.member):
        return
    if peer.home.state.has(state_keys.RIVAL_HOSTS):
        from peer.agents.connections.rivals import review_rivals

        review_rivals(peer)
    open_calls = peer.home[CallStore].list_open()
    if authorization.member.spare or any(map(call_states.awaits_news, open_calls)):
        from peer.agents.connections.absence import review_absence

        review_absence(peer)


def _list_unserved_goals(peer: LocalPeer) -> list[str]:
    from peer.agents.teammates.goals import list_unserved_goals  # Only a due heartbeat needs it.

    return list_unserved_goals(peer)


def _update_warning(peer: LocalPeer) -> None:
    """Raise or resolve the warning that the agent is degraded."""
    turn = peer.home[TurnStore].get_last_turn()
    has_record = peer.home.state.has(state_keys.DEGRADATION_ALERT, state_keys.FAILOVER_AT)
    has_failed = turn is not None and turn.outcome == "failed"
    if (has_record or has_failed) and get_authorization(peer).may_act:
        from peer.agents.turns.degradation import update_warning

        with peer.home.transaction(durable=False):
            update_warning(peer)


def _follow_requests(peer: LocalPeer) -> None:
    """Confirm complete cancellations, and report long waits, refused calls and failing turns."""
    with peer.home.db.pin_data_version():
        _update_warning(peer)
        if any(cause.kind == CANCELLING for cause in peer.home[TurnStore].list_causes("awaited")):
            from peer.agents.runner.control import settle_cancellations

            with peer.home.transaction():
                settle_cancellations(peer)
        if list_unreported_waits(peer) and get_authorization(peer).may_act:
            from peer.agents.runner.lifecycle import report_long_waits

            report_long_waits(peer)
        if any(cause.kind == CALL for cause in peer.home[TurnStore].list_causes("arrived")):
            from peer.agents.final_text import report_delayed_refusals

            report_delayed_refusals(peer)


def describe_agent(peer: LocalPeer) -> AgentStatus:
    """Return the state of the local agent, with the routines that cannot run."""
    return replace(build_agent_status(peer), stalled_routines=summarize_problems(peer) or None)


def get_announced_state(peer: LocalPeer) -> str:
    """Return `idle`, `busy` or `paused` as of an agent's last tick, or "" before the first."""
    status = canonical.decode(peer.home.state.get(state_keys.AGENT_STATUS) or b"{}")
    return str(status.get("state", ""))


def is_idle(peer: LocalPeer) -> bool:
    """Return whether an agent has announced that it is idle, and nothing is due or awaited."""
    state = peer.home.state
    now_ms = peer.clock.wall_ms()
    return (
        get_announced_state(peer) == "idle"
        and not state.get(state_keys.AGENT_PAUSED_AT)
        and not state.has(state_keys.AGENT_UNFINISHED_UNDO)
        and not peer.home[RoutineStore].has_due_slot(now_ms)
        and not peer.home[RoutineStore].has_notice()
        and not list_due_checks(peer)
        and all(map(call_states.awaits_decision, peer.home[CallStore].list_open()))
        and not list_proposals(peer, "approved")
        and not _is_review_due(peer)
        and not describe_absent_directory(peer.home)
        and all(
            cause.state == "pending" and cause.due_at > now_ms and not cause.failures
            for cause in peer.home[TurnStore].list_causes("awaited", "pending")
            if cause.kind != CALL
        )
    )


def _is_review_due(peer: LocalPeer) -> bool:
    return any(cause.due_at for cause in peer.home[TurnStore].list_causes("unaccepted"))


def is_tick_needed(peer: LocalPeer) -> bool:
    """Return whether time or an awaited event has given an agent's tick something to do."""
    if not get_authorization(peer).may_act:
        return False
    if peer.home[RoutineStore].has_due_slot(peer.clock.wall_ms()) or list_happened_causes(peer):
        return True
    if is_handover_due(peer.home) and exchanges_copies(peer):
        return not peer.home.state.has(state_keys.COPY_PROBLEM)
    if call_states.needs_tick(peer) or _is_review_due(peer):
        return True
    if list_proposals(peer, "approved") and not peer.home[TurnStore].get_running_turn():
        return True
    if find_dead_turn(peer) is not None or list_due_checks(peer, lists_folders=False):
        return True
    return _find_queue_time(peer) is not None and _count_running_turns(peer) < MAX_RUNNING_TURNS


def has_due_process(peer: LocalPeer) -> bool:
    """Return whether `start_turn` would start a turn, a check or the sender of a call."""
    is_turn_due = _find_queue_time(peer) is not None
    return is_turn_due or bool(call_states.list_due_calls(peer) or list_due_checks(peer))


def _find_queue_time(peer: LocalPeer) -> int | None:
    """Return since when an agent's next turn has been due, or None if it cannot begin one."""
    due = list_due_causes(peer)
    if not due or peer.home[TurnStore].get_running_turn() or find_obstacle(peer):
        return None
    # Outsiders' questions wait for the own work of all agents of the machine.
    own_times_ms = [max(cause.added_at, cause.due_at) for cause in due if cause.kind != LINKED]
    since_ms = min(own_times_ms, default=due[0].added_at + DAY_MS)
    return since_ms if get_authorization(peer).may_act else None


def _has_slot(peer: LocalPeer, since_ms: int) -> bool:
    """Return whether a slot is free after those for the agents whose causes are older."""
    free_count = MAX_RUNNING_TURNS - _count_running_turns(peer)
    queued = [
        folder
        for folder in list_agent_folders(find_host_folder(peer.folder))
        if folder != peer.folder and os.path.exists(os.path.join(folder, _QUEUED_FILE))
    ]
    if not 0 < free_count <= len(queued):
        return free_count > 0
    for folder in queued:
        with suppress(SomaError):  # A damaged agent takes no slot.
            other = open_hosted_agent(peer, folder)
            with closing(other.home):
                other_ms = _find_queue_time(other)
            free_count -= other_ms is not None and other_ms < since_ms
    return free_count > 0


def find_dead_turn(peer: LocalPeer) -> TurnRecord | None:
    """Return the running turn if its process has died or has never started, or else None."""
    turn = peer.home[TurnStore].get_running_turn()
    if turn is None or peer.folder is None or lock.is_held(peer.folder, TURN_LOCK):
        return None
    is_starting = 0 <= peer.clock.wall_ms() - turn.started_at < START_TIMEOUT_MS
    return turn if turn.is_started or not is_starting else None


def end_dead_turn(peer: LocalPeer) -> None:
    """Record the failure of a turn whose process has died, and kill what it has left running."""
    if (turn := find_dead_turn(peer)) is None:
        return
    from peer.agents.runner.conversations import collect_outside_files
    from peer.agents.runner.lifecycle import end_turn
    from peer.agents.runner.protection import restore_directory
    from peer.agents.snapshots.tracking import finish_tracking
    from peer.home.processes.child_process import kill_leftover_processes

    assert peer.folder is not None
    # The lock keeps a late process from starting the turn while it is being ended.
    with lock.try_acquire(peer.folder, TURN_LOCK) as acquired:
        if acquired:
            data_path = os.path.join(get_turn_folder(peer.folder, turn.id), DATA_FILE)
            kill_leftover_processes(peer.folder, data_path, TURN_VARIABLE)
            collect_outside_files(peer)
            with suppress(OSError):  # The next turn of an engine tries again, and reports it.
                restore_directory(peer.folder)
            finish_tracking(peer)
            end_turn(peer, turn.id, TurnResult(error=KILLED, is_killed=True))


def _count_running_turns(peer: LocalPeer) -> int:
    count = 0
    for folder in list_agent_folders(find_host_folder(peer.folder)):
        try:
            started_ms = os.stat(os.path.join(folder, _STARTING_FILE)).st_mtime_ns // 1_000_000
        except OSError:
            started_ms = 0
        is_starting = abs(peer.clock.wall_ms() - started_ms) < START_TIMEOUT_MS
        is_running = is_starting or lock.is_held(folder, TURN_LOCK)
        count += is_running and not lock.is_held(folder, WAITING_LOCK)
    return count


@contextmanager
def release_slot(peer: LocalPeer) -> Iterator[None]:
    """Let another agent use the slot of the calling turn, if there is one, during the block."""
    is_turn = bool(get_turn_path()) and find_host_folder(peer.folder) is not None
    for _ in range(_WAITING_LOCK_ATTEMPTS if is_turn else 0):
        with lock.try_acquire(peer.folder, WAITING_LOCK) as acquired:
            if acquired:
                yield
                return
        sleep_ms(_WAITING_LOCK_RETRY_MS)
    yield


def confirm_start(peer: LocalPeer, turn_id: int) -> bool:
    """Record that a turn's process holds the turn lock. Return False if the turn has ended."""
    assert peer.folder is not None
    with peer.home.transaction(durable=False):
        turn = peer.home[TurnStore].get_running_turn()
        if turn is None or turn.id != turn_id or turn.is_started:
            return False
        peer.home[TurnStore].update_turn(turn_id, is_started=True)
    os.utime(os.path.join(peer.folder, _STARTING_FILE), (0, 0))
    return True


def start_turn(peer: LocalPeer, ticker_module: str = "") -> None:
    """Start the processes of the due turn, checks and approved calls. They outlive this process.

    Args:
        peer: The agent.
        ticker_module: The module through which they tick; see `peer.agents.runner.ticker`.
    """
    if peer.home.state.has(state_keys.PAUSE_REASON):  # A tick that was busy has not checked this.
        return
    start_checks(peer, ticker_module)
    reap_agent_processes()
    _start_sender(peer, ticker_module)
    host_folder = find_host_folder(peer.folder)
    if host_folder is None or peer.folder is None or (since_ms := _find_queue_time(peer)) is None:
        return
    from peer.agents.memory.indexing import index_history
    from peer.agents.runner.lifecycle import begin_turn, end_turn

    # After a move, this can take longer than a turn has to start. The briefing reports any error.
    call_safely(index_history, peer)
    with lock.wait_for_lock(host_folder, _START_LOCK, lambda: None):
        if not _has_slot(peer, since_ms):
            write_private(os.path.join(peer.folder, _QUEUED_FILE), b"")
            return
        with suppress(FileNotFoundError):
            os.unlink(os.path.join(peer.folder, _QUEUED_FILE))
        if (turn := begin_turn(peer)) is None:
            return
        write_private(os.path.join(peer.folder, _STARTING_FILE), b"", durable=False)
    try:  # No message may stop the tick that serves all agents of the machine.
        error = call_safely(_launch, peer, turn, ticker_module)
    except HomeError as home_error:
        error = home_error
    if error is not None:
        is_outage = isinstance(error, OSError | HomeError)
        end_turn(
            peer, turn.id, TurnResult(error=f"cannot start: {error}", is_unavailable=is_outage)
        )


def _start_sender(peer: LocalPeer, ticker_module: str) -> None:
    if peer.folder is None or not call_states.list_due_calls(peer):
        return
    due_at = peer.clock.wall_ms() + call_states.RESTART_DELAY_MS
    with peer.home.transaction(durable=False):
        for call in call_states.list_due_calls(peer):
            peer.home[CallStore].save(call._replace(due_at=due_at))
    with suppress(OSError):  # A later tick tries again.
        start_agent_process(peer, "peer.agents.runner.sender", ticker_module)


def _launch(peer: LocalPeer, turn: TurnRecord, ticker_module: str) -> None:
    assert peer.folder is not None
    write_briefing(peer, turn, get_turn_folder(peer.folder, turn.id))
    spare = "peer.engines.api" if load_agent_config(peer.home).engines else ""
    start_agent_process(peer, "peer.agents.runner", str(turn.id), ticker_module, spare_module=spare)


def write_briefing(peer: LocalPeer, turn: TurnRecord, folder: str) -> None:
    """Create a turn's private directory, with its briefing and attachments, or raise `OSError`."""
    from peer.agents.briefing.builder import build_briefing
    from peer.agents.briefing.commands import write_script
    from peer.agents.briefing.prompt import CALDAV_SKILL, fit_briefing, format_briefing

    parent = os.path.dirname(folder)
    make_private_folder(parent)
    for name in os.listdir(parent):
        if name.isdecimal() and not turn.id - KEPT_TURN_FOLDERS < int(name) < turn.id:
            shutil.rmtree(os.path.join(parent, name), ignore_errors=True)
    make_private_folder(os.path.join(folder, INPUTS_FOLDER))
    if turn.is_restricted:
        from peer.agents.briefing.restricted import build_restricted_briefing

        briefing, text = build_restricted_briefing(peer, turn)
    else:
        with peer.home.db.pin_data_version():
            briefing = build_briefing(peer, turn, os.path.join(folder, INPUTS_FOLDER))
            briefing = fit_briefing(peer, briefing)
        config = load_agent_config(peer.home)
        if not config.engines:
            write_script(folder)
        skill_path = ""
        if any(connection.url for connection in config.connections):
            # An engine's sandbox and tools can read only this part of the home.
            skill_path = os.path.join(folder, INPUTS_FOLDER, "caldav.md")
            with open(CALDAV_SKILL, "rb") as skill:
                write_private(skill_path, skill.read(), durable=False)
        text = format_briefing(peer, briefing, folder, skill_path)
    write_private(os.path.join(folder, DATA_FILE), briefing.encode(), durable=False)
    write_private(os.path.join(folder, BRIEFING_FILE), text.encode(), durable=False)
