"""Real pool workers on three NATS servers, while workers come and go and a server is killed.

A laptop submits the tasks, a server coordinates them, and each worker is a `peer run --token-file`.
One worker is killed and five are terminated during a task, and each is replaced.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psutil
import pytest

from benchmarks import night
from peer import Peer
from peer.home.version import PEER_COMMAND
from soma_protocol.names import get_worker_pool
from tests.support.homes import get_neighbours
from tests.support.homes.tasks import count_tasks, get_task, list_attempts, list_tasks
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess, end_process_tree
from tests.support.servers.local_nats import LocalNatsServers

nats = pytest.importorskip("nats")
pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]

WORKERS = 20
TASKS = 200
STREAM = "team"
AGENT = """name=$(printf '%s' "$1" | grep -o 'step[0-9][0-9]*' | head -n 1)
sleep 1
echo "$name" $(od -An -N8 -tx8 /dev/urandom)
"""
_TIMEOUT_S = 900


class Workers:
    """The processes of a pool, which are started and stopped as a batch scheduler would."""

    def __init__(self, root: Path, token: str) -> None:
        self._root = root
        self._directories: dict[subprocess.Popen[bytes], Path] = {}
        self._killed: list[subprocess.Popen[bytes]] = []
        self._running: list[subprocess.Popen[bytes]] = []
        (root / "token").touch(mode=0o600)
        (root / "token").write_text(token)
        (root / "agent.sh").write_text(AGENT)
        script = root / "agent.sh"
        (root / "worker.toml").write_text(
            f'[engines]\nscript = "sh {script}"\n[work]\nnormal = "script"\nslots = 1\n'
            'sandbox = "off"\n'
        )

    def start(self) -> None:
        """Start a worker with an empty directory as its HOME and TMPDIR."""
        directory = self._root / f"node{len(self._directories)}"
        directory.mkdir()
        options = ["--token-file", "../token", "--config", "../worker.toml"]
        variables = {"PATH": os.environ["PATH"], "HOME": str(directory), "TMPDIR": str(directory)}
        with directory.with_suffix(".log").open("wb") as log:
            process = ChildProcess(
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
    """The running parts of a scenario."""

    team: night.Team
    servers: LocalNatsServers
    workers: Workers
    coordinator: Peer
    submitter: Peer

    def count_workers(self) -> int:
        """Count the pool workers of which the coordinator stores a heartbeat."""
        return sum(bool(get_worker_pool(name)) for name in get_neighbours(self.coordinator))

    def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition, and fail at once if a task or a worker does."""

        def check() -> bool:
            if condition():
                return True
            self.workers.require_running()
            failed = list_tasks(self.coordinator, "failed", "needs_input")
            assert not [task.reason for task in failed]
            return False

        wait_until(
            check, lambda: count_tasks(self.coordinator), timeout_s=_TIMEOUT_S, interval_s=0.5
        )

    def wait_for_results(self, peer: Peer, count: int) -> None:
        """Wait until at least a number of tasks is done on a peer."""
        self.wait_until(lambda: count_tasks(peer).get("done", 0) >= count)


def test_each_task_has_one_result_while_workers_and_a_server_fail() -> None:
    with _start_cluster() as cluster:
        _run_tasks(cluster)

        assert cluster.workers.terminate() == []
        assert list(_verify_results(cluster)) == []
        tasks = list_tasks(cluster.coordinator, "done")
        attempts = [
            attempt for task in tasks for attempt in list_attempts(cluster.coordinator, task)
        ]
    authors = [attempt.worker for attempt in attempts if attempt.outcome == "done"]
    assert len(set(authors)) > WORKERS
    assert len(attempts) > len(authors) == TASKS


@contextmanager
def _start_cluster() -> Iterator[Cluster]:
    with night.prepare_variables(), night.open_repository() as repository, ExitStack() as stack:
        root = repository.parent
        servers = stack.enter_context(closing(LocalNatsServers(str(root), 3)))
        url = servers.share_url(STREAM)
        team = night.Team(repository, (), url)
        code = team.call("laptop", "member", "invite", "server", "--squad", "dev")["code"]
        team.call("server", "join", url, "--code", code, "--every", "never")
        for name in ("laptop", "server"):
            with (root / f"{name}.log").open("wb") as log:
                daemon = team.start(name, "run", stdout=log, stderr=log, start_new_session=True)
            stack.callback(_kill_tree, daemon)
        submitter = stack.enter_context(team.open("laptop"))
        options = ["--workers", str(WORKERS), "--squad", "dev"]
        token = team.call("laptop", "member", "invite", "ci", *options)["token"]
        workers = Workers(root, token)
        stack.callback(workers.close)
        for _ in range(WORKERS):
            workers.start()
        coordinator = stack.enter_context(team.open("server"))
        cluster = Cluster(team, servers, workers, coordinator, submitter)
        cluster.wait_until(lambda: cluster.count_workers() == WORKERS)
        yield cluster


def _run_tasks(cluster: Cluster) -> None:
    plan = cluster.team.repository.parent / "plan.toml"
    names = [f"step{number}" for number in range(TASKS)]
    tables = [f'[[task]]\nname = "{name}"\ntext = "{name}"' for name in names]
    plan.write_text("\n".join(['squad = "dev"', *tables]))
    cluster.team.call("laptop", "do", "--plan", str(plan), "--no-repo")
    for tenth in range(10):
        cluster.wait_for_results(cluster.coordinator, TASKS * tenth // 10)
        if tenth < 6:
            stop_signal = signal.SIGTERM if tenth else signal.SIGKILL
            cluster.wait_until(partial(cluster.workers.replace, stop_signal))
        if tenth == 3:
            cluster.servers.kill(asyncio.run(_find_leader(cluster.servers)))
    cluster.wait_for_results(cluster.submitter, TASKS)


async def _find_leader(servers: LocalNatsServers) -> int:
    """Return the number of the server that leads the stream."""
    async with await nats.connect(servers.share_url(STREAM).partition(",")[0]) as connection:
        replication = (await connection.jetstream(timeout=60).stream_info(STREAM)).cluster
    if not (replication and replication.leader and len(replication.replicas or ()) == 2):
        raise RuntimeError(f"the stream is not on three servers: {replication}")
    return int(replication.leader.removeprefix("s"))


def _verify_results(cluster: Cluster) -> Iterator[str]:
    """Describe each task that does not have exactly one result, from a pool worker."""
    for peer in (cluster.coordinator, cluster.submitter):
        if (states := count_tasks(peer)) != {"done": TASKS}:
            yield f"the tasks on {peer.name} are {states}"
    for task in list_tasks(cluster.submitter, "done"):
        original = get_task(cluster.coordinator, task.id)
        attempts = list_attempts(cluster.coordinator, original)
        authors = [attempt.worker for attempt in attempts if attempt.outcome in ("done", "landed")]
        if list(map(get_worker_pool, authors)) != ["ci"] or original.failed_attempts:
            yield f"{task.name} has the attempts {attempts}"
        # Each run of the agent adds another random number to its result.
        if task.result != original.result or not str(task.result).startswith(f"{task.name} "):
            yield f"{task.name} has the results {task.result!r} and {original.result!r}"


def _list_tree(process: subprocess.Popen[bytes]) -> list[psutil.Process]:
    if process.poll() is not None:
        return []
    parent = psutil.Process(process.pid)
    return [parent, *parent.children(recursive=True)]


def _is_running_agent(process: subprocess.Popen[bytes]) -> bool:
    for member in _list_tree(process):
        with suppress(psutil.NoSuchProcess):
            if member.name() == "sleep":
                return True
    return False


def _kill_tree(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        end_process_tree(process.pid)
    process.wait()
