"""The coordinator's CPU time per task with twenty pool workers, compared with two.

A laptop submits 200 tasks, a server coordinates them, and each worker is a `peer run --token-file`.
They share three NATS servers. The two workers are left alone. Of the twenty, one is killed and five
are terminated during a task, and each is replaced. The server that leads the stream is killed too.

The agent is a script that sleeps for a second. By default there is no repository and no sandbox,
whose constant cost would hide any growth. CPU time includes child processes, and counts from the
submission until the laptop has all results. `python -m benchmarks.pool --help` lists variants.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psutil

from benchmarks import night
from benchmarks.measure import print_verdict
from peer import Peer
from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.version import PEER_COMMAND
from soma_protocol.names import get_worker_pool
from tests.support.servers.local_nats import LocalNatsServers

ROUNDS = 1
TARGETS = (
    "each of 200 tasks has exactly one result, while workers come and go and a NATS server dies",
    "the coordinator's CPU time per task with 20 workers is at most 1.5 times that with 2",
)
MAX_RATIO = 1.5
STREAM = "team"
AGENT = """name=$(printf '%s' "$1" | grep -o 'step[0-9][0-9]*' | head -n 1)
sleep 1
if [ -e notes.txt ]; then echo fine >>"$name.txt"; fi
echo "$name" $(od -An -N8 -tx8 /dev/urandom)
"""
_TIMEOUT_S = 900


class Scenario(NamedTuple):
    """The parameters of a run. With `repository`, tasks commit a file each, in the sandbox."""

    workers: int = 20
    tasks: int = 200
    faults: bool = True
    repository: bool = False


BASELINE = Scenario(workers=2, faults=False)


class Measurement(NamedTuple):
    """The figures of a run.

    Attributes:
        seconds: The time from the submission to the last result.
        cpu_s: The CPU seconds per task of the `coordinator`, the `submitter` and all `workers`.
            `coordinator's daemon` leaves out the processes that unpack and forward results.
        outcomes: The number of attempts with each outcome.
        contributors: The number of workers that delivered a result.
        violations: A line for each wrong result, unclean exit and leftover file.
    """

    seconds: float
    cpu_s: dict[str, float]
    outcomes: dict[str, int]
    contributors: int
    violations: list[str]


class Workers:
    """The processes of a pool, which are started and stopped as a batch scheduler would."""

    def __init__(self, root: Path, token: str, *, has_sandbox: bool) -> None:
        self._root = root
        self._directories: dict[subprocess.Popen[bytes], Path] = {}
        self._killed: list[subprocess.Popen[bytes]] = []
        self._running: list[subprocess.Popen[bytes]] = []
        self._stopped_cpu_s = 0.0
        (root / "token").touch(mode=0o600)
        (root / "token").write_text(token)
        (root / "agent.sh").write_text(AGENT)
        script = "agent.sh" if has_sandbox else root / "agent.sh"
        (root / "worker.toml").write_text(
            f'[engines]\nscript = "sh {script}"\n[work]\nnormal = "script"\nslots = 1\n'
            + ("" if has_sandbox else 'sandbox = "off"\n')
        )

    def start(self) -> None:
        """Start a worker with an empty directory as its HOME and TMPDIR."""
        directory = self._root / f"node{len(self._directories)}"
        directory.mkdir()
        options = ["--token-file", "../token", "--config", "../worker.toml"]
        variables = {"PATH": os.environ["PATH"], "HOME": str(directory), "TMPDIR": str(directory)}
        with directory.with_suffix(".log").open("wb") as log:
            process = subprocess.Popen(
                [*PEER_COMMAND, "run", *options],
                cwd=directory,
                env=variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # Linux shares the CPU between sessions, not processes.
            )
        self._directories[process] = directory
        self._running.append(process)

    def replace(self, stop_signal: signal.Signals) -> bool:
        """Stop a worker whose agent is running and start another, or return False if none is."""
        process = next(filter(_is_running_agent, self._running), None)
        if process is None:
            return False
        self._running.remove(process)
        self._stopped_cpu_s += _sum_cpu_s(process)
        if stop_signal == signal.SIGTERM:
            process.terminate()
        else:
            self._killed.append(process)
            _kill_tree(process)
        self.start()
        return True

    def require_running(self) -> None:
        """Raise RuntimeError if a worker has exited by itself."""
        for process in self._running:
            if process.poll() is not None:
                raise RuntimeError(self._describe_exit(process))

    def sum_cpu_s(self) -> float:
        """Return the CPU seconds of all workers, each until it was told to stop."""
        return self._stopped_cpu_s + sum(map(_sum_cpu_s, self._running))

    def terminate(self) -> list[str]:
        """Stop all workers, and describe each unclean exit and leftover file."""
        while self._running:
            self._running.pop().terminate()
        violations = []
        for process, directory in self._directories.items():
            if process not in self._killed:
                if process.wait(_TIMEOUT_S):
                    violations.append(self._describe_exit(process))
                violations += [f"{path} was left behind" for path in directory.iterdir()]
        return violations

    def close(self) -> None:
        """Kill all remaining processes."""
        for process in self._directories:
            _kill_tree(process)

    def _describe_exit(self, process: subprocess.Popen[bytes]) -> str:
        log = self._directories[process].with_suffix(".log")
        return f"{log.stem} exited with code {process.returncode}: {log.read_text()[-2000:]}"


class Cluster(NamedTuple):
    """The running parts of a scenario. `daemons` has the coordinator's and the submitter's."""

    team: night.Team
    servers: LocalNatsServers
    daemons: dict[str, subprocess.Popen[bytes]]
    workers: Workers
    coordinator: Peer
    submitter: Peer

    def sum_cpu_s(self) -> dict[str, float]:
        """Return the CPU seconds that each role has used."""
        daemons = {role: _sum_cpu_s(process) for role, process in self.daemons.items()}
        children = psutil.Process(self.daemons["coordinator"].pid).children()
        ticks_s = sum(sum(child.cpu_times()[:2]) for child in children)
        return {**daemons, "workers": self.workers.sum_cpu_s(), "coordinator's daemon": ticks_s}

    def count_workers(self) -> int:
        """Count the pool workers of which the coordinator stores a heartbeat."""
        return sum(bool(get_worker_pool(name)) for name in self.coordinator.home.neighbours.all())

    def wait_until(self, condition: Callable[[], bool]) -> None:
        """Poll a condition, and raise RuntimeError after a failure or a timeout."""
        deadline_s = time.monotonic() + _TIMEOUT_S
        while not condition():
            self.workers.require_running()
            states = self.coordinator.home[TaskStore].count_by_state()
            failed = self.coordinator.home[TaskStore].list_by_state(("failed", "needs_input"))
            if failed or time.monotonic() > deadline_s:
                raise RuntimeError(f"no progress: {states} {[task.reason for task in failed]}")
            time.sleep(0.5)

    def wait_for_results(self, peer: Peer, count: int) -> None:
        """Wait until at least a number of tasks is done on a peer."""
        self.wait_until(lambda: peer.home[TaskStore].count_by_state().get("done", 0) >= count)


def run(rounds: int) -> None:
    """Measure two workers and twenty."""
    for _ in range(rounds):
        few, many = measure_scenario(BASELINE), measure_scenario(Scenario())
        count = len(few.violations + many.violations)
        ratio = many.cpu_s["coordinator"] / few.cpu_s["coordinator"]
        print_verdict("violations", "none", str(count), count == 0)
        print_verdict("20 workers ÷ 2", "at most 1.5 ×", f"{ratio:.2f} ×", ratio <= MAX_RATIO)


def measure_scenario(scenario: Scenario) -> Measurement:
    """Run a scenario once, and print and return its figures.

    Raises:
        RuntimeError: A command, a worker or a task failed, or the tasks stopped progressing.
    """
    with _start_cluster(scenario) as cluster:
        before, started_s = cluster.sum_cpu_s(), time.monotonic()
        _run_tasks(cluster, scenario)
        after, seconds = cluster.sum_cpu_s(), time.monotonic() - started_s
        violations = [*cluster.workers.terminate(), *_verify_results(cluster, scenario)]
        store = cluster.coordinator.home[TaskStore]
        attempts = [
            attempt
            for task in store.list_by_state(("done",))
            for attempt in store.list_attempts(task)
        ]
    measurement = Measurement(
        seconds,
        {role: (after[role] - before[role]) / scenario.tasks for role in after},
        dict(Counter(str(attempt.outcome) for attempt in attempts)),
        len({attempt.worker for attempt in attempts if attempt.outcome in ("done", "landed")}),
        violations,
    )
    print(f"\n{scenario}\n\n  {seconds:.0f} s, results from {measurement.contributors} workers")
    print(f"  attempts: {measurement.outcomes}")
    for role, cpu_s in measurement.cpu_s.items():
        print(f"  CPU time per task, {role}: {cpu_s * 1000:.0f} ms")
    print(*violations, sep="\n")
    return measurement


@contextmanager
def _start_cluster(scenario: Scenario) -> Iterator[Cluster]:
    with night.prepare_variables(), night.open_repository() as repository, ExitStack() as stack:
        root = repository.parent
        (repository / "agent.sh").write_text(AGENT)
        night.commit_all(repository, "Replace the agent")
        servers = stack.enter_context(closing(LocalNatsServers(str(root), 3)))
        url = servers.share_url(STREAM)
        team = night.Team(repository, (), url)
        code = team.call("laptop", "member", "invite", "server", "--squad", "dev")["code"]
        team.call("server", "join", url, "--code", code, "--every", "never")
        daemons = {}
        for role, name in (("submitter", "laptop"), ("coordinator", "server")):
            with (root / f"{name}.log").open("wb") as log:
                daemons[role] = team.start(
                    name, "run", stdout=log, stderr=log, start_new_session=True
                )
            stack.callback(_kill_tree, daemons[role])
        submitter = stack.enter_context(team.open("laptop"))
        options = ["--workers", str(scenario.workers), "--squad", "dev"]
        token = team.call("laptop", "member", "invite", "ci", *options)["token"]
        workers = Workers(root, token, has_sandbox=scenario.repository)
        stack.callback(workers.close)
        for _ in range(scenario.workers):
            workers.start()
        coordinator = stack.enter_context(team.open("server"))
        cluster = Cluster(team, servers, daemons, workers, coordinator, submitter)
        cluster.wait_until(lambda: cluster.count_workers() == scenario.workers)
        yield cluster


def _run_tasks(cluster: Cluster, scenario: Scenario) -> None:
    plan = cluster.team.repository.parent / "plan.toml"
    names = [f"step{number}" for number in range(scenario.tasks)]
    tables = [f'[[task]]\nname = "{name}"\ntext = "{name}"' for name in names]
    plan.write_text("\n".join(['squad = "dev"', *tables]))
    options = [] if scenario.repository else ["--no-repo"]
    cluster.team.call("laptop", "do", "--plan", str(plan), *options)
    for tenth in range(10):
        cluster.wait_for_results(cluster.coordinator, scenario.tasks * tenth // 10)
        if scenario.faults and tenth < 6:
            stop_signal = signal.SIGTERM if tenth else signal.SIGKILL
            cluster.wait_until(partial(cluster.workers.replace, stop_signal))
        if scenario.faults and tenth == 3:
            cluster.servers.kill(asyncio.run(_find_leader(cluster.servers)))
    cluster.wait_for_results(cluster.submitter, scenario.tasks)


async def _find_leader(servers: LocalNatsServers) -> int:
    """Return the number of the server that leads the stream."""
    import nats

    async with await nats.connect(servers.share_url(STREAM).partition(",")[0]) as connection:
        replication = (await connection.jetstream(timeout=60).stream_info(STREAM)).cluster
    if not (replication and replication.leader and len(replication.replicas or ()) == 2):
        raise RuntimeError(f"the stream is not on three servers: {replication}")
    return int(replication.leader.removeprefix("s"))


def _verify_results(cluster: Cluster, scenario: Scenario) -> Iterator[str]:
    """Describe each task that does not have exactly one result, from a pool worker."""
    store = cluster.coordinator.home[TaskStore]
    for peer in (cluster.coordinator, cluster.submitter):
        if (states := peer.home[TaskStore].count_by_state()) != {"done": scenario.tasks}:
            yield f"the tasks on {peer.name} are {states}"
    for task in cluster.submitter.home[TaskStore].list_by_state(("done",)):
        original = store.get(task.id)
        attempts = store.list_attempts(original)
        authors = [attempt.worker for attempt in attempts if attempt.outcome in ("done", "landed")]
        if list(map(get_worker_pool, authors)) != ["ci"] or original.failed_attempts:
            yield f"{task.name} has the attempts {attempts}"
        # Each run of the agent adds another random number to its result.
        if task.result != original.result or not str(task.result).startswith(f"{task.name} "):
            yield f"{task.name} has the results {task.result!r} and {original.result!r}"
    if scenario.repository:
        cluster.team.call("laptop", "task", "merge")
        contents = [path.read_text() for path in cluster.team.repository.glob("step*.txt")]
        if contents != ["fine\n"] * scenario.tasks:
            yield f"the merged files contain {contents}"


def _list_tree(process: subprocess.Popen[bytes]) -> list[psutil.Process]:
    if process.poll() is not None:
        return []
    parent = psutil.Process(process.pid)
    return [parent, *parent.children(recursive=True)]


def _sum_cpu_s(process: subprocess.Popen[bytes]) -> float:
    """Return the CPU seconds of a process and its descendants, including those that have ended."""
    total_s = 0.0
    for member in _list_tree(process):
        with suppress(psutil.NoSuchProcess):
            times = member.cpu_times()
            total_s += times.user + times.system + times.children_user + times.children_system
    return total_s


def _is_running_agent(process: subprocess.Popen[bytes]) -> bool:
    for member in _list_tree(process):
        with suppress(psutil.NoSuchProcess):
            if member.name() == "sleep":
                return True
    return False


def _kill_tree(process: subprocess.Popen[bytes]) -> None:
    for member in _list_tree(process):
        with suppress(psutil.NoSuchProcess):
            member.kill()
    process.wait()


def main() -> None:
    """Measure a variant of the scenario."""
    parser = argparse.ArgumentParser(description=__doc__, argument_default=argparse.SUPPRESS)
    parser.add_argument("--workers", type=int, help="size of the pool")
    parser.add_argument("--tasks", type=int, help="number of tasks, at most 200")
    parser.add_argument("--no-faults", dest="faults", action="store_false", help="stop nothing")
    parser.add_argument("--repository", action="store_true", help="commit files, in the sandbox")
    measure_scenario(Scenario(**vars(parser.parse_args())))


if __name__ == "__main__":
    main()
