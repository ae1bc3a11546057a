"""Start the detached processes of an agent: its turns, its checks and its senders."""

from __future__ import annotations

import subprocess

from peer.engines.environment import start_user_process
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import get_home_root
from peer.home.version import python_command

_started: list[subprocess.Popen[bytes]] = []  # A daemon must reap its children.


def start_agent_process(
    agent: LocalPeer, module: str, *arguments: str, spare_module: str = ""
) -> None:
    """Run a module with an agent's directory and further arguments, or raise `OSError`.

    The service forks it from its prepared process, with a child that waits to run `spare_module`.
    After a fault there, the module may run twice, so it must take a lock.
    """
    assert agent.folder is not None
    command = [*python_command(module), agent.folder, *arguments]
    if not (agent.start_warm and agent.start_warm(command, agent.folder, spare_module)):
        reap_later(start_user_process(get_home_root(agent.folder), command, agent.folder))


def reap_later(process: subprocess.Popen[bytes]) -> None:
    """Keep a child until `reap_agent_processes` finds that it has ended."""
    _started.append(process)


def reap_agent_processes() -> None:
    """Forget the processes that have ended, which frees their entries in the process table."""
    _started[:] = [process for process in _started if process.poll() is None]
