"""How tasks are done: the plain methods, the owner's programs, a shell, and agents.

Plain methods need no folder and no process, and are done within the worker.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext, suppress
from shlex import split

from peer.core.clock import pause
from peer.core.context import Context
from peer.core.rows import one_line
from peer.core.settings import load
from peer.sandbox.probe import update_sandbox_concern
from peer.storage.tasks import Task
from peer.tasks.confinement import describe_missing_sandbox
from peer.tasks.queue import FILES, is_for_agents
from peer.worker.attempt import Attempt, attempt, listen
from peer.worker.check import judged
from peer.worker.choice import reject_task
from peer.worker.outcome import Outcome
from peer.worker.process import Process
from protocol import canonical
from protocol.errors import UsageError
from protocol.tasks import SHELL, THINK, seconds_of

_STEP_MS = 500
_LEFT, _LEFT_MS = "what an earlier task began still runs, and cannot be ended", 60_000
result_chars_max = 60_000
_REPORT_HOURS = 24


def doing(slot: int) -> Callable[[Context, Task], Outcome]:
    """What does the tasks of a worker in this slot."""

    def do(peer: Context, task: Task) -> Outcome:
        plain = _PLAIN.get(task.method)
        if plain is not None:
            return plain(peer, task)
        _read_settings(peer)
        with attempt(peer, slot, task) as one:
            if one.held is None:
                return Outcome(fault=_LEFT, rest_ms=peer.clock.wall_ms() + _LEFT_MS)
            uses_sandbox = is_for_agents(peer, task.method) or _is_command_confined(task)
            if uses_sandbox and one.sandbox_mode != "unavailable":
                update_sandbox_concern(peer, is_restricting=one.sandbox_mode == "no-shell")
            if need := _find_unmet_need(one):
                return reject_task(peer, task, describe_missing_sandbox(peer, need))
            return judged(one, _agent if is_for_agents(peer, task.method) else _program)

    return do


def _find_unmet_need(attempt: Attempt) -> str | None:
    """Return the part of a task that must not run because this machine has no sandbox."""
    task = attempt.task
    if task.options.check or task.options.submitter_checks:
        need = "a task with a check"
    elif not is_for_agents(attempt.peer, task.method) and _is_command_confined(task):
        need = "a shell task" if task.method == SHELL else f"an agent's call of {task.method}"
    else:
        return None
    return need if attempt.sandbox_mode == "no-shell" else None


def _is_command_confined(task: Task) -> bool:
    """Return whether a command belongs in the sandbox. The owner's methods normally do not."""
    return task.method == SHELL or task.options.by_agent


def _read_settings(peer: Context) -> None:
    """A worker lives long enough for its owner to change them."""
    if peer.folder is not None:
        with suppress(UsageError):
            peer.settings = load(peer.folder, os.environ)


def _noop(peer: Context, task: Task) -> Outcome:
    return Outcome(result=task.text)


def _echo(peer: Context, task: Task) -> Outcome:
    return Outcome(result=task.text.strip().removeprefix("echo "))


def _sleep(peer: Context, task: Task) -> Outcome:
    """Whoever stops the task need not wait for it."""
    end = peer.clock.monotonic_ms() + 1_000 * (seconds_of(task.text) or 0)
    while (left := end - peer.clock.monotonic_ms()) > 0:
        pause(min(left, _STEP_MS))
        if peer.home.tasks.of(task.n).state != "running":
            break
    return Outcome(result="slept")


def _aggregate(peer: Context, task: Task) -> Outcome:
    """One text of all that it waited for; what is missing is named."""
    parts = [f"{task.text}\n"] if task.text else []
    for one in peer.home.tasks.before(task):
        said = one.result if one.state == "done" else f"missing, it {one.state}: {one.why}"
        parts.append(f"## {one_line(one.text, 80)}\n\n{said}\n")
    return Outcome(result="\n".join(parts)[:result_chars_max])


def _report(peer: Context, task: Task) -> Outcome:
    """What happened in the hours that its text names; told to an address, where one is set."""
    from peer.api.report import report
    from peer.worker.post import FaultError, called

    _read_settings(peer)
    hours = re.search(r"(\d{1,4}) hours", task.text)
    text = "\n".join(report(peer, int(hours[1]) if hours else _REPORT_HOURS).lines())
    try:
        if peer.settings.report.url:
            called(peer.settings.report.url, {"text": text}, {})
    except FaultError as error:
        return Outcome(fault=f"report.url did not take the report: {error}")
    return Outcome(result=text)


_PLAIN = {
    "noop": _noop, "echo": _echo, "sleep": _sleep, "aggregate": _aggregate, "report": _report,
}  # fmt: skip


def _program(attempt: Attempt) -> Outcome:
    """Run a shell task or one of the owner's programs. Its output is the result."""
    task = attempt.task
    command = ["sh", "-c", task.text] if task.method == SHELL else _own(attempt)
    try:
        with (
            attempt.open_sandbox(command)
            if _is_command_confined(task)
            else nullcontext() as sandbox
        ):
            return _collect_output(
                attempt, attempt.start_command(command, attempt.workdir, sandbox)
            )
    except OSError as error:
        program = error.filename or command[0]
        return Outcome(fault=f"{program} cannot be run ({error.strerror})", for_good=True)


def _collect_output(one: Attempt, process: Process) -> Outcome:
    task, lines = one.task, deque[str](maxlen=result_chars_max)

    def hear(line: str) -> None:
        lines.append(line)
        one.say(line)

    files = [os.path.join(one.inputs_directory, FILES, name) for name in task.options.files]
    asked = {"id": task.id, "attempt": task.attempt, "text": task.text, "files": files}
    process.write(canonical.encode(asked).decode() if task.method != SHELL else "", last=True)
    over = listen(process, hear, one.over)
    if over is not None:
        return over
    code, said = process.end(), "\n".join(lines).strip()[-result_chars_max:]
    if code:
        why = one_line(lines[-1], 200) if lines else "it printed nothing"
        is_confined = _is_command_confined(task) and one.sandbox_mode == "on"
        place = " in the sandbox" if is_confined else ""
        return Outcome(fault=f"it ended with {code}{place}: {why}")
    # The words of an owner's program may hold a secret: others know it by its method.
    ran = {"command": task.text if task.method == SHELL else task.method, "status": code}
    made = ran if task.options.keeper else {}
    if _is_command_confined(task):
        made["sandbox"] = one.weakest_sandbox_mode()
    return Outcome(result=said, made=canonical.encode(made).decode())


def _own(one: Attempt) -> list[str]:
    return [os.path.expanduser(word) for word in split(one.peer.settings.methods[one.task.method])]


def _agent(one: Attempt) -> Outcome:
    from peer.worker.agent import do

    return think(one.peer, one.task, lambda: do(one)) if one.task.method == THINK else do(one)


def think(peer: Context, task: Task, ask: Callable[[], Outcome]) -> Outcome:
    """One cycle of the brain, whose engine is `ask`; one that was killed adds no second task."""
    from peer.tasks import brain

    if added := peer.home.tasks.added_by(task):
        return Outcome(result=brain.begun(added[0]))
    said = ask()
    return said if said.fault else Outcome(result=brain.act(peer, task, said.result))
