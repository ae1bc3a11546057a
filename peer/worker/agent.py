"""An agent does a task: it is given a brief, heard, told what people say meanwhile, and ended.

Rules: what it hands in with its tool `finish` is the result, else what it says last. It speaks as
the peer whose task it does; a person's mailbox lends its name to nobody, so there it speaks as the
peer that its program is connected as. Sessions go on where they were: after a restart or a note,
and when a result is returned. Its lifecycle follows from the events that it prints.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from uuid import UUID

from peer.core.context import Context
from peer.core.rows import one_line
from peer.core.version import PEER_COMMAND
from peer.sandbox.environment import select_variables
from peer.sandbox.policy import Sandbox
from peer.storage.tasks import Task
from peer.tasks import brain, spending
from peer.tasks.agents import end_rest
from peer.tasks.rights import reach
from peer.tasks.starting import start_worker
from peer.worker.attempt import Attempt, listen, speaker
from peer.worker.billing import describe_api_keys, list_withheld_keys
from peer.worker.brief import build_prompt, format_note, join_sections
from peer.worker.choice import API, Choice, choose
from peer.worker.engines.engine import Heard, Turn
from peer.worker.outcome import Outcome
from peer.worker.resting import rest, rest_ms
from protocol import HOUR_MS
from protocol.errors import UsageError
from protocol.tasks import THINK, Lifecycle

_COMPACTED = "Your context was shortened. This is your task again; go on where you were."
_STUCK = "Nothing was heard of you for long. Go on, or say what keeps you from it."
silent_ms_max = 30 * 60_000  # without a tool at work: after half of it it is stuck, then ended


def do(one: Attempt) -> Outcome:
    """An attempt by an agent."""
    if (spent := _spent(one.peer, one.task)) is not None:
        return spent
    choice = choose(one.peer, one.task, one.sandbox_mode)
    if isinstance(choice, Outcome):
        return choice
    try:
        with one.open_sandbox(choice.engine.arguments) as sandbox:
            return _Conversation(one, choice, sandbox).run()
    except OSError as error:
        return Outcome(fault=f"the agent's files cannot be prepared ({error})")


def _spent(peer: Context, task: Task) -> Outcome | None:
    """Why no agent may begin or go on; of a budget that never refills a person has to hear."""
    budget = spending.used_up(peer, task)
    if budget is None:
        return None
    if not budget.refills:
        return Outcome(fault=budget.why, for_good=True)
    return Outcome(fault=budget.why, rest_ms=peer.clock.wall_ms() + HOUR_MS)


class _Conversation:
    """One session of an engine, over as many turns as it takes."""

    def __init__(self, one: Attempt, choice: Choice, sandbox: Sandbox | None) -> None:
        self._sandbox = sandbox
        self._subtask_count = 0
        self._one, self._choice, self._peer = one, choice, one.peer
        self._tokens = self._micros = self._calls = 0
        self._heard_ms = one.peer.clock.monotonic_ms()
        before, known = choice.before, one.peer.home.tasks.sessions(one.task)
        self._session = (before and before.handle) or str(UUID(bytes=one.peer.entropy.draw(16)))
        if choice.name == API:  # its log is found again, also where nobody heard of its beginning
            self._session = f"{API}-{sum(bool(past.ended and past.why) for past in known)}"
        self._state: Lifecycle = "idle"
        self._resumed = before is not None
        self._past = [past for past in known if past.handle == self._session]  # already on the bill
        with self._peer.home.transaction():
            now = self._peer.clock.wall_ms()
            self._row = self._peer.home.tasks.begin(
                one.task, choice.name, choice.model, before and before.handle, now
            )
            self._become("warm")

    def run(self) -> Outcome:
        """Turns until there is a result that nobody has more to say about."""
        prompt = build_prompt(self._one, self._choice.before)
        self._one.say(f"--- {self._choice.name} {self._choice.model}".rstrip())
        if notice := describe_api_keys(self._peer, self._choice.name, self._choice.engine):
            self._one.say(f"--- {notice}")
        while True:
            outcome = self._turn(prompt)
            notes = [] if outcome.fault else self._notes()
            if not notes:
                break
            prompt, self._resumed = join_sections(notes), True
        with self._peer.home.transaction():
            ended = self._now() if outcome.rest_ms is None else None  # else it can go on later
            self._peer.home.tasks.end(self._row, outcome.fault, ended)
            self._become("paused" if ended is None else "dead" if outcome.fault else "idle")
        return outcome

    def _become(self, state: Lifecycle) -> None:
        if state != self._state:
            self._state = state
            with self._peer.home.db.part():
                self._peer.home.tasks.became(self._row, state)
            if state in ("stuck", "compacted"):
                self._one.say(f"--- {state}")

    def _silent_ms(self) -> int:
        return 0 if self._calls else self._peer.clock.monotonic_ms() - self._heard_ms

    def _turn(self, prompt: str) -> Outcome:
        one, engine = self._one, self._choice.engine
        turn = self._as_turn(prompt)
        try:
            process = one.start(engine.launch(turn))
        except UsageError as error:
            return Outcome(fault=str(error), for_good=True)
        except OSError as error:
            why = f"{error.filename or engine.program} cannot be run ({error.strerror})"
            return Outcome(fault=why, for_good=True)
        self._last = Heard()
        said = ""

        def hear(line: str) -> None:
            nonlocal said
            heard = engine.hear(line)
            said = heard.answer or said
            self._note(heard)
            if heard.compacted and engine.steers:
                process.write(engine.said(f"{_COMPACTED}\n\n{build_prompt(one, None)}"))
            if heard.ended and (heard.fault or not engine.steers or not self._tell(process.write)):
                self._last = heard
                process.write("", last=True)

        def over() -> Outcome | None:
            if engine.steers and not self._last.ended:
                self._tell(process.write)
            if self._state != "stuck" and 2 * self._silent_ms() > silent_ms_max:
                self._become("stuck")
                if engine.steers:
                    process.write(engine.said(_STUCK))
            self._start_subtasks()
            return one.over() or self._too_much()

        process.write(engine.said(prompt), last=not engine.steers)
        ended = listen(process, hear, over)
        code = process.end()
        if ended is not None:
            return ended
        last = self._last if self._last.ended else engine.last(code)
        return self._outcome(last.answer or said, last.fault)

    def _start_subtasks(self) -> None:
        """Start a worker when the agent has added a task.

        The agent's MCP server cannot do this, because a worker would inherit its environment.
        """
        count = len(self._peer.home.tasks.added_by(self._one.task))
        if count > self._subtask_count:
            self._subtask_count = count
            start_worker(self._peer)

    def _as_turn(self, prompt: str) -> Turn:
        peer = self._peer
        attempt = self._one
        task = attempt.task
        is_planning = task.method == THINK
        task_reach = "answer" if is_planning else reach(peer, task)
        address = speaker(peer, self._choice.name) if task_reach == "own" else ""
        environment, login = self._select_variables()
        return Turn(
            prompt=prompt,
            folder=attempt.workdir,
            session=self._session,
            resumed=self._resumed,
            model=self._choice.model,
            tools=peer.settings.work.tools.split(),
            server=[*PEER_COMMAND, "mcp"],
            server_environment=attempt.who(address),
            environment=environment,
            login=login,
            reach=task_reach,
            inputs=attempt.inputs_directory,
            is_trusted=attempt.is_trusted,
            sandbox_mode=attempt.sandbox_mode,
            sandbox=self._sandbox,
            schema=brain.schema_in(attempt.folder) if is_planning else "",
            micros=spending.micros_left(peer, task),
        )

    def _select_variables(self) -> tuple[dict[str, str], dict[str, str]]:
        """Return the variables for the agent's commands, and those for its login."""
        engine = self._choice.engine
        if self._sandbox is None:
            environment = self._one.unconfined_environment()
        else:
            environment = dict(self._sandbox.environment)
        login = engine.login_environment()
        login |= select_variables(os.environ, self._peer.settings.work.secrets.split())
        for name in list_withheld_keys(self._peer, engine):
            environment.pop(name, None)
            login.pop(name, None)
        return environment, login

    def _notes(self) -> list[str]:
        """What was said to the task and its agent does not have yet; it has it now."""
        tasks = self._peer.home.tasks
        notes = tasks.notes(self._one.task, untold=True)
        if notes:
            with self._peer.home.transaction():
                tasks.told(notes)
        return [format_note(self._peer, self._one.task, note) for note in notes]

    def _tell(self, write: Callable[[str], bool]) -> bool:
        notes = self._notes()
        for text in notes:
            self._one.say(f"< {text}")
        return bool(notes) and write(self._choice.engine.said(join_sections(notes)))

    def _note(self, heard: Heard) -> None:
        """Keep what a line says: for whoever watches, and for the bill."""
        self._heard_ms = self._peer.clock.monotonic_ms()
        self._calls = max(self._calls + heard.calls, 0)
        if heard.compacted or heard.ended or heard.text or heard.calls:
            self._become("compacted" if heard.compacted else "idle" if heard.ended else "busy")
        if heard.text:
            self._one.say(heard.text)
        if heard.session or heard.tokens or heard.micros:
            self._session = heard.session or self._session
            if heard.tokens:
                self._tokens = max(heard.tokens - sum(one.tokens for one in self._past), 0)
            if heard.micros:
                self._micros = max(heard.micros - sum(one.micros for one in self._past), 0)
            with self._peer.home.transaction(durable=False):
                self._peer.home.tasks.heard(self._row, self._session, self._tokens, self._micros)

    def _too_much(self) -> Outcome | None:
        """Why it cannot go on: it used up its budget, or has said nothing for long."""
        # What the last turn cost is known with its answer, which counts.
        why = None if self._last.ended else _spent(self._peer, self._one.task)
        if self._silent_ms() > silent_ms_max:
            why = Outcome(fault=f"it said nothing for {silent_ms_max // 60_000} minutes")
        return None if why is None else self._done(self._last.answer) or why

    def _done(self, answer: str) -> Outcome | None:
        """What it has handed in, else its answer, where there is one."""
        task = self._peer.home.tasks.of(self._one.task.n)
        if task.result is not None:
            return Outcome(result=task.result, made=task.made)
        # JSON can hold a lone surrogate, which cannot be stored.
        return Outcome(result=answer.encode(errors="replace").decode()) if answer else None

    def _outcome(self, answer: str, fault: str) -> Outcome:
        if (done := self._done("" if fault else answer)) is not None:
            end_rest(self._peer, self._choice.name)
            return done
        if (spent := _spent(self._peer, self._one.task)) is not None:
            return spent  # and the engine has noticed, too
        fault = one_line(fault or "it ended without a result", 300)
        until = rest_ms(fault, self._now())
        if until is not None:
            rest(self._peer, self._choice.name, fault, until, self._choice.engine.login)
            return Outcome(fault=fault, rest_ms=self._now())  # another one may begin at once
        return Outcome(fault=fault)

    def _now(self) -> int:
        return self._peer.clock.wall_ms()
