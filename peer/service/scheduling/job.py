"""Describe a home's scheduled job, independently of any system scheduler."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Sequence
from hashlib import sha256
from typing import NamedTuple

from peer.home.marks import JOB_INTERVAL_MS
from peer.home.version import PEER_COMMAND
from peer.service.scheduling.host import Host
from peer.service.scheduling.service import LOG_FILE
from soma_protocol.errors import UsageError

LABEL_PREFIX = "soma-peer-"
INTERVAL_MINUTES = JOB_INTERVAL_MS // 60_000
DESCRIPTION = "Scheduled sync of soma-network"


class Job(NamedTuple):
    """A job's name in the scheduler, its command, and the directory for its files."""

    label: str
    command: tuple[str, ...]
    home: str

    @property
    def log(self) -> str:
        """The output file, for schedulers that have no log of their own."""
        return os.path.join(self.home, LOG_FILE)


def build_job(home: str) -> Job:
    """Return the job that this installation schedules for a home."""
    home = os.path.abspath(home)
    label = LABEL_PREFIX + sha256(os.fsencode(os.path.realpath(home))).hexdigest()[:12]
    return Job(label, (*PEER_COMMAND, "tick", "--scheduled", "--home", home), home)


def require_printable(words: Sequence[str]) -> None:
    """Raise `UsageError` if a path has a control character, which no scheduler's file can hold."""
    for word in words:
        if any(ord(char) < 32 or ord(char) == 127 for char in word):
            raise UsageError(f"{word!r} contains a control character", "rename that path")


class Scheduler(ABC):
    """A system scheduler such as cron. A method raises `SchedulerError` if the scheduler fails."""

    name: str
    tool: str  # The program that manages it.

    def __init__(self, host: Host) -> None:
        self.host = host

    def find_problem(self) -> str | None:
        """Return why this scheduler cannot be used on this machine and how to fix it, or None."""
        return None if self.host.has_tool(self.tool) else f"`{self.tool}` is not installed"

    @abstractmethod
    def list_jobs(self) -> dict[str, tuple[str, ...]]:
        """Return the commands of this program's jobs for any home, by label; () if damaged."""

    @abstractmethod
    def is_current(self, job: Job) -> bool:
        """Return whether the job is active, and installed exactly as `install` would do it."""

    @abstractmethod
    def install(self, job: Job) -> None:
        """Install or replace the job, and activate it."""

    @abstractmethod
    def remove(self, label: str) -> None:
        """Remove an installed job. A running tick may finish."""

    def list_notes(self) -> list[str]:
        """Return the conditions under which the job does not run, each with any remedy."""
        return []

    def describe_log(self, job: Job) -> str:
        """Return the job's log file, or a command that shows its output."""
        return job.log
