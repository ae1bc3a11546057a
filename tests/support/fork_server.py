"""Processes of `peer` that are forked from one which has imported everything already.

`python -m peer status` takes 0.3 s, of which nearly all is importing; a test that types thirty
commands waits for that and nothing else. A command that is forked is a process like any other, with
descriptors, environment and directory of its own; only its modules were imported before, and what
is made at first use, such as pydantic's validators, is made. Run as a program, this is the process
that forks: for each connection to the socket one command.
"""

from __future__ import annotations

import atexit
import gc
import json
import os
import runpy
import select
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Collection, Mapping, Sequence
from contextlib import redirect_stderr, redirect_stdout, suppress
from functools import lru_cache
from importlib import import_module
from pathlib import Path
from pkgutil import walk_packages
from typing import Any, NoReturn

from soma_protocol.cache import enable_cache

ROOT = Path(__file__).resolve().parents[2]
# What an interpreter reads of its environment when it starts; and who measures wants all of it.
_STARTUP_VARIABLES = ("PYTHON", "COVERAGE", "LC_", "LANG")
_MAX_REQUEST_BYTES = 1 << 20
_LONG_RUNNING_ARGS = frozenset(("run", "work", "mcp", "simulate", "--watch"))  # who stays
_MAX_COMMANDS_PER_WORKER = (
    100  # of one process, which keeps a sleeping thread for each share it has opened
)
_IDLE_THREADS = ("MainThread", "share-deadline")


def can_fork(env: Mapping[str, str]) -> bool:
    """Whether a process in this environment may be a forked one."""
    ours = get_environment()
    return all(
        env.get(name) == ours.get(name)
        for name in env.keys() | ours.keys()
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
    """Exit code, output and errors of `peer words…`; TimeoutError after so many seconds.

    The streams of the numbers in `full` lie on a full disk.
    """
    with (
        tempfile.TemporaryFile() as given,
        tempfile.TemporaryFile() as out,
        tempfile.TemporaryFile() as err,
        open("/dev/full" if full_disk_fds else os.devnull, "wb") as disk,
        socket.socket(socket.AF_UNIX) as line,
    ):
        given.write(stdin)
        given.seek(0)
        line.connect(start_server())
        line.settimeout(timeout_s)
        asked = {
            "words": list(map(os.fsdecode, args)),
            "env": dict(env),
            "cwd": str(cwd),
            "umask": _get_umask(),
        }
        streams = enumerate((given, out, err))
        files = [(disk if number in full_disk_fds else file).fileno() for number, file in streams]
        socket.send_fds(line, [json.dumps(asked).encode()], files)
        line.shutdown(socket.SHUT_WR)
        said = line.makefile("rb")
        process = int(said.readline())
        try:
            code = int(said.readline())
        except TimeoutError:
            os.kill(process, signal.SIGKILL)
            raise
        out.seek(0)
        err.seek(0)
        return code, out.read(), err.read()


_umask_lock = threading.Lock()


def _get_umask() -> int:
    with _umask_lock:  # two threads at once would see the 0 of each other
        os.umask(mask := os.umask(0))
    return mask


@lru_cache
def get_environment() -> dict[str, str]:
    """What makes an interpreter start as where peer is installed."""
    mine = {"PYTHONPATH": str(ROOT)}
    if os.environ.get("PYTHONDONTWRITEBYTECODE"):  # as where it is installed: compiled once
        folder = tempfile.mkdtemp(prefix="warm-bytecode-")
        atexit.register(shutil.rmtree, folder, ignore_errors=True)
        mine |= {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": folder}
    return {**os.environ, **mine}


@lru_cache
def start_server() -> str:
    """The socket of the process that forks; that ends when this one does.

    Who runs commands in threads asks for it before.
    """
    path = os.path.join(tempfile.mkdtemp(prefix="warm-"), "socket")
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.support.fork_server", path],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=get_environment(),
        cwd=ROOT,
    )
    assert process.stdout is not None
    assert process.stdout.readline() == b"ready\n"
    atexit.register(process.communicate)
    return path


def import_all() -> None:
    """Every module of ours that this system can import."""
    import peer
    import soma_protocol
    import soma_registry

    for package in (soma_protocol, soma_registry, peer):
        for module in walk_packages(package.__path__, f"{package.__name__}."):
            if not module.name.endswith("__main__"):
                with suppress(ImportError):  # what belongs to another system
                    import_module(module.name)


_WARM_UP_COMMANDS = """
    network create SHARE --cluster lab --steward kay --no-passphrase
    join SHARE --name core
    join SHARE --name scout
    admit core
    admit scout
    tick --all
    send --as core scout hello
    share --as core copper-conducts --topic metal
    ask --as scout what-conducts? --topic metal
    tick --all
    tick --all
    inbox --as scout --json
    status --as core --json
    peers --as core
    network show
"""


def _warm_up() -> None:
    """Type common commands once, so that no forked one has to build what they build."""
    from peer.cli import main

    before = dict(os.environ)
    with tempfile.TemporaryDirectory() as base, open(os.devnull, "w") as nowhere:
        os.environ["PEER_HOME"] = os.path.join(base, "home")
        for line in _WARM_UP_COMMANDS.strip().splitlines():
            words = [os.path.join(base, "share") if w == "SHARE" else w for w in line.split()]
            with redirect_stdout(nowhere), redirect_stderr(nowhere):
                code = main(words)
            assert code == 0, line
    os.environ.clear()
    os.environ.update(before)


def _serve_requests(path: str) -> list[str]:
    """Have a process run what each connection asks for; in a fresh one, gives the words for it."""
    server = socket.socket(socket.AF_UNIX)
    server.bind(path)
    server.listen()
    os.write(1, b"ready\n")
    running: dict[int, tuple[int, socket.socket]] = {}  # by what tells that a process ended
    typist: _Worker | None = None
    while True:
        busy = [typist.control] if typist and typist.client else []
        ready, _, _ = select.select([server, sys.stdin, *running, *busy], [], [])
        if sys.stdin in ready:
            os._exit(0)  # whoever asked is gone
        if typist and typist.control in ready and not typist.relay_exit_code():
            typist = None
        for ended in running.keys() & ready:
            process, line = running.pop(ended)
            os.close(ended)
            status = os.waitpid(process, 0)[1]
            line.sendall(b"%d\n" % os.waitstatus_to_exitcode(status))
            line.close()
        if server not in ready:
            continue
        lines = [server, *(one for _, one in running.values())]
        typist = typist or _Worker(lines)
        line, _ = server.accept()
        data, files, _, _ = socket.recv_fds(line, _MAX_REQUEST_BYTES, 3)
        while part := line.recv(_MAX_REQUEST_BYTES):
            data += part
        asked = json.loads(data)
        if typist.client is None and _LONG_RUNNING_ARGS.isdisjoint(asked["words"]):
            typist.submit(line, data, files)
        elif process := os.fork():
            line.sendall(b"%d\n" % process)
            running[os.pidfd_open(process)] = process, line
        else:
            for mine in filter(None, (line, typist.client, typist.control, *lines)):
                mine.close()
            return _adopt_request(asked, files)
        for file in files:
            os.close(file)


class _Worker:
    """The process in which short commands run, one after the other, as its parent sees it."""

    def __init__(self, sockets: Sequence[socket.socket]) -> None:
        self.control, far = socket.socketpair()
        self.client: socket.socket | None = None  # of whoever waits for the command under way
        self.pid = os.fork()
        if self.pid == 0:
            for mine in (self.control, *sockets):
                mine.close()
            _run_worker(far)
        far.close()

    def submit(self, client: socket.socket, data: bytes, files: Sequence[int]) -> None:
        """Have it run a command."""
        self.client = client
        client.sendall(b"%d\n" % self.pid)
        socket.send_fds(self.control, [len(data).to_bytes(4, "big")], files)
        self.control.sendall(data)

    def relay_exit_code(self) -> bool:
        """Pass on how the command ended; False if the process ended with it."""
        assert self.client is not None
        said = self.control.recv(16)
        if not said:
            self.control.close()
            status = os.waitpid(self.pid, 0)[1]
            self.client.sendall(b"%d\n" % os.waitstatus_to_exitcode(status))
        else:
            self.client.sendall(said)
        self.client.close()
        self.client = None
        return bool(said)


def _run_worker(control: socket.socket) -> NoReturn:
    """Run what is asked for, until a command leaves something going on: then end as it would."""
    gc.freeze()
    gc.freeze = lambda: None  # what a command leaves is to be found
    with enable_cache(4_000):
        for left in reversed(range(_MAX_COMMANDS_PER_WORKER)):
            size, files, _, _ = socket.recv_fds(control, 4, 3)
            if not size:
                os._exit(0)
            data = b""
            while len(data) < int.from_bytes(size, "big"):
                data += control.recv(_MAX_REQUEST_BYTES)
            code = _run_in_process(_adopt_request(json.loads(data), files))
            if not left or _has_background_work():
                os._exit(code)
            for number in range(3):  # a pipe ends when nobody holds it any more
                os.dup2(_open_devnull(), number)
            control.sendall(b"%d\n" % code)
    raise AssertionError


def _has_background_work() -> bool:
    """Whether a command has left a thread that works, or a process."""
    if any(one.name not in _IDLE_THREADS for one in threading.enumerate()):
        return True
    with suppress(ChildProcessError):
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        return True
    return False


@lru_cache
def _open_devnull() -> int:
    return os.open(os.devnull, os.O_RDWR)


def _run_in_process(args: Sequence[str]) -> int:
    """Run a command in this process; its exit code."""
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        first = getattr(sys, f"__{name}__")
        how = {"encoding": first.encoding, "errors": first.errors, "closefd": False}
        setattr(sys, name, open(number, first.mode, **how))  # noqa: SIM115 - until the next command
    sys.argv = ["peer", *args]
    try:
        runpy.run_module("peer", run_name="__main__", alter_sys=True)
        code: object = 0
    except SystemExit as end:
        code = end.code or 0
    except BaseException:  # noqa: BLE001 - as the interpreter does at its end
        traceback.print_exc()
        code = 1
    if not isinstance(code, int):
        print(code, file=sys.stderr)
        code = 1
    sys.stdout.flush()
    sys.stderr.flush()
    gc.collect()  # what it held open is let go, as when a process ends
    return code


def _adopt_request(request: dict[str, Any], files: Sequence[int]) -> list[str]:
    for number, file in enumerate(files):
        os.dup2(file, number)
        os.close(file)
    os.environ.clear()
    os.environ.update(request["env"])
    tempfile.tempdir = None  # is found again, by this environment
    time.tzset()
    os.umask(request["umask"])
    os.chdir(request["cwd"])
    return list(request["words"])


def _exit_quickly(end: SystemExit) -> None:
    """Leave at once, because taking all the modules down again takes longer than most commands."""
    awaited = [one for one in threading.enumerate() if not one.daemon]
    if not isinstance(end.code, int | None) or len(awaited) > 1:
        raise end
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(end.code or 0)


def _cheapen_passphrases() -> None:
    """What a guess costs stands in each key file; `unit/test_keys.py` holds it to its price."""
    from peer.core import keys

    keys._ARGON2.update(iterations=1, lanes=1, memory_kib=64)


if __name__ == "__main__":
    import_all()
    _cheapen_passphrases()
    _warm_up()
    gc.collect()
    gc.freeze()  # pages that nobody touches are never copied
    sys.argv = ["peer", *_serve_requests(sys.argv[1])]
    try:
        runpy.run_module("peer", run_name="__main__", alter_sys=True)
    except SystemExit as end:
        _exit_quickly(end)
