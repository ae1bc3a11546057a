"""Store the runs of routines as causes, and let a new slot replace an old one (ROUTINE-2)."""

from __future__ import annotations

import os
import shutil
from itertools import count
from typing import NamedTuple

from peer.agents.definition.config import load_agent_config
from peer.agents.definition.directory import read_checklist
from peer.agents.routines.store import RoutineRun, RoutineStore, StoredRoutine, Trigger
from peer.agents.turns.outcomes import list_outcomes
from peer.agents.turns.states import activate_cause, apply_event
from peer.agents.turns.store import Cause, TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import write_private
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError, UsageError

_RUN_DAYS = 90  # A finished run only keeps its slot from running again. Its turn is the history.
MAX_EVENT_BYTES = 1_000_000
MAX_TEXT_BYTES = 32_000
_DATA_FILE = "event"


class OpenRun(NamedTuple):
    """A run whose cause is unfinished.

    Attributes:
        is_active: Whether its turn is running, waits for answers, or is about to continue.
    """

    run: RoutineRun
    cause: Cause
    is_active: bool


def list_open_runs(peer: LocalPeer, name: str | None = None) -> list[OpenRun]:
    """Return the unfinished runs of a routine, or of all, oldest first."""
    unfinished = [cause for cause in peer.home[TurnStore].list_causes() if cause.kind == "routine"]
    if not unfinished:
        return []
    runs = {run.subject: run for run in peer.home[RoutineStore].list_open_runs()}
    turn = peer.home[TurnStore].get_running_turn()
    return [
        OpenRun(run, cause, cause.is_in_progress or bool(turn and cause.turn_id == turn.id))
        for cause in unfinished
        if (run := runs.get(cause.subject)) and name in (None, run.routine)
    ]


def add_slot(peer: LocalPeer, routine: StoredRoutine, slot_ms: int) -> None:
    """Store a slot that has come. Requires a transaction."""
    for run, cause, _ in list_open_runs(peer, routine.name):
        if run.trigger == "slot" and cause.state == "pending" and cause.journal_id is None:
            # The new slot takes the missed one's place in the queue.
            peer.home[RoutineStore].save_run(run._replace(due_at=slot_ms))
            return
    _add_run(peer, routine, RoutineRun("", routine.name, routine.set_by, "slot", slot_ms))


def add_event(
    peer: LocalPeer, routine: StoredRoutine, trigger: Trigger, data: bytes, folder: str = ""
) -> str:
    """Store an event, and return the subject of its cause. Requires a transaction."""
    now_ms = peer.clock.wall_ms()
    run = RoutineRun("", routine.name, routine.set_by, trigger, now_ms, data, folder)
    return _add_run(peer, routine, run)


def _add_run(peer: LocalPeer, routine: StoredRoutine, run: RoutineRun) -> str:
    home = peer.home
    now_ms = peer.clock.wall_ms()
    subjects = (f"{routine.name}/{number}" for number in count(now_ms))
    subject = next(
        candidate
        for candidate in subjects
        if home[TurnStore].find_cause("routine", candidate) is None
    )
    home[RoutineStore].prune_runs(now_ms - _RUN_DAYS * DAY_MS)
    home[RoutineStore].save_run(run._replace(subject=subject))
    reports_to_owner = run.trigger != "slot" or not is_idle_heartbeat(peer, routine)
    cause = Cause("routine", subject, "pending", now_ms, routine.text, routine.depth)
    activate_cause(peer, cause._replace(reports_to_owner=reports_to_owner))
    return subject


def is_idle_heartbeat(peer: LocalPeer, routine: StoredRoutine) -> bool:
    """Return whether a routine is the heartbeat, and has neither a set schedule nor a checklist."""
    is_default = routine.set_by == "default"
    return is_default and not read_checklist(load_agent_config(peer.home).directory)


def run_by_hand(peer: LocalPeer, name: str, data: bytes = b"") -> str:
    """Store a run of a routine that is due now, and return the subject of its cause.

    Args:
        peer: The agent.
        name: The routine. Its condition is not run, and its schedule does not change.
        data: The data of the event.

    Raises:
        NotFoundError: The agent has no such routine.
        UsageError: The data is larger than `MAX_EVENT_BYTES`.
    """
    if len(data) > MAX_EVENT_BYTES:
        raise UsageError(
            f"the data is larger than {MAX_EVENT_BYTES // 1_000_000} MB",
            "put it into a folder that a routine watches",
        )
    with peer.home.transaction():
        return add_event(peer, get_routine(peer, name)._replace(depth=0), "manual", data)


def get_routine(peer: LocalPeer, name: str) -> StoredRoutine:
    """Return an agent's routine or reminder, or raise `NotFoundError` with the names of all."""
    routines = {routine.name: routine for routine in peer.home[RoutineStore].list_all()}
    if name not in routines:
        raise NotFoundError(
            f"{peer.name} has no routine {name[:60]!r}",
            f"choose from {', '.join(routines)}" if routines else "it has none",
        )
    return routines[name]


def replace_old_slots(peer: LocalPeer, routines: dict[str, StoredRoutine]) -> None:
    """End each slot that has a successor or whose schedule is gone, unless it is active.

    Args:
        peer: The agent. A transaction is required.
        routines: Its routines, by name.
    """
    previous: dict[str, Cause] = {}
    for run, stored, is_active in list_open_runs(peer):
        if run.trigger != "slot" or is_active:
            continue
        routine = routines.get(run.routine)
        if routine is None or not (routine.every or routine.is_reminder):
            _end_slot(peer, stored, is_inherited=False)
            continue
        cause = stored._replace(text=routine.text)
        if old := previous.get(run.routine):
            _end_slot(peer, old, is_inherited=cause.journal_id is None)
            # Otherwise a routine with frequent slots could fail forever without being set aside.
            failures = old.failures if old.state == "pending" else 0
            cause = cause._replace(
                journal_id=cause.journal_id or old.journal_id,
                failures=max(cause.failures, failures),
            )
        if cause != stored:
            peer.home[TurnStore].save_cause(cause)
        previous[run.routine] = cause


def _end_slot(peer: LocalPeer, cause: Cause, *, is_inherited: bool) -> None:
    apply_event(peer, cause, "replace")
    # A successor replays the questions of a failed first attempt, so it needs their answers.
    if cause.journal_id and (cause.is_served or not is_inherited):
        for outcome in list_outcomes(peer, cause.journal_id):
            apply_event(peer, outcome, "drop")


def unpack_event(peer: LocalPeer, run: RoutineRun, inputs: str) -> tuple[str, list[str]]:
    """Return an event's text, and the paths of its files. Long or binary data is also a file.

    Args:
        peer: The agent.
        run: The event.
        inputs: The turn's directory for attachments, which a sandboxed engine can read.

    Raises:
        OSError: The files cannot be copied.
    """
    data = run.data or b""
    text = data.decode(errors="replace")
    folder = os.path.join(peer.folder or "", run.folder)
    if run.folder and not os.path.isdir(folder):
        return f"{text}\n[The copies of these files are lost.]", []
    if run.folder:
        walk = os.walk(shutil.copytree(folder, os.path.join(inputs, run.routine)))
        return text, sorted(os.path.join(path, name) for path, _, names in walk for name in names)
    is_text = "\0" not in text and text.encode() == data
    if is_text and len(data) <= MAX_TEXT_BYTES:
        return text, []
    path = os.path.join(inputs, _DATA_FILE)
    write_private(path, data)
    if not is_text:
        return "[The data is not UTF-8 text. It is in the attached file.]", [path]
    start = data[:MAX_TEXT_BYTES].decode(errors="ignore")
    return f"{start}\n[This is only the start. The attached file has all of it.]", [path]
