"""The CPU time of an idle tick and both lists in a team of five, with little work and with much."""

from __future__ import annotations

import json
import os
import resource
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from unittest.mock import patch

from benchmarks.agents import Machine
from benchmarks.measure import Target, compare
from peer import Peer, Turn
from peer.agents.connections.clients import open_transport
from peer.agents.requests.board import load_board
from peer.agents.requests.listings import MAX_LISTINGS_PER_TICK
from peer.agents.runner import lifecycle
from peer.agents.turn import run_turn_in_process
from peer.agents.turns.store import TurnResult
from peer.bus.mail.send import send_items
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.wire.task_records import TaskCode
from peer.home.local_peer import LocalPeer
from peer.home.storage.usage import RunUsage, UsageStore
from peer.service.tick.phases import run_tick
from soma_protocol import DAY_MS, canonical
from soma_protocol.messages import Question

ROUNDS = 15
AGENTS = tuple(f"agent{number}" for number in range(5))
# Finished and waiting. The last two differ only in their finished work.
SIZES = {"10 and 2": (10, 2), "10 and 200": (10, 200), "10,000 and 200": (10_000, 200)}
FEW, _, MANY = SIZES
BOUND = 1.5
DAYS = 30  # The finished work is spread over these.
BOOKINGS = [
    (project, goal, model)
    for project, goal in (("acme", "launch"), ("birch", "support"), ("cedar", "growth"))
    for model in ("large", "small")
]
CONNECTION = '[connections.shop]\nurl = "http://127.0.0.1:9"\n'
TARGETS = (
    f"with {MANY} finished and waiting requests, and as many finished tasks on each of two"
    f" machines, an idle tick and both lists take at most {BOUND} times the CPU time with {FEW}",
)


def _wait(turn: Turn) -> str | None:
    """Leave a request waiting for an approval, a reminder, a person or another agent."""
    kind, _, number = turn.messages[0].text.partition(" ")
    if kind == "approval":
        turn.call("shop", "POST", "/refunds", data=f"order={number}")
    elif kind == "reminder":
        turn.add_routine(f"Chase order {number}.", at="3d")
    elif kind == "person":
        turn.ask("kay", f"Which price has order {number}?")
    else:
        turn.ask(AGENTS[AGENTS.index(turn.agent) - 1], f"approval {number}")
    return None


def _list_waiting_texts(count: int) -> Iterator[str]:
    """Yield the messages for a number of waiting requests, of which `child` makes two."""
    kinds = ("approval", "reminder", "child", "person")
    number = 0
    while count > 0:
        kind = kinds[number % len(kinds)]
        yield f"{kind} {number}"
        count, number = count - 1 - (kind == "child"), number + 1


def _ask(host: LocalPeer, name: str, texts: list[str]) -> None:
    if texts:
        send_items(host, [name], [Question(text=text) for text in texts])


def _add_runs(peer: LocalPeer, sql: str) -> None:
    """Give a run to each turn or task that a query selects, up to the present hour."""
    store, now_ms, rows = peer.home[UsageStore], peer.clock.wall_ms(), peer.home.db.read(sql)
    with peer.home.transaction():
        for number, (turn_id, task_row_id, request_id) in enumerate(rows):
            at_ms = now_ms - DAYS * DAY_MS * (len(rows) - number) // len(rows)
            project, goal, model = BOOKINGS[number % len(BOOKINGS)]
            work = {"turn_id": turn_id, "task_row_id": task_row_id, "request_id": request_id}
            agent = peer.name if turn_id else ""
            run_id = store.add_run(
                "builtin", model, at_ms, agent=agent, project=project, goal=goal, **work
            )
            store.update_run(run_id, None, RunUsage(3000 + number, 1000 + number))
            store.end_run(run_id, "", at_ms)


def _finish_requests(host: LocalPeer, agent: LocalPeer, count: int) -> None:
    """Let an agent answer questions, and date each day's batch back by a further day."""
    daily = count // DAYS + 1
    for start in range(0, count, daily):
        numbers = range(start, min(start + daily, count))
        _ask(host, agent.name, [f"What is the state of order {number}?" for number in numbers])
        run_tick(agent)
        while turn := lifecycle.begin_turn(agent):
            lifecycle.end_turn(agent, turn.id, TurnResult(text=f"Order {turn.id} has shipped."))
        run_tick(agent)
        run_tick(host)
        with agent.home.transaction():
            agent.home.db.write(
                "UPDATE turn SET started_at = started_at - ?1, ended_at = ended_at - ?1", DAY_MS
            )
    _add_runs(agent, "SELECT id, 0, request_id FROM turn")
    with host.home.transaction():
        unread = host.home.messages.list_inbox(include_read=False, limit=count)
        host.home.messages.mark_read([each.row_id for each in unread], host.clock.wall_ms())


def _finish_tasks(machine: LocalPeer, other: LocalPeer, count: int) -> None:
    """Add reports, merged changes and cancelled tasks, of which another machine coordinated half.

    One more task stays scheduled.
    """
    store, now_ms = machine.home[TaskStore], machine.clock.wall_ms()
    merged = TaskCode(queue="0" * 32, landed=("0" * 40,), merged=True)
    with machine.home.transaction():
        for number in range(count + 1):
            then_ms = now_ms - (DAYS - 1) * DAY_MS * (count - number) // count
            task_id = canonical.encode_base32(machine.entropy.random_bytes(16))
            task = store.insert_task(task_id, f"Fix {number}.", "agent", TaskOptions(), then_ms)
            if number == count:
                store.update(task.row_id, state="scheduled", not_before_ms=then_ms + 9 * DAY_MS)
            else:
                store.update(task.row_id, state="done" if number % 10 else "cancelled")
                store.update(task.row_id, coordinator=other.address if number % 4 < 2 else "")
            if number % 2:
                store.set_code(task, merged)
    _add_runs(machine, "SELECT 0, row_id, '' FROM task WHERE state <> 'scheduled'")


def _add_server(machine: Machine, host: LocalPeer, finished: int) -> None:
    """Join a second machine of the user, and let both list their tasks to each other."""
    invite = [*machine.command, "member", "invite", "server", "--mine", "--json"]
    output = subprocess.check_output(invite, env=machine.environment, stderr=subprocess.DEVNULL)
    code = json.loads(output)["code"]
    home = str(machine.top / "server")
    machine.run(
        "join", str(machine.top / "net"), "--code", code, "--every", "never", "--home", home
    )
    for arguments in (("tick",), ("tick", "--home", home)) * 2:
        machine.run(*arguments)
    with Peer.open(name="server", home=home) as server:
        _finish_tasks(host, server.local, finished)
        _finish_tasks(server.local, host, finished)
        for peer in (host, server.local) * (finished // MAX_LISTINGS_PER_TICK + 4):
            run_tick(peer)
    assert len(load_board(host, kind="task", include_finished=True).requests) == 2 * finished + 2


def _build_team(top: Path, finished: int, waiting: int) -> Machine:
    top.mkdir()
    machine = Machine(top, 0, "")
    for name in AGENTS:
        (top / name).mkdir()
        (top / name / "agent.toml").write_text(CONNECTION)
        options = ("--run", "true", "--max-turns", "1000", "--yes")
        machine.run("agent", "add", name, str(top / name), *options)
    machine.run("tick")
    with ExitStack() as stack:
        stack.enter_context(patch("peer.agents.runner.launcher.start_turn"))
        stack.enter_context(patch.dict(os.environ, machine.environment, clear=True))
        peers = [stack.enter_context(Peer.open(name=name)) for name in ("kay", *AGENTS)]
        host, *agents = (peer.local for peer in peers)
        texts = list(_list_waiting_texts(waiting))
        for number, agent in enumerate(agents):
            _finish_requests(host, agent, finished // len(agents))
            _ask(host, agent.name, texts[number :: len(agents)])
        for agent in agents * 3:
            run_tick(agent)
            opener = partial(open_transport, agent, host)
            while run_turn_in_process(agent, _wait, Peer.from_local, opener):
                pass
            run_tick(agent)
        states = [request.state for request in load_board(host, include_finished=True).requests]
        assert (states.count("done"), states.count("waiting")) == (finished, waiting)
        _add_server(machine, host, finished)
    for _ in range(3):
        machine.run("tick")
    return machine


def _measure_cpu(machine: Machine, *command: str) -> float:
    """Return the CPU seconds of a command, as a whole process with its output."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    machine.run(*command)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def run(rounds: int) -> None:
    """Print the CPU times of the commands."""
    with tempfile.TemporaryDirectory(prefix="requests-") as top:
        machines = {
            label: _build_team(Path(top, str(sum(size))), *size) for label, size in SIZES.items()
        }
        for command in (("tick", "--all"), ("request", "list"), ("task", "list")):
            trials = {
                label: partial(_measure_cpu, machine, *command)
                for label, machine in machines.items()
            }
            compare(f"peer {' '.join(command)}", FEW, trials, [Target(MANY, at_most=BOUND)], rounds)
