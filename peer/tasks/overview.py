"""Tasks as people and programs see them: one, what was lately done, what waits for a person."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from peer.core.context import Context
from peer.core.lock import is_held
from peer.core.rows import Row, moment, one_line
from peer.storage import statistics
from peer.storage.tasks import Session, Task
from peer.tasks.queue import PACKED, folder_of
from peer.tasks.starting import slot_lock
from protocol import DAY_MS, canonical
from protocol.records import field_names
from protocol.tasks import OVER, Lifecycle

named_max = 5  # tasks that are named one by one where a person has to do something


def row(peer: Context, task: Task) -> Row:
    """The members of `peer.api.states.Task`, but for `more`."""
    sessions = peer.home.tasks.sessions(task)
    waits = task.state == "waiting"
    before = peer.home.tasks.before(task) if task.waits and waits else []
    timed = task.state == "scheduled" or (waits and task.not_before)
    return {
        "id": task.id, "text": task.text, "method": task.method, "state": task.state,
        "why": task.why, "result": task.result,
        "agent": f"{sessions[-1].engine} {sessions[-1].model}".rstrip() if sessions else None,
        "who": _who(peer, task, sessions), "keeper": task.options.keeper or None,
        "heard": _heard(peer, task), "lifecycle": _lifecycle(peer, task, sessions),
        "priority": task.priority, "labels": task.options.labels,
        "added": moment(task.added_at), "since": moment(task.since),
        "begins": moment(task.not_before) if timed else None,
        "waits_for": tuple(one.id for one in before if one.state not in OVER),
        "held": bool(task.held), "tokens": sum(one.tokens for one in sessions),
        "cost": sum(one.micros for one in sessions) / 1_000_000,
    }  # fmt: skip


def _lifecycle(peer: Context, task: Task, sessions: list[Session]) -> Lifecycle | None:
    """Of the agent that is at a task here, or was last; dead once the kernel freed the lock."""
    if not sessions or task.is_over or "@" in sessions[-1].engine:  # a peer, or a person
        return None
    last = sessions[-1]
    if last.ended or last.why:
        return last.state
    is_at_it = task.slot is not None and last.attempt == task.attempt
    return last.state if is_at_it and is_held(peer.folder, slot_lock(task.slot or 0)) else "dead"


def _who(peer: Context, task: Task, sessions: list[Session]) -> str:
    """Who does a task, or is to, or did it last, in a word or two."""
    options, who = task.options, task.worker
    if task.state == "open" and who not in (None, "", peer.address):
        return "nobody"  # who keeps it lets me see it
    if who == "" and not task.is_over:
        return options.on or f"squad {options.squad}"
    if not who:
        who = f"{sessions[-1].engine} {sessions[-1].model}".rstrip() if sessions else task.method
    return "you" if who == peer.address else peer.bare(who)


def _heard(peer: Context, task: Task) -> str | None:
    """When another peer last said that it is at a task of mine."""
    if task.state != "running" or task.worker in (None, "", peer.address):
        return None
    row = peer.home.neighbours.all().get(peer.bare(task.worker or ""))
    return moment(row.seen_wall) if row and task.grant in row.work else None


def details(peer: Context, task: Task) -> Row:
    """What else is known of a task; what is as usual is left out of how it is to be done."""
    said, made = canonical.decode(task.said.encode()), canonical.decode(task.made.encode())
    assert isinstance(said, dict)
    if task.state == "done" and made.get("changed") and not task.options.keeper:
        from peer.tasks.user_repository import list_branches_containing  # Few tasks need git.

        if branches := list_branches_containing(task.options.repo, made["commit"]):
            made["merged"] = branches
    return {name: said[name] for name in field_names(type(task.options)) if name in said} | {
        "after": [one.id for one in peer.home.tasks.before(task)],
        "tries": task.tries,
        "key": task.key,
        "attempts": [_session(one) for one in peer.home.tasks.sessions(task)],
        "notes": [
            {"at": moment(one.at), "from": one.sender, "text": one.text, "told": bool(one.told)}
            for one in peer.home.tasks.notes(task)
        ],
        "made": {name: value for name, value in made.items() if name != PACKED},
        "folder": folder_of(peer, task.id),
    }


def _session(one: Session) -> Row:
    return {
        "attempt": one.attempt, "engine": one.engine, "model": one.model, "session": one.handle,
        "began": moment(one.began), "ended": moment(one.ended) if one.ended else None,
        "tokens": one.tokens, "cost": one.micros / 1_000_000, "why": one.why,
    }  # fmt: skip


def lately(peer: Context) -> Row:
    """What was done and failed in the last day, and what that took; who is at how many now."""
    since = peer.clock.wall_ms() - DAY_MS
    ended, (tokens, micros) = peer.home.tasks.ended_since(since), peer.home.tasks.spent(since)
    others = Counter(peer.bare(one.worker or "") for one in peer.home.tasks.with_others())
    return {
        "done": ended.get("done", 0), "failed": ended.get("failed", 0), "tokens": tokens,
        "cost": micros / 1_000_000, "with": dict(others),
    }  # fmt: skip


def needs(peer: Context) -> list[Row]:
    """What a person has to decide: results to be looked at, and tasks that failed.

    What failed only because of another one is not told: it begins again with that.
    """
    found, since = list[Row](), 0
    for one in peer.home.tasks.some(("review", "failed")):
        short, what = one.id[:8], one_line(one.text or one.method, 60)
        if one.state == "review":
            text = f"the result of {short} waits for you: {what}"
            if one.why:  # after all tries
                text = f"no result of {short} was accepted: {what}: {one_line(one.why, 100)}"
            mend = (
                f"`peer task show {short}`, then `peer task accept {short}`, or `peer task return"
                f" {short} WHY`"
            )
        elif one.waits or one.options.keeper:  # who decides what comes next
            continue
        else:
            text = f"{short} failed: {what}: {one_line(one.why, 100)}"
            mend = f"`peer task retry {short}` begins again, `peer task stop {short}` puts it away"
        since = one.since
        found.append(_need(peer, short, text, mend, since))
    if (more := len(found) - named_max) > 1:
        text = f"{more} more tasks wait for you, or failed"
        found[named_max:] = [_need(peer, "more", text, "`peer tasks` lists them", since)]
    return [*found, *_fell_silent(peer)]


def _fell_silent(peer: Context) -> Iterator[Row]:
    """Who fell silent at a task since yesterday, and who has it now."""
    since, doing = peer.clock.wall_ms() - DAY_MS, {"done": "did it", "running": "is at it"}
    for number, who, at in statistics.left_tasks(peer.home.db, since):
        task = peer.home.tasks.of(number)
        now = f"{_who(peer, task, peer.home.tasks.sessions(task))} {doing.get(task.state, '')}"
        if task.state not in doing:
            now = "nobody has it yet" if task.state in ("open", "waiting") else f"it {task.state}"
        text = (
            f"{peer.bare(who)} fell silent at {task.id[:8]}, and {now}: {one_line(task.text, 60)}"
        )
        mend = f"`peer task show {task.id[:8]}` has the whole story"
        yield _need(peer, f"{task.id[:8]}:{at}", text, mend, at, "warn")


def _need(peer: Context, key: str, text: str, mend: str, since: int, level: str = "human") -> Row:
    return {
        "key": f"task:{key}", "level": level, "text": text, "mend": mend,
        "since": moment(since), "from": peer.name,
    }  # fmt: skip
