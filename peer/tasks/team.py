"""My tasks that others do: each is given to one peer at a time, and taken back if it is silent.

Rules: who does what is decided here alone, in transactions; the others are told, and tell, by
message. Each time a task is given it has a new attempt, and what comes of an earlier one is a note.
A peer has a task for as long as its heartbeats name it, by the clock of this home alone; it is
taken back only right after those were read, so that this machine may sleep. How it is at the other
end: `guests`.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress

from peer.core.clock import read
from peer.core.context import DAY_MS, Context
from peer.core.rows import one_line
from peer.delivery.outbox import send_messages
from peer.governance.approvals import compose_automatic
from peer.governance.in_force import authorization
from peer.governance.policy import judge
from peer.governance.refresh import refresh_documents
from peer.mail.attachments import remember_attachments
from peer.storage.neighbours import Neighbour
from peer.storage.statistics import SILENT
from peer.storage.task_options import Options
from peer.storage.tasks import Note, Task
from peer.tasks import guests, queue, spending
from peer.tasks.agents import is_one_free
from protocol import canonical
from protocol.errors import HumanNeededError, NotFoundError, ShareError, SomaError, UsageError
from protocol.messages import Attachment, Item, Step
from protocol.messages import Task as Wanted
from protocol.tasks import PLAIN, SQUAD

LEASE_MS_MIN, LEASE_BEATS = 30 * 60_000, 3
_ABROAD_MS = 7 * DAY_MS
_SILENT = "silent"  # the key of how long nothing was heard of what others do
UNGUARDED = (
    "a check runs what others wrote, as you: `peer config set work.wrap COMMAND` puts it behind a"
    " sandbox, and `env` behind none"
)
_RESULT_CHARS = 4_000  # of each task that came before


def lease_ms(peer: Context, row: Neighbour | None, name: str = "") -> int:
    """For how long a peer may be silent about a task, by how often we both announce to look.

    `name`: as it is said here; of another cluster no heartbeats come.
    """
    if "@" in name:
        return _ABROAD_MS
    period = max(peer.next_beat_ms, min(row.next_ms, _ABROAD_MS) if row else 0)  # it may lie
    return max(LEASE_MS_MIN, LEASE_BEATS * period)


def members_of(peer: Context, squad: str) -> list[str]:
    """The bare names of who is in a squad, also mine."""
    roster = authorization(peer).roster
    everybody = roster.members if roster else ()
    return [one.name for one in everybody if one.active and f"{SQUAD}{squad}" in one.roles]


def check_others(peer: Context, options: Options) -> None:
    """NotFoundError where nobody is meant, UsageError where their work cannot be checked.

    HumanNeededError where a charter lets no task go to them.
    """
    from peer.mail.send import recipient  # few tasks are for others

    meant = [options.on] if options.on else members_of(peer, options.squad)
    if not meant:
        raise NotFoundError(
            f"nobody is in a squad {options.squad}; a steward runs `peer squad add"
            f" {options.squad} NAME`"
        )
    for name in meant:
        if peer.full(name) != peer.address:
            permit = judge(peer, [Wanted.kind], recipient(peer, authorization(peer), name))
            if permit.verdict in ("approve", "forbidden"):
                raise HumanNeededError(f"{permit.rule}; only a steward can change that")
    if options.check and not peer.settings.work.wrap:
        raise UsageError(UNGUARDED)


def hand_out(peer: Context) -> list[str]:
    """Give what waits for others to whoever can do it now; returns to whom there is mail."""
    given = []
    for task in _waiting(peer):
        to = whom(peer, task)
        if to == peer.name:
            with peer.home.transaction():
                peer.home.tasks.keep(task)
        elif to is not None and give(peer, task, peer.full(to)):
            given.append(peer.full(to))
    return list(dict.fromkeys(given))


def is_somebody_free(peer: Context) -> bool:
    """Whether something that waits for others can be given to one now."""
    return any(whom(peer, task) is not None for task in _waiting(peer))


def _waiting(peer: Context) -> list[Task]:
    return peer.home.tasks.for_others() if authorization(peer).may_act else []


def send_to(peer: Context, addresses: Sequence[str]) -> None:
    """Place what waits for these; where the shared folder is away, or I am halted, a tick does."""
    for address in addresses:
        with suppress(ShareError, HumanNeededError):
            refresh_documents(peer)
            if authorization(peer).may_act:
                send_messages(peer, address)


def _may_give(peer: Context, to: str) -> bool:
    """Whether charters let tasks go to a peer without asking: a lease waits for no steward."""
    verdict = "free" if to == peer.name else judge(peer, [Wanted.kind], peer.full(to)).verdict
    is_member = "@" in peer.bare(to) or authorization(peer).admits(peer.full(to))
    return is_member and verdict in ("free", "notice")


def whom(peer: Context, task: Task) -> str | None:
    """Who can do a task now: of those who never had it first, and the freest of these."""
    options, rows = task.options, peer.home.neighbours.all()
    if queue.is_for_agents(peer, task.method) and spending.used_up(peer, task):
        return None
    sessions = peer.home.tasks.sessions(task)
    if sessions and sessions[-1].ended and not sessions[-1].why:  # whose result was returned
        last = sessions[-1].engine
        name = peer.bare(last) if "@" in last else peer.name
        if name == peer.name or (name in rows and rows[name].state == "alive"):
            return name
    if options.on:
        name = peer.bare(options.on)
        is_away = name in rows and rows[name].state in ("dead", "halted")
        return None if is_away or not _may_give(peer, name) else name
    had = [one.engine for one in sessions]
    found = []
    for name in members_of(peer, options.squad):
        row = rows.get(name)
        free = _free(peer, name, row, task)
        if free > 0 and (row is None or row.state == "alive") and _may_give(peer, name):
            found.append((peer.full(name) in had, -free, name))
    return min(found)[2] if found else None


def _free(peer: Context, name: str, row: Neighbour | None, task: Task) -> int:
    """How many more tasks like this one a peer can begin, less those that it has yet to hear of."""
    work, needs_agent = peer.settings.work, queue.is_for_agents(peer, task.method)
    if name == peer.name:
        free, labels = work.slots - peer.home.tasks.begun(), work.labels.split()
        can = not needs_agent or is_one_free(peer, "own")
    elif row is None or not row.work:
        return 0
    else:
        said, others = canonical.decode(row.work.encode()), peer.home.tasks.with_others()
        mine = [_grant(one) for one in others if one.worker == peer.full(name)]
        free, labels = int(said["free"]) - len(set(mine) - set(said["holds"])), said["labels"]
        can = said["agent"] or not needs_agent
    asked = task.options.labels
    return free if can and (not asked or not labels or {*asked} & {*labels}) else 0


def _grant(task: Task) -> str:
    return f"{task.id}:{task.attempt}"


def give(peer: Context, task: Task, to: str) -> bool:
    """Give a task to a peer, with all that it has to know; False: it is not mine to give now."""
    home, now, options = peer.home, peer.clock.wall_ms(), task.options
    row = home.neighbours.all().get(peer.bare(to))
    try:
        files = _packed(peer, task)
    except SomaError as error:
        with home.transaction():
            home.tasks.move(task, "given up", now, why=one_line(str(error), 300))
        return False
    is_known = to in [one.engine for one in home.tasks.sessions(task)]
    notes = home.tasks.notes(task, untold=is_known)
    body = Wanted(
        task=task.id, method=task.method, text=task.text, attempt=task.attempt + 1,
        lease=lease_ms(peer, row, peer.bare(to)), before=_before(peer, task, notes, is_known),
        level=options.level, budget=spending.micros_left(peer, task),
    )  # fmt: skip
    item = compose_automatic(peer, body, task.priority, files)
    with home.db.part(durable=True):
        if not home.tasks.give(task, to, now):
            return False
        home.tasks.begin(home.tasks.of(task.n), to, "", None, now)
        home.tasks.told(notes)
        home.sent.add([item], to, now)
        remember_attachments(peer, [item])
    return True


def _packed(peer: Context, task: Task) -> tuple[Attachment, ...]:
    """Its files and commits, also those of whoever had it before."""
    if not (task.options.repo or task.options.files):
        return ()
    from peer.tasks import parcels  # most tasks are a text

    parcels.unpack(peer, task)
    folder = os.path.join(queue.folder_of(peer, task.id), queue.FILES)
    return parcels.pack(peer, task, [os.path.join(folder, name) for name in task.options.files])


def _before(peer: Context, task: Task, notes: Sequence[Note], is_known: bool) -> str:
    """What came of the tasks before it, what judges it, and what was said to it."""
    said = [
        f"Result of `{one_line(one.text, 80)}`:\n{(one.result or '')[:_RESULT_CHARS]}"
        for one in peer.home.tasks.before(task)
    ]
    if task.options.check:
        said.append(f"Your work counts once this command accepts it: {task.options.check}")
    return "\n\n".join([*(() if is_known else said), *(note.text for note in notes)])


def take_back(peer: Context) -> list[str]:
    """Take back what nobody was heard of for too long; says so, a line each."""
    tasks, told = peer.home.tasks.with_others(), list[str]()
    silent, rows = _silences(peer, tasks) if tasks else {}, peer.home.neighbours.all()
    for task in tasks:
        if task.worker == peer.address:  # somebody here took it, and says when it is over
            continue
        name, silent_ms = peer.bare(task.worker or ""), silent[_grant(task)]
        if silent_ms <= lease_ms(peer, rows.get(name), name):
            continue
        why = f"{name} {SILENT} for {silent_ms // 60_000} minutes"
        with peer.home.transaction():
            if queue.cut_off(peer, task, why):
                peer.home.tasks.end(peer.home.tasks.sessions(task)[-1].n, why, peer.clock.wall_ms())
                tell(peer, task, "cancelled", why)  # it may only have slept
                told.append(f"{task.id[:8]} goes to somebody else: {why}")
    return told


def _silences(peer: Context, tasks: Sequence[Task]) -> dict[str, int]:
    """For how long no new heartbeat has named these grants, ms.

    No wall clock counts, and of the time between two looks one period at most: this machine may
    have slept or been off, or the shared folder away.
    """
    state, rows, now = peer.home.state, peer.home.neighbours.all(), read(peer.clock)
    before = canonical.decode(state.data(_SILENT) or b'{"mono":0,"of":{}}')
    passed = min(abs(now.monotonic_ms - before["mono"]), peer.next_beat_ms)  # also since a boot
    known, found = before["of"], dict[str, tuple[int, str]]()
    for task in tasks:
        row, grant = rows.get(peer.bare(task.worker or "")), _grant(task)
        beat = f"{row.epoch}:{row.seq}" if row else ""
        silent_ms, last = known.get(grant, (-passed, ""))
        is_named = row and row.work and grant in canonical.decode(row.work.encode())["holds"]
        found[grant] = 0 if is_named and beat != last else silent_ms + passed, beat
    with peer.home.transaction(durable=False):
        state.put(_SILENT, canonical.encode({"mono": now.monotonic_ms, "of": found}))
    return {grant: silent_ms for grant, (silent_ms, _) in found.items()}


def hear(peer: Context, item: Item) -> str | None:
    """Whoever does a task of mine says what came of it; inside a transaction.

    Returns why that changes nothing, where it does not.
    """
    body, author, home = item.body, item.head.author, peer.home
    assert isinstance(body, Step)
    if not home.tasks.has(body.task):
        return f"no task {body.task[:8]} is here"
    task = home.tasks.get(body.task)
    if body.step == "claim":
        from peer.tasks import claims  # few tasks are

        claims.decide(peer, task, author)
        return None
    if (task.state, task.worker, task.attempt) != ("running", author, body.attempt):
        if body.text and author in [one.engine for one in home.tasks.sessions(task)]:
            home.tasks.tell(task, author, body.text, peer.clock.wall_ms())
            return None
        return f"{task.id[:8]} is at another attempt by now"
    session, now = home.tasks.sessions(task)[-1].n, peer.clock.wall_ms()
    if body.step == "note":
        home.tasks.tell(task, author, body.text, now)
        return None
    home.tasks.heard(session, None, body.tokens, body.micros)
    home.tasks.end(session, "" if body.step == "done" else one_line(body.text, 300), now)
    made, is_done, files = _made(item), body.step == "done", item.head.attachments
    home.tasks.hand_in(task.id, task.attempt, body.text if is_done else None, made)
    if files and not is_done:
        home.tasks.tell(task, "", f"{author} began this; go on from what it left.", now)
    if is_done and task.method not in PLAIN and (files or task.options.repo or task.options.check):
        home.tasks.move(task, "let go", now, worker=None, not_before=0, why="")  # it is judged here
    elif is_done:
        queue.finish(peer, task, body.text, made)
    elif body.step == "declined":  # somebody else goes first
        queue.cut_off(peer, task, f"{peer.bare(author)} declined: {one_line(body.text, 200)}")
    else:
        budget = spending.used_up(peer, task)
        over = body.step != "failed" or (budget is not None and not budget.refills)
        queue.fail(peer, task, one_line(body.text, 300), for_good=over)
    return None


def _made(item: Item) -> str:
    """What a result says of itself, and the signed message that says it."""
    from peer.tasks.parcels import PROOF, names

    assert isinstance(item.body, Step)
    made: dict[str, object] = {
        name: one_line(str(item.body.made[name]), 300) for name in PROOF if name in item.body.made
    }
    made |= {"by": item.head.author, "message": item.id}
    if files := names(item.head.attachments):
        made["files"] = files
    return canonical.encode(made).decode()


def tell(peer: Context, task: Task, step: str, text: str) -> None:
    """Tell whoever does a task of mine that it is over, or a note; inside a transaction."""
    if not task.worker or task.worker == peer.address or task.options.keeper:
        return
    said = Step(task=task.id, attempt=task.attempt, step=step, text=text)
    guests.tell(peer, task.worker, said, task.priority)
