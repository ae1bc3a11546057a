"""Follow another machine's task in a terminal, with a real daemon and worker."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from peer.home.version import PEER_COMMAND
from tests.journeys.team import Account
from tests.support.polling import WAIT_TIMEOUT_S, wait_until
from tests.support.processes import ChildProcess
from tests.support.repositories import run_git
from tests.support.terminal import open_terminal

pytestmark = pytest.mark.posix

AGENT = """
seq 40
for step in first second; do
  echo "$step copper"
  until [ -e "$ACCOUNT/../$step" ]; do sleep 0.2; done
done
echo "third copper"
"""


@pytest.fixture
def running(tmp_path: Path, backend: str) -> Iterator[tuple[Account, str]]:
    """Yield a laptop, and the ID of its task that is running on a server."""
    share = str(tmp_path / "net")
    if backend == "git":
        run_git(tmp_path, "init", "--bare", "net.git")
        share = f"file://{share}.git"
    with ExitStack() as cleanup:
        laptop, server = (Account(tmp_path / name, cleanup) for name in ("laptop", "server"))
        laptop("init", share, "--no-passphrase", "--every", "never")
        code = laptop("member", "invite", "scout", "--squad", "dev", "--json").json["code"]
        server("join", share, "--code", code, "--every", "never")
        laptop("tick")
        server.install_agent(AGENT)
        server.start_daemon()
        task_id = laptop.submit("Count the copper", "--on", "scout")
        server.wait_for_state(task_id, "running")
        yield laptop, task_id


@pytest.mark.parametrize(
    "backend",
    [
        pytest.param("folder", marks=pytest.mark.integration),
        pytest.param("git", marks=pytest.mark.slow),
    ],
)
def test_terminal_prints_each_line_once_while_the_task_runs(
    running: tuple[Account, str], tmp_path: Path
) -> None:
    laptop, task_id = running
    screen = tmp_path / "screen"
    argv = laptop.build_argv("task", "log", "--follow", task_id)
    with screen.open("wb") as file:
        process = ChildProcess(argv, env=laptop.environment, cwd=laptop.base, stdout=file)
    wait_until(lambda: "first copper" in screen.read_text())
    (tmp_path / "first").touch()
    wait_until(lambda: "second copper" in screen.read_text())
    assert laptop("task", "log", task_id, "--json").json["lines"][-1] == "second copper"
    (tmp_path / "second").touch()
    assert process.wait(WAIT_TIMEOUT_S) == 0
    for text in (screen.read_text(), laptop("task", "log", task_id).stdout):
        steps = [line.split()[0] for line in text.splitlines() if line.endswith(" copper")]
        assert steps == ["first", "second", "third"]


@pytest.mark.integration
@pytest.mark.parametrize("backend", ["folder"])
def test_attached_terminal_shows_output_sends_a_note_and_cancels(
    running: tuple[Account, str], tmp_path: Path
) -> None:
    laptop, task_id = running
    command = [*PEER_COMMAND, "task", "attach", task_id]
    with open_terminal(command, laptop.base, laptop.environment, columns=80) as terminal:
        terminal.wait_for_text("first copper")
        terminal.submit("and the tin")
        (tmp_path / "first").touch()
        terminal.wait_for_text("second copper")
        assert wait_until(lambda: laptop.show_task(task_id)["notes"])[0]["text"] == "and the tin"
        terminal.press("C-c", "y")
        laptop.wait_for_state(task_id, "cancelled")
        terminal.press("C-d")
        terminal.wait_for_exit()
