"""Run `peer` commands quickly by forking them from a process that has imported everything.

`python -m peer status` takes 0.3 s, nearly all of it for imports. A forked command has its own
descriptors, environment and working directory, but its modules and lazily built objects, such as
pydantic validators, already exist.

Run as a program, this module is the server. It runs one command per connection to its socket. Short
commands share a reusable worker process, and long-running ones get a process of their own. So do
the task workers, turns and daemons that commands and tests start; see `start_process`. A command
gets the tag of its client, as a real child would; see `harness.process_tags`.
"""

from __future__ import annotations

import atexit
import ctypes
import gc
import json
import os
import runpy
import select
import selectors
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, redirect_stderr, redirect_stdout, suppress
from functools import lru_cache, partial
from importlib import import_module
from io import TextIOWrapper
from pathlib import Path
from pkgutil import walk_packages
from types import SimpleNamespace
from typing import IO, Any, NoReturn, cast

from peer.home.version import PEER_COMMAND
from peer.platform.process_trees import start_background_process
from soma_protocol.cache import enable_cache
from tests.support.harness.process_tags import (
    NO_TAG,
    permanent_tags,
    read_tag,
    record_tags,
    write_tag,
)
from tests.support.processes import ChildProcess

ROOT = Path(__file__).resolve().parents[2]
AUDIT_EVENT = "tests.fork_server"  # Raised for each command, as `subprocess` does for a process.
# The key tests check the real parameters.
CHEAP_ARGON2 = {"iterations": 1, "lanes": 1, "memory_kib": 64}
# Python reads these at start-up, so a different value needs a new interpreter.
_STARTUP_VARIABLES = ("PYTHON", "COVERAGE", "LC_", "LANG")
_MAX_REQUEST_BYTES = 1 << 20
_LONG_RUNNING_ARGS = frozenset(("run", "work", "mcp", "simulate", "--watch"))
# A worker keeps an idle thread for each shared folder that it has opened.
_MAX_COMMANDS_PER_WORKER = 100
# Room in the server's arguments and environment for those of a detached process.
_PADDING = " " * 20_000
_SYS_PIDFD_OPEN = 434  # On x86, Arm and RISC-V.
_SO_PEERCRED = getattr(socket, "SO_PEERCRED", 0)  # Linux only.
_IDLE_THREADS = ("MainThread", "share-deadline")


def can_fork(env: Mapping[str, str]) -> bool:
    """Return whether a command with this environment can be run by the fork server."""
    if not os.path.exists("/proc/self/fdinfo"):  # Only Linux has pidfds.
        return False
    server_env = get_environment()
    return all(
        env.get(name) == server_env.get(name)
        for name in env.keys() | server_env.keys()
        if name.startswith(_STARTUP_VARIABLES)
    ) and not any(name.startswith("COVERAGE") for name in env)


def run_command(
    args: Sequence[str | bytes],
    stdin: bytes,
    env: Mapping[str, str],
    cwd: Path,
    timeout_s: float,
    full_disk_fds: Collection[int] = (),
) -> tuple[int, bytes, bytes]:
    """Run a `peer` command through the fork server.

    Args:
        args: The command's arguments.
        stdin: Its standard input.
        env: Its environment.
        cwd: Its working directory.
        timeout_s: The time after which it is killed.
        full_disk_fds: The standard descriptors to redirect to /dev/full.

    Returns:
        The exit code, stdout and stderr.

    Raises:
        TimeoutError: The command did not finish in time.
    """
    sys.audit(AUDIT_EVENT, args)
    with (
        tempfile.TemporaryFile() as stdin_file,
        tempfile.TemporaryFile() as out,
        tempfile.TemporaryFile() as err,
        open("/dev/full" if full_disk_fds else os.devnull, "wb") as disk,
        socket.socket(socket.AF_UNIX) as connection,
    ):
        stdin_file.write(stdin)
        stdin_file.seek(0)
        connection.settimeout(timeout_s)
        streams = enumerate((stdin_file, out, err))
        files = [(disk if number in full_disk_fds else file).fileno() for number, file in streams]
        request = {"args": list(map(os.fsdecode, args)), "env": dict(env), "cwd": str(cwd)}
        _send_request(connection, start_server(), request, files)
        replies = connection.makefile("rb")
        pid = int(replies.readline())
        try:
            code = int(replies.readline())
        except TimeoutError:
            os.kill(pid, signal.SIGKILL)
            raise
        out.seek(0)
        err.seek(0)
        return code, out.read(), err.read()


class ForkedProcess:
    """The stand-in for the `Popen` of a process that the server has forked and will reap."""

    def __init__(self, connection: socket.socket, pipes: Mapping[int, IO[bytes]]) -> None:
        self._replies = connection.detach()  # Nobody waits for some processes, or closes this.
        self.pid = self._read_number()
        self.returncode: int | None = None
        self.stdin = pipes.get(0)
        self.stdout = pipes.get(1)

    def _read_number(self) -> int:
        line = b""
        while (byte := os.read(self._replies, 1)) not in (b"", b"\n"):
            line += byte
        return int(line or -signal.SIGKILL)

    def poll(self, timeout: float | None = 0) -> int | None:
        if self.returncode is None:
            with selectors.DefaultSelector() as selector:
                selector.register(self._replies, selectors.EVENT_READ)
                if selector.select(timeout):
                    self.returncode = self._read_number()
                    os.close(self._replies)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if (code := self.poll(timeout)) is None:
            raise subprocess.TimeoutExpired(str(self.pid), timeout or 0)
        return code

    def send_signal(self, signal_number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal_number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def start_process(
    command: Sequence[str], *, server_path: str = "", **options: Any
) -> subprocess.Popen[bytes]:
    """Fork a command from the server, in place of `Popen`, or start a new interpreter if necessary.

    Args:
        command: A result of `python_command`, and its arguments.
        server_path: The socket of the server that has forked this process, if any.
        options: Those of `Popen`. Only the standard streams, `cwd`, `env`, `start_new_session` and
            `process_group=0` are supported.
    """
    environment = dict(options.get("env") or os.environ)
    # The command's `-E` ignores the variables that `get_overrides` sets.
    if not can_fork(environment | get_overrides()):
        return ChildProcess(command, **options)
    sys.audit(AUDIT_EVENT, command)
    request = {
        "command": command,
        "module": command[len(PEER_COMMAND) - 1],
        "args": command[len(PEER_COMMAND) :],
        "env": environment,
        "cwd": str(options.get("cwd") or os.getcwd()),
        "is_new_session": bool(options.get("start_new_session")),
        "is_new_group": options.get("process_group") == 0,
    }
    files = []
    pipes: dict[int, IO[bytes]] = {}
    with ExitStack() as cleanup:
        for number, name in enumerate(("stdin", "stdout", "stderr")):
            stream = options.get(name, number)
            if stream == subprocess.DEVNULL:
                stream = _open_devnull()
            elif stream == subprocess.PIPE:
                reader, writer = os.pipe()
                own_end, stream = (reader, writer) if number else (writer, reader)
                pipes[number] = os.fdopen(own_end, "rb" if number else "wb")
                cleanup.callback(os.close, stream)
            files.append(stream if isinstance(stream, int) else stream.fileno())
        connection = cleanup.enter_context(socket.socket(socket.AF_UNIX))
        _send_request(connection, server_path or start_server(), request, files)
        return cast("subprocess.Popen[bytes]", ForkedProcess(connection, pipes))


def start_detached(
    command: Sequence[str], directory: str, environment: Mapping[str, str], *, server_path: str = ""
) -> subprocess.Popen[bytes]:
    """Fork a command from the server, in place of `start_background_process`.

    Commands that run in a new interpreter still start their workers themselves.
    """
    if not can_fork({**environment, **get_overrides()}):
        return start_background_process(command, directory, environment)
    options: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    options |= {"cwd": directory, "env": environment, "start_new_session": True}
    return start_process(command, server_path=server_path, **options)


def _send_request(
    connection: socket.socket, server_path: str, request: dict[str, Any], files: list[int]
) -> None:
    connection.connect(server_path)
    socket.send_fds(connection, [json.dumps(request | {"umask": _get_umask()}).encode()], files)
    connection.shutdown(socket.SHUT_WR)


_umask_lock = threading.Lock()


def _get_umask() -> int:
    with _umask_lock:  # Reading the umask briefly sets it to 0, which another thread could see.
        os.umask(mask := os.umask(0))
    return mask


@lru_cache
def get_environment() -> dict[str, str]:
    """Return the fork server's environment, as it was when this function was first called."""
    return {**os.environ, **get_overrides()}


@lru_cache
def get_overrides() -> dict[str, str]:
    """Return the variables with which `peer` starts as it would when installed."""
    overrides = {"PYTHONPATH": str(ROOT)}
    if os.environ.get("PYTHONDONTWRITEBYTECODE"):  # Cache bytecode, as an installation does.
        folder = tempfile.mkdtemp(prefix="warm-bytecode-")
        atexit.register(shutil.rmtree, folder, ignore_errors=True)
        overrides |= {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": folder}
    return overrides


@lru_cache
def start_server() -> str:
    """Start the fork server once and return its socket path. It exits with this process.

    Call this before running commands from several threads.
    """
    path = os.path.join(tempfile.mkdtemp(prefix="warm-"), "socket")
    with record_tags(permanent_tags):
        process = subprocess.Popen(
            [sys.executable, "-m", "tests.support.fork_server", path, _PADDING[:1_000]],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=get_environment() | {"FORK_SERVER_PADDING": _PADDING},
            cwd=ROOT,
        )
    assert process.stdout is not None
    assert process.stdout.readline() == b"ready\n"
    atexit.register(process.communicate)
    return path


def import_all() -> None:
    """Import every module of the project that this platform supports."""
    import psutil  # noqa: F401 - every worker imports it

    import peer
    import soma_protocol
    import soma_registry

    for package in (soma_protocol, soma_registry, peer):
        for module in walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith("__main__"):
                with suppress(ImportError):  # Skip modules for other platforms.
                    import_module(module.name)


_WARM_UP_COMMANDS = """
    network create SHARE --cluster lab --steward kay --no-passphrase
    join SHARE --name core
    join SHARE --name scout
    member admit core
    member admit scout
    tick --all
    send --as core scout hello
    knowledge add --as core copper-conducts --topic metal
    knowledge ask --as scout what-conducts? --topic metal
    tick --all
    tick --all
    inbox --as scout --json
    status --as core --json
    member list --as core
    network show
"""


def _warm_up() -> None:
    """Run common commands once, so that forked processes inherit their lazily built objects."""
    from peer.interfaces.cli import main

    before = dict(os.environ)
    with tempfile.TemporaryDirectory() as base, open(os.devnull, "w") as devnull:
        os.environ["PEER_HOME"] = os.path.join(base, "home")
        for line in _WARM_UP_COMMANDS.strip().splitlines():
            args = [os.path.join(base, "share") if arg == "SHARE" else arg for arg in line.split()]
            with redirect_stdout(devnull), redirect_stderr(devnull):
                code = main(args)
            assert code == 0, line
    os.environ.clear()
    os.environ.update(before)


def _serve_requests(path: str) -> list[str]:
    """Serve requests. This returns only in a forked child, with the module and its arguments."""
    server = socket.socket(socket.AF_UNIX)
    server.bind(path)
    server.listen()
    os.write(1, b"ready\n")
    running: dict[int, tuple[int, socket.socket]] = {}  # Keyed by pidfd.
    worker: _Worker | None = None
    tag = NO_TAG
    while True:
        controls = [worker.control] if worker else []
        ready, _, _ = select.select([server, sys.stdin, *running, *controls], [], [])
        if sys.stdin in ready:
            os._exit(0)  # The test process has exited.
        if worker and worker.control in ready and not worker.relay_exit_code():
            worker = None
        for pidfd in running.keys() & ready:
            _relay_exit_code(pidfd, *running.pop(pidfd))
        if server not in ready:
            continue
        sockets = [server, *(connection for _, connection in running.values())]
        worker = worker or _Worker(sockets)
        client, _ = server.accept()
        tag = _read_client_tag(client, tag)
        data, files = _receive_request(client)
        request = json.loads(data)
        is_short = "command" not in request and _LONG_RUNNING_ARGS.isdisjoint(request["args"])
        if worker.client is None and is_short:
            write_tag(worker.pid, tag)
            worker.submit(client, data, files)
        elif pid := os.fork():
            write_tag(pid, tag)  # The client may look for the process before that has run.
            with suppress(BrokenPipeError):
                client.sendall(b"%d\n" % pid)
            running[_open_pidfd(pid)] = pid, client
        else:
            write_tag(os.getpid(), tag)
            for inherited in filter(None, (client, worker.client, worker.control, *sockets)):
                inherited.close()
            return [request.get("module", "peer"), *_adopt_request(request, files)]
        for file in files:
            os.close(file)


def _open_pidfd(pid: int) -> int:
    """Call pidfd_open(2). Builds of Python for an old glibc lack `os.pidfd_open`."""
    pidfd: int = ctypes.CDLL(None, use_errno=True).syscall(_SYS_PIDFD_OPEN, pid, 0)
    if pidfd < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open has failed")
    return pidfd


def _relay_exit_code(pidfd: int, pid: int, client: socket.socket) -> None:
    os.close(pidfd)
    status = os.waitpid(pid, 0)[1]
    with client, suppress(ConnectionError):  # No client waits for a detached process.
        client.sendall(b"%d\n" % os.waitstatus_to_exitcode(status))


def _receive_request(client: socket.socket) -> tuple[bytes, list[int]]:
    """Return a request and its descriptors, or a harmless one if its sender has been killed."""
    data, files, _, _ = socket.recv_fds(client, _MAX_REQUEST_BYTES, 3)
    while part := client.recv(_MAX_REQUEST_BYTES):
        data += part
    try:
        json.loads(data)
    except ValueError:
        data = json.dumps({"args": ["--version"], "env": {}, "cwd": "/", "umask": 0o22}).encode()
    return data, files


def _read_client_tag(client: socket.socket, default: int) -> int:
    """Return the tag of the process that has connected, or a default if it has exited."""
    credentials = client.getsockopt(socket.SOL_SOCKET, _SO_PEERCRED, struct.calcsize("3i"))
    tag = read_tag(struct.unpack("3i", credentials)[0])
    return default if tag == NO_TAG else tag


class _Worker:
    """The server's handle on the process that runs short commands one after another."""

    def __init__(self, sockets: Sequence[socket.socket]) -> None:
        self.control, child_end = socket.socketpair()
        self.client: socket.socket | None = None  # The client of the running command.
        self.pid = os.fork()
        if self.pid == 0:
            for inherited in (self.control, *sockets):
                inherited.close()
            _run_worker(child_end)
        child_end.close()

    def submit(self, client: socket.socket, data: bytes, files: Sequence[int]) -> None:
        """Send a command and its standard descriptors to the worker."""
        self.client = client
        with suppress(ConnectionError):  # The end of a test may kill either side.
            client.sendall(b"%d\n" % self.pid)
        with suppress(ConnectionError):
            socket.send_fds(self.control, [len(data).to_bytes(4, "big")], files)
            self.control.sendall(data)

    def relay_exit_code(self) -> bool:
        """Send the command's exit code to the client; return whether the worker is still alive."""
        reply = b""
        with suppress(ConnectionError):
            reply = self.control.recv(16)
        if is_alive := bool(reply):
            write_tag(self.pid, read_tag(os.getpid()))
        else:
            self.control.close()
            reply = b"%d\n" % os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        if self.client is not None:
            with self.client, suppress(ConnectionError):
                self.client.sendall(reply)
            self.client = None
        return is_alive


def _run_worker(control: socket.socket) -> NoReturn:
    """Run commands until one leaves a thread or child behind, then exit with its code."""
    gc.freeze()
    gc.freeze = lambda: None  # Keep each command's garbage collectable.
    with enable_cache(4_000):
        for remaining in reversed(range(_MAX_COMMANDS_PER_WORKER)):
            size, files, _, _ = socket.recv_fds(control, 4, 3)
            if not size:
                os._exit(0)
            data = b""
            while len(data) < int.from_bytes(size, "big"):
                data += control.recv(_MAX_REQUEST_BYTES)
            code = _run_in_process(_adopt_request(json.loads(data), files))
            if not remaining or _has_background_work():
                os._exit(code)
            for number in range(3):  # Release the pipes, so that their readers see the end of file.
                os.dup2(_open_devnull(), number)
            control.sendall(b"%d\n" % code)
    raise AssertionError


def _has_background_work() -> bool:
    """Return whether a command left an active thread or a child process."""
    if any(thread.name not in _IDLE_THREADS for thread in threading.enumerate()):
        return True
    with suppress(ChildProcessError):
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)  # type: ignore[attr-defined, unused-ignore]  # Linux only.
        return True
    return False


@lru_cache
def _open_devnull() -> int:
    return os.open(os.devnull, os.O_RDWR)


def _run_in_process(args: Sequence[str]) -> int:
    """Run a command in this process and return its exit code."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        original = getattr(sys, f"__{name}__")
        options = {"encoding": original.encoding, "errors": original.errors, "closefd": False}

        setattr(sys, name, open(number, original.mode, **options))  # noqa: SIM115
    sys.argv = ["peer", *args]
    try:
        runpy.run_module("peer", run_name="__main__", alter_sys=True)
        code: object = 0
    except SystemExit as exit_request:
        code = exit_request.code or 0
    except BaseException:  # noqa: BLE001 - mimics the interpreter's top level
        traceback.print_exc()
        code = 1
    if not isinstance(code, int):
        print(code, file=sys.stderr)
        code = 1
    sys.stdout.flush()
    sys.stderr.flush()
    gc.collect()  # Close what the command left open, as a process exit would.
    return code


def _adopt_request(request: dict[str, Any], files: Sequence[int]) -> list[str]:
    """Take over a request's descriptors, environment and directory; return its arguments."""
    for number, file in enumerate(files):
        os.dup2(file, number)
        os.close(file)
    os.environ.clear()
    os.environ.update(request["env"])
    tempfile.tempdir = None  # Recompute it from the new environment.
    time.tzset()
    if hub := sys.modules.get("huggingface_hub.constants"):  # It reads the variable only once.
        vars(hub)["HF_HUB_CACHE"] = os.environ.get("HF_HUB_CACHE", "")
    os.umask(request["umask"])
    os.chdir(request["cwd"])
    if command := request.get("command"):
        if request["is_new_session"]:
            os.setsid()
        elif request["is_new_group"]:
            os.setpgid(0, 0)
        if os.isatty(1):
            cast("TextIOWrapper", sys.stdout).reconfigure(line_buffering=True)
        _update_process_table(command)
    return list(request["args"])


def _update_process_table(command: Sequence[str]) -> None:
    """Show this process's command and environment in /proc, where tests look for workers."""
    # Fields 48 to 51 in proc_pid_stat(5) are the bounds of the arguments and of the environment.
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    bounds = [int(field) for field in fields[45:49]]
    variables = [f"{name}={value}" for name, value in os.environ.items()]
    for (start, end), entries in ((bounds[:2], command), (bounds[2:], variables)):
        data = os.fsencode("\0".join(entries)).ljust(end - start, b"\0")
        ctypes.memmove(start, data, end - start - 1)


def _fork_children(server_path: str) -> None:
    """Make the commands of this server start their workers, turns and daemons through it."""
    from peer.engines import environment
    from peer.service.daemon import supervisor

    get_environment()  # Record it before a request replaces it.
    vars(environment)["start_background_process"] = partial(start_detached, server_path=server_path)
    start = partial(start_process, server_path=server_path)
    vars(supervisor)["subprocess"] = SimpleNamespace(**vars(subprocess) | {"Popen": start})


def _exit_quickly(exit_request: SystemExit) -> None:
    """Exit without interpreter teardown, which takes longer than most commands."""
    active_threads = [thread for thread in threading.enumerate() if not thread.daemon]
    if not isinstance(exit_request.code, int | None) or len(active_threads) > 1:
        raise exit_request
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(exit_request.code or 0)


def _cheapen_passphrases() -> None:
    """Lower the Argon2 cost for tests."""
    from peer.home import keys

    keys._ARGON2.update(CHEAP_ARGON2)


if __name__ == "__main__":
    import_all()
    _cheapen_passphrases()
    _warm_up()
    _fork_children(sys.argv[1])
    gc.collect()
    gc.freeze()  # Untouched memory pages stay shared after a fork.
    sys.argv = _serve_requests(sys.argv[1])
    try:
        with enable_cache(4_000):
            runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
        sys.exit()
    except SystemExit as end:
        _exit_quickly(end)
