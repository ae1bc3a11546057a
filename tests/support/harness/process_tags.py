"""Tag processes with a number that all of their descendants inherit, even detached ones.

On Linux, the tag is the soft limit on file locks. The kernel does not enforce that limit, and it
survives `setsid`, a cleared environment and a sandbox. Unlike a subreaper, it leaves no zombies and
changes no parent. Elsewhere the tag is an environment variable, which a process can drop.

Tags begin with a random number, so a test process recognises only the processes that it started.
"""

from __future__ import annotations

import itertools
import os
import secrets
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import psutil

NO_TAG = -1  # This is also `RLIM_INFINITY`.
_VARIABLE = "TEST_PROCESS_TAG"
_RLIMIT_LOCKS = 10  # From <asm-generic/resource.h>.
_FIRST_TAG = (1 + secrets.randbits(38)) << 24
OWN_TAGS = range(_FIRST_TAG, _FIRST_TAG + (1 << 24))
permanent_tags: set[int] = set()  # Those of servers that exit with the test process.
_unused_tags = itertools.count(_FIRST_TAG)

if sys.platform == "linux":
    import resource

    def read_tag(pid: int) -> int:
        """Return a process's tag, or `NO_TAG` if it has none, has exited or is another user's."""
        try:
            return resource.prlimit(pid, _RLIMIT_LOCKS)[0]
        except OSError:
            return NO_TAG

    def write_tag(pid: int, tag: int) -> None:
        """Tag a process and its future children, unless it has exited."""
        with suppress(OSError):
            resource.prlimit(pid, _RLIMIT_LOCKS, (tag, resource.RLIM_INFINITY))

else:

    def read_tag(pid: int) -> int:
        """Return a process's tag, or `NO_TAG` if it has none, has exited or is another user's."""
        with suppress(psutil.Error, OSError, ValueError):
            variables = os.environ if pid == os.getpid() else psutil.Process(pid).environ()
            return int(variables.get(_VARIABLE, NO_TAG))
        return NO_TAG

    def write_tag(pid: int, tag: int) -> None:
        """Tag the future children of this process, which must have the given PID."""
        assert pid == os.getpid()
        os.environ[_VARIABLE] = str(tag)


def create_tag() -> int:
    """Return a tag from `OWN_TAGS` that is greater than all earlier ones."""
    return next(_unused_tags)


@contextmanager
def use_tag(tag: int) -> Iterator[None]:
    """Tag the processes that start within the block."""
    previous = read_tag(os.getpid())
    write_tag(os.getpid(), tag)
    try:
        yield
    finally:
        write_tag(os.getpid(), previous)


@contextmanager
def record_tags(tags: set[int]) -> Iterator[None]:
    """Give new tags to the processes that start within the block, and add those to a set."""
    first_tag = create_tag()
    try:
        with use_tag(first_tag):
            yield
    finally:
        tags.update(range(first_tag, create_tag()))
