"""Somebody who reads a page and types what it says, with a machine of their own.

One shell for a page, so that folders and variables stay; `peer` in it is a process that is forked
from one which has imported everything (`tests.support.fork_server`).
"""

from __future__ import annotations

import atexit
import difflib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path

from peer.core.lock import is_held
from tests.docs.pages import ROOT, Step, ids, learn, refreshed, renamed, same, steps
from tests.support import fork_server, homes

HOME = "/home/kay"  # what pages call the home of who reads them
QUICKSTART = ROOT / "docs" / "quickstart.md"
FROM_NOTHING = (ROOT / "README.md", QUICKSTART, *(ROOT / "docs" / "internals").iterdir())
_END = "\x1e"

# Asks the process that forks, see `warm.run`; what is interrupted at the keyboard runs by itself.
# What `json` and `socket` would do for it takes longer to import than most commands take.
_PEER = """#!{python} -IS
import os, sys
from _json import encode_basestring_ascii as text
from _socket import AF_UNIX, SCM_RIGHTS, SHUT_WR, SOL_SOCKET, socket
if os.environ.get("INTERRUPTED"):
    os.execv(sys.executable, [sys.executable, "-m", "peer", *sys.argv[1:]])
line = socket(AF_UNIX)
line.connect({socket!r})
streams = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
line.sendmsg([b" "], [(SOL_SOCKET, SCM_RIGHTS, streams)])
words = ",".join(map(text, sys.argv[1:]))
env = ",".join(text(name) + ":" + text(value) for name, value in os.environ.items())
asked = '{{"words":[%s],"env":{{%s}},"cwd":%s,"umask":18}}' % (words, env, text(os.getcwd()))
line.sendall(asked.encode())
line.shutdown(SHUT_WR)
said = b""
while said.count(b"\\n") < 2:
    said += line.recv(99)
sys.exit(int(said.split()[1]))
"""
# Nothing may reach the schedulers of this machine: there is no systemd, and a crontab of their own.
_SYSTEMCTL = "#!/bin/sh\necho 'no bus' >&2\nexit 1\n"
_CRONTAB = """#!/bin/sh
[ "$1" != -l ] && exec cat > "$HOME/.crontab"
[ ! -e "$HOME/.crontab" ] || exec cat "$HOME/.crontab"
"""


class FailedError(Exception):
    """A command failed that a reader expects to succeed."""


@dataclass
class Reader:
    """Reads one page from its beginning; `known` is what its ids are in this run."""

    folder: Path
    known: dict[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        tools = [str(self.folder.parent / "bin"), os.path.dirname(sys.executable), "/usr/bin:/bin"]
        environment = {
            **{
                name: value
                for name, value in fork_server.get_environment().items()
                if name != "PEER_HOME"
            },
            "HOME": str(self.folder),
            "TMPDIR": str(self.folder),
            "PATH": ":".join(tools),
            "TZ": "UTC",
            "LOGNAME": "kay",
            "COLUMNS": "100",
            "PEER_CHECKS_DISK_WARN_PERCENT": "0",  # how full this machine's disk is
            "PEER_WORK_SANDBOX": "off",  # The pages must read the same without a sandbox.
        }
        self.shell = subprocess.Popen(
            ["bash", "--noprofile", "--norc"],
            cwd=self.folder,
            env=environment,
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )

    def type(self, command: str) -> tuple[str, int]:
        """What a command prints, as on a terminal, and its exit code."""
        assert self.shell.stdin is not None
        assert self.shell.stdout is not None
        command = command.replace(HOME, str(self.folder))
        self.shell.stdin.write(f"{{ {command}\n}} </dev/null\nprintf '\\n{_END}%d\\n' $?\n")
        self.shell.stdin.flush()
        printed = ""
        for line in self.shell.stdout:
            if line.startswith(_END):
                return printed[:-1].replace(str(self.folder), HOME), int(line[1:])
            printed += line
        raise AssertionError(f"the shell ended: {printed}")

    def do(self, step: Step) -> str | None:
        """Do it; the text that the page should show instead, if it shows something else."""
        if step.makes:
            self.type(f"cat > {step.makes} <<'EOF-OF-FILE'\n{step.command}EOF-OF-FILE")
            return None
        command = renamed(step.command, self.known)
        shown = "\n".join(step.shown)
        if interrupted := shown.endswith("^C"):
            command = f"INTERRUPTED=1 timeout --signal=INT 3 {command}"
        printed, code = self.type(command)
        printed = printed.rstrip("\n") + ("\n^C" if interrupted else "")
        failed = code != 0 and not interrupted
        if failed and not any(line.startswith("peer: ") for line in step.shown):
            raise FailedError(f"$ {command}\n{printed}\n(exit {code})")
        if shown in ("", "…") or same(shown, printed, self.known):
            return None
        for name, real in zip(ids(shown), ids(printed), strict=False):
            learn(name, real, self.known)
        printed = renamed(printed, {real: name for name, real in self.known.items()})
        return refreshed(step.shown, printed)

    def close(self) -> None:
        """Leave the shell."""
        self.shell.communicate()


def read(page: Path, write: bool = False) -> list[str]:
    """Do what a page says; where it shows something else than what is printed, in words.

    `write`: the page is made to show what is printed.
    """
    text = page.read_text(encoding="utf-8")
    if not steps(text):
        return []
    before = None if page in FROM_NOTHING else _after_the_quickstart()
    home = _base() / "kay"
    shutil.rmtree(home, ignore_errors=True)
    if before is None:
        home.mkdir()
    else:
        shutil.copytree(before, home)
    reader = Reader(home)
    lines = text.split("\n")
    wrong = []
    done = []
    for step in steps(text):
        try:
            done.append((step, reader.do(step)))
        except FailedError as error:
            wrong.append(f"{_place(page, step)}: {error}")
            break
    reader.close()
    _wait_for_workers(home)
    if any(map(_has_work_ahead, home.rglob("home.db"))):
        wrong.append(f"{page.name} leaves a task that a worker would stay for; `peer task stop` it")
    for step, should in reversed(done):  # what stands above keeps its line
        if should is None:
            continue
        start = step.line + step.command.count("\n")
        lines[start : start + len(step.shown)] = now = should.split("\n")
        changed = [line for line in difflib.ndiff(step.shown, now) if line[0] in "-+"]
        wrong.append("\n".join([f"{_place(page, step)}: $ {step.command}", *changed]))
    if write and wrong:
        page.write_text("\n".join(lines), encoding="utf-8")
    return wrong[::-1]


def _wait_for_workers(home: Path) -> None:
    """Give workers time to end, because the next page deletes and reuses their directory."""
    deadline = time.monotonic() + 30
    for path in list(home.rglob("worker-*.lock")):
        while is_held(str(path.parent), path.name) and time.monotonic() < deadline:
            time.sleep(0.1)


def _has_work_ahead(database: Path) -> bool:
    with homes.open_database(database) as db:
        return homes.has_recurring_task(db)


def _place(page: Path, step: Step) -> str:
    return f"{page.relative_to(ROOT)}:{step.line}"


@lru_cache
def _base() -> Path:
    base = Path(tempfile.mkdtemp(prefix="docs-"))
    atexit.register(shutil.rmtree, base, ignore_errors=True)
    (base / "bin").mkdir()
    peer = _PEER.format(python=sys.executable, socket=fork_server.start_server())
    for name, text in (("peer", peer), ("crontab", _CRONTAB), ("systemctl", _SYSTEMCTL)):
        (base / "bin" / name).write_text(text)
        (base / "bin" / name).chmod(0o755)
    return base


@lru_cache
def _after_the_quickstart() -> Path:
    """The home of somebody who has read it: where every other page goes on."""
    read(QUICKSTART)
    return Path(shutil.copytree(_base() / "kay", _base() / "after"))
