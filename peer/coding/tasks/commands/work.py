"""`peer work`: run pending tasks."""

from __future__ import annotations

import signal
from contextlib import closing

import click

from peer.bus.health.crash_log import log_crash
from peer.coding.tasks.dispatch.idle_workers import wait_for_reuse
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.wire.tasks import BUILTIN_METHODS
from peer.coding.tasks.worker.loop import TaskRunner, run_worker
from peer.coding.tasks.worker.methods import make_task_runner
from peer.engines.environment import use_user_environment
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.processes.departure import begin_process_departure
from peer.home.storage.paths import Identity, read_identity
from peer.home.text import format_count
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.formatting import output


@click.command(cls=PeerCommand, callers=("agent",), examples=["peer work", "peer work --as core"])
@click.option("--idle-id", default=0, hidden=True)
def command(invocation: Invocation, idle_id: int) -> None:
    """Run pending tasks until none is left.

    Note: You rarely need this command: `peer do` and every tick start a worker automatically. It
    also stays to keep the machine awake while tasks are delayed or on other peers.
    """
    folder, identity = invocation.identity()
    previous_handler = signal.signal(signal.SIGTERM, lambda *_: begin_process_departure())
    click.get_current_context().call_on_close(
        lambda: signal.signal(signal.SIGTERM, previous_handler)
    )
    task_count = _run_tasks(folder, identity)
    while idle_id and wait_for_reuse(folder, idle_id):
        task_count += _run_tasks(folder, read_identity(folder))
    output.print_result(
        invocation, {"done": task_count}, lambda: [f"ran {format_count(task_count, 'task')}"]
    )


def _run_tasks(folder: str, identity: Identity) -> int:
    """Open the peer with its current settings and keys, and run tasks until none is left."""
    peer = open_peer(folder, identity)
    with closing(peer.home), log_crash(peer, "worker"), use_user_environment(peer, None):
        return run_worker(peer, _make_account_runner)


def _make_account_runner(slot: int) -> TaskRunner:
    """Return a function that runs each task with its own account, whichever shell started this."""
    runner = make_task_runner(slot)

    def run_task(peer: LocalPeer, task: Task) -> AttemptOutcome:
        if task.method in BUILTIN_METHODS:
            return runner(peer, task)
        with use_user_environment(peer, task.origin.account):
            return runner(peer, task)

    return run_task
