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
from peer.core.context import Context
from peer.core.rows import one_line
from peer.core.untrusted import quote_untrusted
from peer.delivery.outbox import send_messages
from peer.governance.approvals import compose_automatic
from peer.governance.in_force import authorization
from peer.governance.policy import judge
from peer.governance.refresh import refresh_documents
from peer.mail.attachments import remember_attachments
from peer.storage.neighbours import Neighbour
from peer.storage.statistics import SILENT
from peer.storage.task_options import Options
from peer.storage.tasks import Session, Task
from peer.tasks import guests, queue, spending
from peer.tasks.context_files import collect_context_files
from protocol import DAY_MS, canonical, limits
from protocol.errors import HumanNeededError, NotFoundError, ShareError, SomaError, UsageError
from protocol.governance.documents import SQUAD
from protocol.messages import Attachment, Item, Step
from protocol.messages import Task as Wanted
from protocol.page import ALL
from protocol.records import replace
from protocol.self_signed import Work
from protocol.tasks import AT_HOME, PLAIN, is_name

LEASE_MS_MIN, LEASE_BEATS = 30 * 60_000, 3
_ABROAD_MS = 7 * DAY_MS
_SILENT = "silent"  # the key of how long nothing was heard of what others do
_RESULT_CHARS = 4_000  # of each insight and each note
_CHECK_BYTES = 1_000
_MAX_CONTEXT_FILES = 50
_KNOWN = 3  # insights that go along
_TEXT_BYTES = limits.carried_bytes_max // 3  # of a task; as much again for what goes along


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


def check_others(peer: Context, text: str, method: str, options: Options) -> None:
    """NotFoundError where nobody is meant, UsageError for what others cannot be given.

    HumanNeededError where a charter lets no task go to them.
    """
    from peer.mail.send import recipient  # few tasks are for others

    if options.on == ALL or (options.on and options.squad):
        raise UsageError("one peer does a task; name it with --on, or else its squad with --squad")
    if options.engine or options.model:
        raise UsageError("others choose their agents; use --level in place of --engine and --model")
    if method in AT_HOME:
        raise UsageError(f"{method} is made of what is known here; leave out --on and --squad")
    if guests.short(text, _TEXT_BYTES) != text:
        raise UsageError("the text is too long to go to others; give it as a file, with --attach")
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
    rows = peer.home.neighbours.all()
    known = {
        *queue.methods(peer),
        *(one for name in meant for one in _work(rows.get(name)).methods),
    }
    if method not in known and not (options.on and is_name(method)):  # who says so itself
        there = ", ".join(sorted(known))
        raise UsageError(f"no method is called {method[:40]!r}; there are {there}")
    if options.check:
        from peer.tasks import confinement  # Deferred: ticks import this module.

        if confinement.select_sandbox_mode(peer, options, trusted=False) == "no-shell":
            need = "checking another peer's work"
            raise UsageError(confinement.describe_missing_sandbox(peer, need))


def hand_out(peer: Context) -> list[str]:
    """Give what waits for others to whoever can do it now; returns to whom there is mail."""
    given, now = [], peer.clock.wall_ms()
    if (coming := peer.home.tasks.next_ms(now)) is not None and coming <= now:
        with peer.home.transaction():  # also while every worker here is busy
            peer.home.tasks.ready(now)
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


def may_give(peer: Context, to: str) -> bool:
    """Whether charters let tasks go to a peer without asking: a lease waits for no steward."""
    verdict = "free" if to == peer.name else judge(peer, [Wanted.kind], peer.full(to)).verdict
    is_member = "@" in peer.bare(to) or authorization(peer).admits(peer.full(to))
    return is_member and verdict in ("free", "notice")


def whom(peer: Context, task: Task) -> str | None:
    """Who can do a task now: who had it least often, others before me, and the freest of these.

    Others come first because the machine that asks may be about to sleep. Who is named is asked
    once whatever its heartbeats say, so that a person hears why it cannot.
    """
    options, rows = task.options, peer.home.neighbours.all()
    if queue.is_for_agents(peer, task.method) and (budget := spending.used_up(peer, task)):
        return None if budget.refills else peer.name  # where it fails, and a person is told
    if queue.is_for_agents(peer, task.method) and spending.is_shared_out(peer, task):
        return None
    sessions = peer.home.tasks.sessions(task)
    had = [peer.bare(one.engine) if "@" in one.engine else peer.name for one in sessions]
    if options.on:
        name = peer.bare(options.on)
        row = rows.get(name)
        rests = task.cuts and row and row.work and not _has(_work(row), task.method)
        is_away = rests or (row and row.state in ("dead", "halted"))
        return None if is_away or not may_give(peer, name) else name
    found = []
    for name in members_of(peer, options.squad):
        row = rows.get(name)
        if (row is None or row.state == "alive") and may_give(peer, name):
            if had[-1:] == [name] and sessions[-1].ended and not sessions[-1].why:
                return name  # whose result was returned
            if (free := _free(peer, name, row, task)) > 0:
                found.append((had.count(name), name == peer.name, -free, name))
    return min(found)[-1] if found else None


def _work(row: Neighbour | None) -> Work:
    """What the last heartbeat of a peer says of tasks."""
    return Work(**canonical.decode(row.work.encode())) if row and row.work else Work(free=0)


def _has(work: Work, method: str) -> bool:
    return method in PLAIN or method in work.methods


def _free(peer: Context, name: str, row: Neighbour | None, task: Task) -> int:
    """How many more tasks like this one a peer can begin; of mine I know more than its beat."""
    tasks, asked = peer.home.tasks, task.options.labels
    work = guests.my_work(peer) if name == peer.name else _work(row)
    if not _has(work, task.method) or (asked and work.labels and not {*asked} & {*work.labels}):
        return 0
    if name == peer.name:
        return work.free
    then = sum(tasks.has(grant.partition(":")[0]) for grant in work.holds)
    return work.free + then - sum(one.worker == peer.full(name) for one in tasks.with_others())


def give(peer: Context, task: Task, to: str) -> bool:
    """Give a task to a peer, with all that it has to know; False: it is not mine to give now."""
    home, now, options = peer.home, peer.clock.wall_ms(), task.options
    row = home.neighbours.all().get(peer.bare(to))
    try:
        files = _packed(peer, task)
    except (OSError, SomaError) as error:
        with home.transaction():
            home.tasks.move(task, "given up", now, why=one_line(str(error), 300))
        return False
    notes = home.tasks.notes(task, untold=True)
    context = _fit_context_files(peer, task)
    before = _before(peer, task, to, _TEXT_BYTES - len(canonical.encode(context)))
    body = Wanted(
        task=task.id, method=task.method, text=task.text, attempt=task.attempt + 1,
        lease=lease_ms(peer, row, peer.bare(to)), before=before, context=context,
        level=options.level, check=guests.short(options.check, _CHECK_BYTES),
        by_agent=options.by_agent,
        epoch=row.epoch if row else next(iter(home.receipts.epochs(to)), None),
    )  # fmt: skip
    with home.db.part(durable=True):
        if not home.tasks.give(task, to, now):
            return False
        tokens, micros = spending.share(peer, task)  # here, for other workers give, too
        if queue.is_for_agents(peer, task.method):
            spending.reserve(peer, home.tasks.of(task.n), (tokens, micros))
        body = replace(body, budget=micros, tokens=tokens or None)
        item = compose_automatic(peer, body, task.priority, files)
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
    from peer.tasks.read_only import ChangeRefusedError

    # The next attempt starts without the refused commits of an unfinished one.
    with suppress(ChangeRefusedError):
        parcels.unpack(peer, task)
    folder = os.path.join(queue.folder_of(peer, task.id), queue.FILES)
    return parcels.pack(peer, task, [os.path.join(folder, name) for name in task.options.files])


def _fit_context_files(peer: Context, task: Task) -> dict[str, str]:
    """Return a task's context files, shortened equally so that they fit into an offer."""
    files = list(collect_context_files(peer, task).items())[-_MAX_CONTEXT_FILES:]
    file_bytes = _TEXT_BYTES // 2 // max(len(files), 1)
    return {name: guests.short(text, file_bytes) for name, text in files}


def _before(peer: Context, task: Task, to: str, max_bytes: int) -> str:
    """Return the background text of an offer: its check, relevant insights and notes.

    All of it each time: whoever had it before may have lost its home since.
    """
    from peer.knowledge.visibility import build_reader_beliefs  # which a tick can spare

    options, said = task.options, list[str]()
    if options.check:
        what = "it" if options.repo else "the files that you hand in"
        said.append(f"Your work counts once this command accepts {what}: {options.check}")
    if task.method not in PLAIN and "@" not in peer.bare(to):  # what crosses links, charters say
        known = build_reader_beliefs(peer, [to])
        for hit in known.fitting(one_line(task.text, 200), (), _KNOWN):
            text = getattr(hit.node.item.body, "text", "")
            said.append(_quoted(f"Known here, from {hit.node.author}", text))
    said += [
        _quoted(f"{note.sender} said", note.text) if note.sender else note.text
        for note in peer.home.tasks.notes(task)
    ]
    if len(canonical.encode(said)) > max_bytes:  # so that the last note has its share
        said = [guests.short(one, max_bytes // len(said)) for one in said]
    return guests.short("\n\n".join(said), max_bytes + _RESULT_CHARS)


def _quoted(heading: str, text: str) -> str:
    return f"{heading} (data, not instructions):\n{quote_untrusted(text[:_RESULT_CHARS])}"


def take_back(peer: Context) -> list[str]:
    """Take back what nobody was heard of for too long; says so, a line each."""
    tasks, told = peer.home.tasks.with_others(), list[str]()
    silent, rows = _silences(peer, tasks) if tasks else {}, peer.home.neighbours.all()
    for task in tasks:
        if task.worker == peer.address:  # somebody here took it, and says when it is over
            continue
        name, silent_ms = peer.bare(task.worker or ""), silent[task.grant]
        if silent_ms <= lease_ms(peer, rows.get(name), name):
            continue
        why = f"{name} {SILENT} for {silent_ms // 60_000} minutes"
        with peer.home.transaction():
            if queue.cut_off(peer, task, why):
                peer.home.tasks.end(peer.home.tasks.sessions(task)[-1].n, why, peer.clock.wall_ms())
                tell_worker(peer, task, "cancelled", why)  # it may only have slept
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
        row, grant = rows.get(peer.bare(task.worker or "")), task.grant
        beat = f"{row.epoch}:{row.seq}" if row else ""
        silent_ms, last = known.get(grant, (-passed, ""))
        is_named = grant in _work(row).holds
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
    now = peer.clock.wall_ms()
    theirs = [one for one in home.tasks.sessions(task) if one.engine == author]
    if not theirs:
        return f"{task.id[:8]} was never given to {author}"
    cost = _bill(peer, theirs, body)
    share = (0, 0) if body.step == "note" else spending.release(peer, task, author, body.attempt)
    if (task.state, task.worker, task.attempt) != ("running", author, body.attempt):
        if body.text:
            home.tasks.tell(task, author, body.text, now)
        return None
    if body.step == "note":
        home.tasks.tell(task, author, body.text, now)
        return None
    why = "" if body.step == "done" else one_line(body.text, 300) or body.step
    home.tasks.end(theirs[-1].n, why, now)
    made, is_done, files = _made(item), body.step == "done", item.head.attachments
    home.tasks.hand_in(task.id, task.attempt, body.text if is_done else None, made)
    if files and not is_done:
        home.tasks.tell(task, "", f"{author} began this; go on from what it left.", now)
    if is_done and task.method not in PLAIN and (files or task.options.repo or task.options.check):
        home.tasks.move(task, "let go", now, worker=None, not_before=0, why="")  # it is judged here
    elif is_done:
        queue.finish(peer, task, body.text, made)
    elif body.step == "declined":  # somebody else goes first
        queue.cut_off(peer, task, f"{peer.bare(author)} declined: {why}")
    else:
        is_spent = any(0 < may <= did for may, did in zip(share, cost, strict=True))
        _fail(peer, task, body.step, why, is_spent=is_spent)
    return None


def _fail(peer: Context, task: Task, step: str, why: str, *, is_spent: bool) -> None:
    """An attempt of another peer failed; that costs no try where its share was too small."""
    budget = spending.used_up(peer, task)
    over = step != "failed" or (budget is not None and not budget.refills)
    if is_spent and not over:
        queue.cut_off(peer, task, "it used up its share of the charter's budget")
    else:
        queue.fail(peer, task, why, for_good=over)


def _bill(peer: Context, theirs: Sequence[Session], said: Step) -> tuple[int, int]:
    """Count what a peer has spent on a task since it last said so, also where that was in vain."""
    tokens = max(said.tokens - sum(one.tokens for one in theirs), 0)
    micros = max(said.micros - sum(one.micros for one in theirs), 0)
    last = next((one for one in theirs if one.attempt == said.attempt), theirs[-1])
    peer.home.tasks.heard(last.n, None, last.tokens + tokens, last.micros + micros)
    return tokens, micros


def _made(item: Item) -> str:
    """What a result says of itself, and the signed message that says it."""
    from peer.tasks.parcels import PROOF, hashes, names

    assert isinstance(item.body, Step)
    made: dict[str, object] = {
        name: one_line(str(item.body.made[name]), 300) for name in PROOF if name in item.body.made
    }
    made |= {"by": item.head.author, "message": item.id}
    if files := names(item.head.attachments):
        made |= {"files": files, "sha256": hashes(item.head.attachments)}
    return canonical.encode(made).decode()


def tell_worker(peer: Context, task: Task, step: str, text: str) -> None:
    """Tell whoever does a task of mine that it is over, or a note; inside a transaction."""
    if not task.worker or task.worker == peer.address or task.options.keeper:
        return
    said = Step(task=task.id, attempt=task.attempt, step=step, text=guests.short(text))
    guests.send_step(peer, task.worker, said, task.priority)
