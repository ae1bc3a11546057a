"""Set up the network with which every seed begins, by the commands that an owner would run.

The agent runs on the server, mini is its standby, and the steward's key is on the laptop.
"""

from __future__ import annotations

import os
import shutil
import socket
from collections.abc import Iterator
from contextlib import ExitStack, chdir, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NoReturn
from unittest.mock import patch

from peer.agents.connections.secrets import save_secret
from peer.agents.identities import get_agent_folder
from soma_protocol.cache import enable_cache
from soma_protocol.records import replace
from tests.simulation.simulator.drive import ensure_folder
from tests.simulation.standbys.world import AGENT, INTERVAL_MS, Machine, World
from tests.support.peer_cli import CliResult

_DEFINITION = """\
run = "cat"
[routines.orders]
mail = "mail"
text = "Deal with this mail."
[connections.shop]
url = "https://shop.invalid"
allow = ["POST /refunds"]
[connections.mail]
address = "books@example.org"
imap = "imaps://mail.invalid"
smtp = "smtps://mail.invalid"
password = "${MAIL_PASSWORD}"
"""
_MEMORY_FOLDER = "/dev/shm"


def _refuse_connection(*_: object, **__: object) -> NoReturn:
    raise AssertionError("a simulation must not use the network")


# Turns run in this process, where the agent's command counts as an engine in a sandbox.
_STAND_INS: dict[str, object] = {
    "peer.service.scheduling.install.list_schedulers": list,
    "peer.home.schedule.Schedule.compute_max_wait_ms": lambda *_: INTERVAL_MS,
    "peer.agents.runner.launcher.start_turn": lambda *_: None,
    "peer.agents.definition.config.AgentConfig.has_sandbox": property(lambda _: True),
    "peer.agents.standby.readiness.check_runner": lambda *_: (),
    "peer.agents.standby.readiness.is_scheduled": lambda *_: True,
}


class Office:
    """A directory with the machines' homes, which is reset for each seed."""

    def __init__(self, root: Path) -> None:
        self._base, self._template = root / "run", root / "template"
        world = World(self._base, 0)
        with world.patch_system(has_drive=False):
            _set_up(world)
        self._start_ms = world.now_ms
        self._base.rename(self._template)

    def create_world(self, seed: int) -> World:
        """Return a world in the initial state. It replaces the previous one."""
        shutil.rmtree(self._base, ignore_errors=True)
        shutil.copytree(self._template, self._base, symlinks=True)
        world = World(self._base, seed, self._start_ms)
        share = self._base / "share"
        for path in sorted(share.rglob("*")):
            name = path.relative_to(share).as_posix()
            if path.is_dir():
                ensure_folder(world.drive.store, name)
            else:
                world.drive.write_node(world.drive.store, name, path.read_bytes())
        return world


@contextmanager
def open_office() -> Iterator[Office]:
    """Yield an office that can reach neither the user's files nor any program but git."""
    with ExitStack() as stack:
        parent = _MEMORY_FOLDER if os.access(_MEMORY_FOLDER, os.W_OK) else None
        root = Path(stack.enter_context(TemporaryDirectory(prefix="standbys-", dir=parent)))
        for name in ("user", "tools"):
            (root / name).mkdir()
        for program in ("git", "cat"):
            (root / "tools" / program).symlink_to(shutil.which(program) or program)
        environment = {
            "HOME": str(root / "user"),
            "PATH": str(root / "tools"),
            "USER": "kay",
            "LOGNAME": "kay",
            "SHLVL": "1",
            "TZ": "UTC",
            "PYTHON_KEYRING_BACKEND": "keyring.backends.fail.Keyring",
            "PEER_CHECKS_DISK_WARN_PERCENT": "0",
            "PEER_WORK_AWAKE": "no",
        }
        stack.enter_context(patch.dict(os.environ, environment, clear=True))
        stack.enter_context(chdir(root / "user"))
        stack.enter_context(enable_cache(4_000))
        stack.enter_context(patch.object(socket, "getaddrinfo", _refuse_connection))
        for target, stand_in in _STAND_INS.items():
            stack.enter_context(patch(target, stand_in))
        yield Office(root)


def _set_up(world: World) -> None:
    def run(machine: Machine, *arguments: str) -> CliResult:
        result = world.run_command(machine, *arguments)
        assert result.exit_code == 0, result
        return result

    def store_password(machine: Machine) -> None:
        with world.inspect(machine) as host:  # The command would try to log in.
            agent = replace(host, folder=get_agent_folder(host, AGENT))
            save_secret(agent, "MAIL_PASSWORD", "correct-horse-battery")

    laptop, server, mini = world.machines
    share = str(world.base / "share")
    for machine in world.machines:
        machine.base.mkdir(parents=True)
    run(laptop, "init", share, "--cluster", "lab", "--no-passphrase", "--every", "never")
    for machine in (server, mini):
        code = run(laptop, "member", "invite", machine.name, "--mine", "--json").json["code"]
        run(machine, "join", share, "--code", code, "--every", "never")
        run(laptop, "tick")
        run(machine, "tick")
    directory = server.base / AGENT
    directory.mkdir()
    (directory / "agent.toml").write_text(_DEFINITION)
    run(server, "agent", "add", AGENT, str(directory), "--yes")
    store_password(server)
    run(laptop, "member", "admit", AGENT)
    world.run_job = lambda machine: (run(machine, "tick"), None)[1]
    world.pass_time(2 * INTERVAL_MS)
    run(mini, "agent", "move", AGENT, str(mini.base / AGENT), "--standby", "--yes")
    store_password(mini)
    run(laptop, "member", "admit", AGENT)
    world.pass_time(3 * INTERVAL_MS)
