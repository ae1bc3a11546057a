"""One attempt at a task: its folder, its log, and what ends it before its time."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from shlex import split
from typing import IO

from peer.core import lock
from peer.core.context import Context
from peer.core.settings import unguarded
from peer.governance.in_force import authorization
from peer.governance.refresh import read_signed_here
from peer.storage.paths import home_of, identities, make_private_folder
from peer.storage.tasks import Task
from peer.tasks import rights
from peer.tasks.queue import LOG, folder_of
from peer.tasks.starting import AGENT, TASK
from peer.tasks.task_branch import WORKSPACE
from peer.worker.choice import API
from peer.worker.outcome import Outcome
from peer.worker.process import Process
from peer.worker.wrap import check_wrap
from protocol import HOUR_MS, canonical
from protocol.tasks import SHELL

WORKDIR = "work"  # in the folder of a task without a repository
IDLE_S = 0.5
_HALT_MS = 5_000
log_bytes_max = 256 * 1024 * 1024  # of a task; what comes later is not written down
# A hook of git that types `peer do` names its own repository.
_DROPPED = ("PEER_NAME", "GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_PREFIX")
_SECRET = re.compile(r"(?i)KEY|TOKEN|SECRET|PASS|CREDENTIAL|AUTH|^PEER_").search
_LOGINS = {"claude": ("ANTHROPIC_", "CLAUDE_"), "codex": ("OPENAI_", "CODEX_")}


class Attempt:
    """What whoever does a task works with. `held`: the lock that its programs are to hold."""

    def __init__(self, peer: Context, task: Task, held: int | None, log: IO[str]) -> None:
        self.peer, self.task, self.held, self._log = peer, task, held, log
        self._asked_ms = peer.clock.monotonic_ms()
        self._beat = self._silent_ms = 0

    @property
    def folder(self) -> str:
        """The folder of its task."""
        return folder_of(self.peer, self.task.id)

    @property
    def name(self) -> str:
        """What stands in the environment of its programs: they can use it as an idempotency key."""
        return name_of(self.peer, self.task)

    @property
    def workdir(self) -> str:
        """The folder in which its programs begin: where it has one, its worktree.

        A sandbox lets them write there. So nothing that we write stands in it: they could put a
        link in its stead, and have us write wherever that leads.
        """
        return os.path.join(self.folder, WORKSPACE if self.task.options.repo else WORKDIR)

    def say(self, text: str) -> None:
        """Add to the log, which people may be watching."""
        with suppress(OSError):  # a full disk does not end what is being done
            if self._log.tell() < log_bytes_max:
                self._log.write(f"{text}\n")
                self._log.flush()

    def over(self) -> Outcome | None:
        """Why this attempt has to end now: it was stopped, or there is an obstacle."""
        now = self.peer.home.tasks.of(self.task.n)
        if now.state != "running" or now.attempt != self.task.attempt:
            return Outcome(fault="stopped", for_good=True)
        passed = self.peer.clock.monotonic_ms() - self._asked_ms
        if passed >= _HALT_MS:
            self._asked_ms += passed
            if why := obstacle(self.peer) or self._unheard(passed):
                # Whoever gave it to me can give it to somebody else at once.
                later = self.peer.clock.wall_ms() + HOUR_MS if self.task.options.keeper else 0
                return Outcome(fault=why, rest_ms=later)
        return None

    def _unheard(self, passed: int) -> str:
        """Whether nobody heard of me for so long that somebody else is about to be given the task.

        A machine that slept has lost no more than a period: who gave it may have slept, too.
        """
        beat = canonical.decode(self.peer.home.state.data("report") or b"{}").get("seq", 0)
        self._silent_ms += min(passed, self.peer.next_beat_ms)
        if beat not in (0, self._beat):
            self._beat, self._silent_ms = beat, 0
        lease = self.task.options.lease
        return "no heartbeat could be placed" if 4 * self._silent_ms > 3 * lease > 0 else ""

    def who(self, speaker: str) -> dict[str, str]:
        """What tells `peer` in its programs for which task it is called, and as whom it speaks."""
        assert self.peer.folder is not None
        return {
            "PEER_HOME": home_of(self.peer.folder), "PEER_NETWORK": self.peer.identity.share,
            AGENT: speaker, TASK: self.name,
        }  # fmt: skip

    def _environment(self, engine: str) -> dict[str, str]:
        """What its programs inherit; where others have a say, no secret but an engine's login."""
        mine, settings = unguarded(os.environ), self.peer.settings
        hidden = {*_DROPPED, *(name for name in mine if "PASSPHRASE" in name.upper())}
        if self._runs_for_others(engine):
            secret = {settings.api.key, settings.telegram.token, *filter(_SECRET, mine)}
            login = {name for name in secret if name.startswith(_LOGINS.get(engine, ()))}
            if engine:
                login |= {*settings.work.secrets.split(), *[settings.api.key] * (engine == API)}
            hidden |= secret - login
        return {name: value for name, value in mine.items() if name not in hidden}

    def _runs_for_others(self, engine: str) -> bool:
        """Whether another peer has a say in what runs: a restricted agent, a check, or a shell."""
        task = self.task
        if engine:
            return rights.reach(self.peer, task) != "own"
        if task.options.check:
            made = canonical.decode(task.made.encode())
            return "by" in made or bool(rights.others(self.peer, task))
        return task.method == SHELL and bool(task.options.keeper)

    def start(
        self, command: Sequence[str], folder: str, engine: str = "", /, **more: str
    ) -> Process:
        """Run a program, behind `work.wrap` where that is set; OSError where it cannot be run."""
        wrap = split(self.peer.settings.work.wrap)
        mine = self._environment(engine) | self.who(speaker(self.peer)) | more
        if wrap and self.held is not None:
            check_wrap(wrap, folder, mine, self.held)
        words = [word.replace("\0", "") for word in command]  # which no program can be given
        return Process([*wrap, *words], folder, mine, self.held, wrap)


def obstacle(peer: Context) -> str:
    """Why this peer may do no tasks now, as far as this machine knows; empty where it may."""
    read_signed_here(peer)
    if authorization(peer).halted:
        return "halted by a steward"
    return "moved to another machine" if peer.home.state.text("moved") else ""


def name_of(peer: Context, task: Task) -> str:
    """An attempt as programs see it: whose task, which, and which attempt."""
    return f"{peer.address}/{task.id}:{task.attempt}"


def speaker(peer: Context, engine: str = "") -> str:
    """The address as which the programs of a task speak; empty where they can write to nobody.

    A person's mailbox lends its name to none: there it is the peer that an engine is connected as.
    """
    if not authorization(peer).is_mailbox:
        return peer.address
    assert peer.folder is not None
    mine, people = peer.identity, (peer.name, *authorization(peer).mailboxes)
    for _, other in identities(home_of(peer.folder), "peers", engine, faults=[]):
        here = (other.cluster, other.network) == (mine.cluster, mine.network)
        if here and other.name not in people:
            return other.address
    return ""


@contextmanager
def attempt(peer: Context, slot: int, task: Task) -> Iterator[Attempt]:
    """An attempt with its folder, log and lock."""
    folder = folder_of(peer, task.id)
    make_private_folder(folder if task.options.repo else os.path.join(folder, WORKDIR))
    assert peer.folder is not None
    with (
        open(os.path.join(folder, LOG), "a", encoding="utf-8", errors="replace") as log,
        lock.inheritable(peer.folder, f"agent-{slot}.lock") as held,
    ):
        yield Attempt(peer, task, held, log)


def listen(
    process: Process, hear: Callable[[str], None], over: Callable[[], Outcome | None]
) -> Outcome | None:
    """Hear what a program prints until it ends; `over` is asked all the while, and can end it."""
    try:
        for line in process.lines(IDLE_S):
            if line is not None:
                hear(line)
            if (why := over()) is not None:
                return why
    finally:  # also where the disk of this home is full
        process.end()
    return None
