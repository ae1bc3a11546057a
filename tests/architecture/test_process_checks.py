"""The helpers with which tests wait, get a port and end their processes, and their enforcement."""

from __future__ import annotations

import ast
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.support.polling import WaitTimeoutError, wait_until
from tests.support.processes import ChildProcess, find_processes, is_running
from tests.support.servers import ports

_SIMULATORS = (  # Programs that are slow or hang on purpose, and code below the helpers.
    "tests/simulation/tools/fakes.py",
    "tests/support/agents/docs_server.py",
    "tests/support/agents/fake_acp_agent.py",
    "tests/support/faulty_daemon.py",
    "tests/support/harness/cpu_time.py",
    "tests/support/process_driver.py",
    "tests/support/servers/git_servers.py",
)
# For each call: what to use instead, and the files that need it.
RESTRICTED_CALLS = {
    "time.sleep": ("wait_until", ("tests/support/polling.py", *_SIMULATORS)),
    "psutil.Popen": ("ChildProcess", ()),
    "subprocess.Popen": (
        "ChildProcess",
        ("tests/coding/tasks/contract/small_agent.py", "tests/support/fork_server.py"),
    ),
    "os.killpg": ("end_process_tree", ("tests/drives/machine.py",)),
    "psutil.process_iter": ("find_processes", ("tests/acceptance/machines.py",)),
}
LEAVES_PROCESSES = """
import os, subprocess, sys, psutil, pytest
from tests.support.peer_cli import PeerCli
from tests.support.processes import ChildProcess, is_running
from tests.support.polling import wait_until

pytestmark = pytest.mark.integration
services = []

def detach(*command):
    script = '"$@" >/dev/null 2>&1 & echo $!'
    command = ["/usr/bin/env", "-i", "/bin/sh", "-c", script, "sh", "setsid", *command]
    return psutil.Process(int(subprocess.check_output(command)))

def sleep(name, seconds=600):
    return sys.executable, "-Sc", f"import time; time.sleep({seconds})", name, os.getcwd()

def start_service(directory):
    with open("peer.py", "w") as file:
        file.write("import os; os.system('touch started; sleep 600')")
    service = detach(sys.executable, "-m", "peer", directory)
    wait_until(lambda: os.path.exists("started"))
    os.unlink("started")
    return service

@pytest.fixture(scope="session")
def session_server():
    with ChildProcess(sleep("session")) as server:
        yield server

@pytest.fixture(scope="module")
def module_server():
    return detach(*sleep("module"))

def test_detached():
    detach(*sleep("detached"))

def test_exiting(session_server):
    detach(*sleep("exiting", 0.2))

def test_background_process_of_peer():
    start_service(os.getcwd())

def test_forked(tmp_path):
    reader, writer = os.pipe()
    cli = PeerCli(tmp_path)
    cli("init", "net", "--no-passphrase", "--every", "never")
    cli.start("run", "--home", str(cli.home), stdout=writer, stderr=writer)

def test_servers_survive(session_server, module_server, tmp_path):
    assert session_server.poll() is None
    PeerCli(tmp_path)("--version")
    services.append(start_service(tmp_path))

def test_last(session_server, module_server):
    assert session_server.poll() is None and is_running(module_server)
    assert not is_running(services[0])
"""


def list_violations(path: str, text: str) -> Iterator[str]:
    """Describe each hand-written wait, choice of a port or handling of processes in a file."""
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Call):
            replacement, users = RESTRICTED_CALLS.get(ast.unparse(node.func), ("", (path,)))
            if path not in users:
                yield f"{path}:{node.lineno}: use {replacement}"
        elif isinstance(node, ast.While):
            if re.search(r"monotonic\(\) [<>].*(?<![.\w])pause\(", ast.unparse(node), re.DOTALL):
                yield f"{path}:{node.lineno}: use wait_until"
        elif isinstance(node, ast.Return) and "getsockname()" in ast.unparse(node):
            yield f"{path}:{node.lineno}: use reserve_port"


@pytest.mark.costly
def test_tests_use_the_shared_helpers(root: Path) -> None:
    suspect = re.compile(r"sleep\(|pause\(|Popen\(|killpg|process_iter|getsockname")
    violations: list[str] = []
    for file in sorted(root.glob("tests/**/*.py")):
        if suspect.search(text := file.read_text(encoding="utf-8")):
            violations += list_violations(file.relative_to(root).as_posix(), text)
    assert not violations


@pytest.mark.parametrize(
    "source",
    [
        "time.sleep(1)",
        "subprocess.Popen(command)",
        "while time.monotonic() < end: pause(1, 'soon')",
        "def get_port(): return listener.getsockname()[1]",
    ],
)
def test_hand_written_helper_is_reported(source: str) -> None:
    assert len(list(list_violations("tests/test_example.py", source))) == 1


def test_wait_returns_the_first_satisfying_value_or_shows_the_last() -> None:
    assert wait_until(iter(range(9)).__next__, satisfies=lambda value: value > 1) == 2
    with pytest.raises(WaitTimeoutError, match=r"(?s)'running'.*the log"):
        wait_until(lambda: "running", lambda: "the log", satisfies="done".__eq__, timeout_s=0)


def test_port_is_not_reserved_twice_or_while_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    port = ports.reserve_port()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        monkeypatch.setattr(ports, "_PORTS", [port, listener.getsockname()[1]])
        with pytest.raises(OSError):
            ports.reserve_port()
    with socket.create_server(("127.0.0.1", port)):
        assert ports.is_listening(port)


@pytest.mark.integration
def test_child_process_ends_with_its_orphaned_descendants() -> None:
    sleep = "[sys.executable, '-Sc', 'import time; time.sleep(600)']"
    code = f"import subprocess, sys; print(subprocess.Popen({sleep}, start_new_session=True).pid)"
    with ChildProcess([sys.executable, "-Sc", code], stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        orphan = psutil.Process(int(parent.stdout.readline()))
        parent.wait()
        assert is_running(orphan)
    assert not is_running(orphan)


@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux", reason="needs a tag that survives `env -i`")
def test_leftover_process_fails_its_test_and_is_ended(root: Path, tmp_path: Path) -> None:
    (tmp_path / "test_example.py").write_text(LEAVES_PROCESSES, encoding="utf-8")
    options = ("--disable-plugin-autoload", "-ptests.support.harness.leftovers", "-rA")
    with ChildProcess([sys.executable, "-Sc", "input()"], stdin=subprocess.PIPE) as bystander:
        output = subprocess.run(
            [sys.executable, "-m", "pytest", *options, "--leftover-timeout=5"],
            cwd=tmp_path,
            env=os.environ | {"PYTHONPATH": str(root)},
            capture_output=True,
            encoding="utf-8",
        ).stdout
        assert bystander.poll() is None
    assert "6 passed" in output, output
    assert re.findall(r"ERROR \S+::(\w+)", output) == ["test_detached", "test_forked", "test_last"]
    assert set(re.findall(r"time\.sleep\(600\)' (\w+)", output)) == {"detached", "module"}
    assert "peer run --home" in output
    assert find_processes(tmp_path) == []
