"""Read and modify a home's key-value state, problems, quarantine and health records."""

from __future__ import annotations

from typing import Any, NamedTuple

from peer.agents.connections.doubt import begin_doubt
from peer.agents.connections.mail.store import MailStore, StoredMail
from peer.agents.connections.store import CallStore, StoredCall
from peer.agents.journal.store import JournalEntry, JournalStore
from peer.agents.replication.rows import TABLES, RowStore
from peer.agents.routines.store import RoutineRun, RoutineStore, StoredRoutine
from peer.agents.turns.store import Cause, TurnRecord, TurnStore
from peer.bus.mail.assignments import Assignment, AssignmentStore
from peer.home.storage import Home, state_keys
from peer.home.storage.mail.retention import AgeCutoff
from peer.home.storage.problems import Problem
from peer.home.storage.usage import RunUsage, UsageStore
from soma_protocol.errors import RuleError
from soma_protocol.messages import Severity
from soma_protocol.remote_text import RemoteText
from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_records, _read_rows


class QuarantineRow(NamedTuple):
    """A row of the table `quarantine`. `digest` covers the whole file; `data` may be truncated."""

    row_id: int
    file: str
    digest: str
    author: str | None
    rule: str
    reason: str
    size: int
    data: bytes
    item: str | None
    occurrences: int


class MisbehaviourRow(NamedTuple):
    """A proof of misbehaviour by the peer `offender` with the key `key`."""

    offender: str
    kind: str
    key: str
    data: bytes


def get_epoch(owner: HomeOwner) -> str:
    """Return the current epoch."""
    return _get_home(owner).state.epoch


def get_earlier_epochs(owner: HomeOwner) -> tuple[str, ...]:
    """Return the ended epochs, oldest first."""
    return _get_home(owner).state.earlier_epochs


def get_value(owner: HomeOwner, key: state_keys.IntKey | state_keys.TextKey) -> Any:
    """Return the value of a key."""
    return _get_home(owner).state.get(key)


def list_key_suffixes(owner: HomeOwner, family: state_keys.KeyFamily[Any]) -> list[str]:
    """Return the suffixes of a family's stored keys."""
    return _get_home(owner).state.list_suffixes(family)


def list_keys(owner: ReadableHome) -> list[str]:
    """Return all keys of the key-value table."""
    return [name for (name,) in _read_rows(owner, "SELECT name FROM key_value")]


def set_value(owner: HomeOwner, key: state_keys.Key[Any], value: str | int | bytes | None) -> None:
    """Set a key, or delete it if the value is None."""
    home = _get_home(owner)
    with home.db.atomic():
        home.state.put_all({key: value})


def get_pause_reason(owner: ReadableHome) -> str | None:
    """Return the reason why the peer paused itself, or None if it is running."""
    for (reason,) in _read_rows(owner, "SELECT value FROM key_value WHERE name = 'pause_reason'"):
        return str(reason)
    return None


def pause_peer(owner: HomeOwner, reason: str) -> None:
    """Pause the peer with a reason."""
    set_value(owner, state_keys.PAUSE_REASON, reason)


def list_problems(owner: HomeOwner) -> list[Problem]:
    """Return the open problems, oldest first, with their texts as the user reads them."""
    return [
        problem if isinstance(problem.text, str) else problem._replace(text=problem.text.reveal())
        for problem in _get_home(owner).problems.list_open()
    ]


def get_problem_history(owner: ReadableHome) -> dict[str, bool]:
    """Return whether each problem ever opened, other than an outage, is resolved, by key."""
    rows = _read_records(owner, Problem, "problem", "WHERE kind <> 'outage'")
    return {problem.key: problem.resolved_at is not None for problem in rows}


def list_problem_times(owner: ReadableHome, kind: str) -> list[int]:
    """Return when each problem of a kind was opened, even if it is resolved."""
    rows = _read_records(owner, Problem, "problem", "")
    return [problem.since_ms for problem in rows if problem.kind == kind]


def open_problem(
    owner: HomeOwner,
    subject: str,
    severity: Severity,
    text: str,
    remedy: str,
    now_ms: int = 1,
    *,
    kind: str = "health_check",
    author: str = "",
) -> None:
    """Open a problem, or replace the content of the open one."""
    home = _get_home(owner)
    with home.db.atomic():
        content = RemoteText(text, author) if author else text
        home.problems.open_or_update(kind, severity, content, remedy, now_ms, subject)


def resolve_problem(
    owner: HomeOwner, subject: str, now_ms: int = 1, *, kind: str = "health_check"
) -> None:
    """Resolve a problem."""
    with _get_home(owner).db.atomic():
        _get_home(owner).problems.resolve(kind, now_ms, subject)


def list_quarantined(owner: ReadableHome) -> list[QuarantineRow]:
    """Return the quarantine entries, oldest first."""
    return _read_records(owner, QuarantineRow, "quarantine", "ORDER BY row_id")


def list_proofs(owner: ReadableHome, kind: str | None = None) -> list[MisbehaviourRow]:
    """Return the proofs of misbehaviour, optionally of one kind."""
    proofs = _read_records(
        owner, MisbehaviourRow, "misbehaviour", "ORDER BY stored_at, offender, kind, key"
    )
    return [proof for proof in proofs if kind in (None, proof.kind)]


def add_proof(owner: HomeOwner, offender: str, kind: str, key: str, now_ms: int) -> None:
    """Store a dummy proof of misbehaviour."""
    with _get_home(owner).db.atomic():
        _get_home(owner).misbehaviour.add(offender, kind, key, b"proof", now_ms)


def get_age_days(owner: HomeOwner) -> int:
    """Return the home's age in days."""
    return _get_home(owner).state.age_days


def list_failed_checks(owner: HomeOwner) -> list[Problem]:
    """Return the problems of health checks whose resolution has not been published."""
    return list(_get_home(owner).problems.get_failed_checks().values())


def get_outage(owner: HomeOwner) -> Problem | None:
    """Return the ongoing outage of the shared folder, or None."""
    return _get_home(owner).problems.get_outage()


def record_outage(owner: HomeOwner, now_ms: int, error: str) -> None:
    """Record that the shared folder is unavailable."""
    with _get_home(owner).db.atomic():
        _get_home(owner).problems.record_outage(now_ms, error)


def quarantine_file(owner: HomeOwner, file: str, data: bytes, rule: RuleError, author: str) -> None:
    """Quarantine a file directly."""
    with _get_home(owner).db.atomic():
        _get_home(owner).quarantine.add(file, data, rule, 1, author)


def list_incomplete_files(owner: ReadableHome) -> list[str]:
    """Return the paths of the unparsable files that await a second read."""
    return [file for (file,) in _read_rows(owner, "SELECT file FROM incomplete_file")]


def change_neighbour(owner: HomeOwner, name: str, **changes: Any) -> None:
    """Change fields of another peer's stored heartbeat."""
    home = _get_home(owner)
    with home.db.atomic(durable=False):
        home.neighbours.put([home.neighbours.all()[name]._replace(**changes)])


def read_copied_rows(home: Home) -> dict[str, set[object]]:
    """Return the rows that an agent shares with its copies, by table."""
    return {
        name: {row for _, rows in home[RowStore].iter_changes(name, 0) for row in rows}
        for name in TABLES
    }


def list_turns(owner: HomeOwner) -> list[TurnRecord]:
    """Return an agent's turns, oldest first."""
    return _get_home(owner)[TurnStore].list_turns()[::-1]


def add_tool_call(owner: HomeOwner, turn_id: int, text: str) -> None:
    """Record the start of a tool call in a turn's journal, as an engine would."""
    home = _get_home(owner)
    with home.db.atomic():
        home[JournalStore].add_entry(turn_id, "tool_call", text=text)


def count_own_items(owner: HomeOwner) -> int:
    """Count the items that a peer has written, apart from the steps in routing a question."""
    sql = "SELECT count(*) FROM item WHERE (is_local OR state = 'internal') AND kind <> 'research'"
    return _get_home(owner).db.read_int(sql)


def list_routine_runs(owner: HomeOwner, turn: TurnRecord) -> list[RoutineRun]:
    """Return the runs of routines that a turn serves."""
    home = _get_home(owner)
    causes = home[TurnStore].list_inputs(turn.journal_id)
    return [run for cause in causes if (run := home[RoutineStore].find_run(cause.subject))]


def list_routines(owner: HomeOwner) -> list[StoredRoutine]:
    """Return an agent's routines and reminders."""
    return _get_home(owner)[RoutineStore].list_all()


def make_routine_due(owner: HomeOwner, name: str) -> None:
    """Let a routine's next slot come now, because the shortest schedule takes a minute."""
    home = _get_home(owner)
    with home.db.atomic():
        routine = home[RoutineStore].find(name)
        assert routine is not None
        home[RoutineStore].update(name, next_at=routine.computed_at)


def charge_last_turn(owner: HomeOwner, engine: str, tokens: int, micro_usd: int) -> None:
    """Record the usage of an agent's latest turn, as an engine would."""
    home = _get_home(owner)
    with home.db.atomic():
        [turn] = home[TurnStore].list_turns(1)
        change_turn(owner, turn.id, engine=engine, tokens=tokens, micro_usd=micro_usd)


def prune_all_items(owner: HomeOwner) -> None:
    """Delete every item that only its age protects."""
    home = _get_home(owner)
    with home.db.atomic(durable=False):
        home.retention.prune_items(AgeCutoff(2**40, 0))


def list_open_calls(owner: HomeOwner) -> list[StoredCall]:
    """Return an agent's calls that are held, approved, being sent or unknown."""
    return _get_home(owner)[CallStore].list_open()


def list_unhandled_causes(owner: HomeOwner) -> list[Cause]:
    """Return an agent's causes that are neither handled nor dropped."""
    return _get_home(owner)[TurnStore].list_causes()


def clear_retry_delays(owner: HomeOwner) -> None:
    """Make an agent's failed causes and approved calls due now, and forget their failures."""
    home = _get_home(owner)
    with home.transaction(durable=False):
        home.db.write("UPDATE turn_cause SET due_at = 0, failures = 0")
        home.db.write("UPDATE call SET due_at = 0")


def set_item_id(owner: HomeOwner, item_id: str, new_id: str) -> None:
    """Give a stored item an id that does not match its content."""
    home = _get_home(owner)
    with home.transaction():
        home.db.write("UPDATE item SET id = ? WHERE id = ?", new_id, item_id)


def save_routine(owner: HomeOwner, routine: StoredRoutine, run: RoutineRun) -> None:
    """Store a routine and one of its runs without any check."""
    home = _get_home(owner)
    with home.db.atomic():
        home[RoutineStore].save(routine)
        home[RoutineStore].save_run(run)


def save_call(owner: HomeOwner, call: StoredCall) -> None:
    """Store a call without any check."""
    home = _get_home(owner)
    with home.db.atomic():
        home[CallStore].save(call)


def save_mail(owner: HomeOwner, mail: StoredMail) -> None:
    """Store the record of an e-mail without any check."""
    home = _get_home(owner)
    with home.db.atomic():
        home[MailStore].save(mail)


def find_mail(owner: HomeOwner, mail_id: str) -> StoredMail | None:
    """Return the record of an e-mail, or None."""
    return _get_home(owner)[MailStore].find(mail_id)


def change_turn(owner: HomeOwner, turn_id: int, **columns: Any) -> None:
    """Set columns of a turn without any check. Any usage becomes a run of that turn."""
    home = _get_home(owner)
    store = home[TurnStore]
    usage = RunUsage(*(columns.pop(name, 0) for name in RunUsage._fields))
    with home.db.atomic():
        if columns:
            store.update_turn(turn_id, **columns)
        if any(usage) and (turn := store.find_turn(turn_id)):
            engine, _, model = turn.engine.partition(" ")
            run_id = store.start_run(
                turn, getattr(owner, "name", ""), engine, model, turn.started_at
            )
            store.update_run(run_id, None, usage)
            store.end_run(run_id, "", turn.ended_at)


def make_routines_due(owner: HomeOwner, now_ms: int) -> None:
    """Bring the next slot of each routine and reminder forward to a time."""
    home = _get_home(owner)
    with home.db.atomic():
        home.db.write("UPDATE routine SET next_at = ? WHERE next_at > 0", now_ms)


def lose_rows(owner: HomeOwner, table: str) -> None:
    """Empty a table, as damage or a restore can."""
    home = _get_home(owner)
    with home.db.atomic():
        home.db.write(f"DELETE FROM {table}")


def lose_records(owner: HomeOwner, now_ms: int) -> None:
    """Put an agent's work into doubt, as a repair does."""
    home = _get_home(owner)
    with home.db.atomic():
        begin_doubt(home, now_ms)


def find_cause(owner: HomeOwner, kind: str, subject: str) -> Cause | None:
    """Return an agent's cause in any state, or None."""
    return _get_home(owner)[TurnStore].find_cause(kind, subject)


def list_unsettled_assignments(owner: HomeOwner) -> list[Assignment]:
    """Return the assignments that are open or have failed."""
    return _get_home(owner)[AssignmentStore].list_unsettled()


def save_assignment(owner: HomeOwner, assignment: Assignment) -> None:
    """Store an assignment without any check."""
    home = _get_home(owner)
    with home.db.atomic():
        home[AssignmentStore].save(assignment)


def save_cause(owner: HomeOwner, cause: Cause) -> None:
    """Store a cause without any check."""
    home = _get_home(owner)
    with home.db.atomic():
        home[TurnStore].save_cause(cause)


def list_journal_entries(owner: HomeOwner, journal_id: int) -> list[JournalEntry]:
    """Return the entries of an agent's journal, including its reads."""
    return _get_home(owner)[JournalStore].list_entries(journal_id, with_reads=True)


def list_calls(owner: HomeOwner, journal_id: int = 1) -> list[StoredCall]:
    """Return the changing calls of an agent's journal, in any state."""
    return _get_home(owner)[CallStore].list_in_journal(journal_id)


def add_run(owner: HomeOwner, at_ms: int, usage: RunUsage, project: str = "") -> None:
    """Store a run that belongs to no turn or task."""
    home = _get_home(owner)
    with home.db.atomic():
        run_id = home[UsageStore].add_run("api", "small", at_ms, project=project)
        home[UsageStore].update_run(run_id, None, usage)
