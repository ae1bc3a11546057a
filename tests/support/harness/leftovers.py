"""A pytest plugin that fails a test that leaves a process behind, and ends that process.

The check follows the teardown of the fixtures, and sees only processes with this run's tags.

- Services, workers and turns are meant to outlive the command that starts them. They are ended
  with all that they run, and fail no test. So are the readers of a git remote that a test has open.
- Any other process gets `--leftover-timeout` seconds to exit.
- A module's fixture may hold a process that one of its tests has started, so such a module is
  checked after its last test. Until then, only the services, workers and turns of each test's
  `tmp_path` are ended. The processes of session fixtures are checked at the end of the run.
- A server that exits with the test process is started under `record_tags(permanent_tags)`.
"""

from __future__ import annotations

import gc
import os
import re
import shlex
import sys
from collections.abc import Generator
from contextlib import suppress
from typing import Any

import psutil
import pytest

from tests.support.harness.process_tags import (
    create_tag,
    permanent_tags,
    read_tag,
    record_tags,
    use_tag,
)
from tests.support.harness.tiers import may_start_processes
from tests.support.polling import WaitTimeoutError, wait_until
from tests.support.processes import (
    add_descendants,
    end_processes,
    list_tagged_processes,
    read_arguments,
)

# Python with its options, perhaps the launcher, and then the script `peer` or one of its modules.
_PEER_COMMAND = re.compile(
    r"[^\0]*python[^\0/]*\0([^\0]*\0){0,6}?([^\0]*/)?peer(\.\w+)*(\0|$)", re.IGNORECASE
)
# `multiprocessing` starts these on first use, and they exit with the test process.
_LIBRARY_SERVERS = ("from multiprocessing.resource_tracker ", "from multiprocessing.forkserver ")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--leftover-timeout",
        type=float,
        default=30,
        help="seconds that a test's processes may take to exit after it (default: 30)",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(_LeftoverCheck(config.getoption("leftover_timeout")))


class _LeftoverCheck:
    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._session_tags: set[int] = set()
        self._has_module_fixture = False
        self._is_check_due = False

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self._is_check_due |= may_start_processes(item)
        with use_tag(create_tag()):
            return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef[Any]
    ) -> Generator[None, object, object]:
        self._has_module_fixture |= fixturedef.scope in ("class", "module")
        if fixturedef.scope not in ("package", "session"):
            return (yield)
        with record_tags(self._session_tags):
            return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None]:
        try:
            return (yield)
        finally:
            if nextitem is None:
                self._session_tags.clear()
                self._is_check_due = True
                self._check("this test or a fixture of its module or session")
            elif not self._has_module_fixture:
                self._check("this test")
            elif nextitem.path != item.path:
                self._check("a test or fixture of this module")
            elif directory := getattr(item, "funcargs", {}).get("tmp_path"):
                end_processes(lambda: self._list_background_processes(str(directory)))

    def pytest_sessionfinish(self) -> None:
        """End the processes of an interrupted run."""
        self._session_tags.clear()
        end_processes(self._list_processes)

    def _check(self, culprit: str) -> None:
        self._has_module_fixture = False
        if not self._is_check_due:
            return
        self._is_check_due = False
        if "peer.home.git_remote.mirror" in sys.modules and self._list_leftovers():
            _close_git_readers()
        with suppress(WaitTimeoutError):
            wait_until(lambda: not self._list_leftovers(), timeout_s=self._timeout_s)
            return
        commands = [shlex.join(read_arguments(process)) for process in self._list_leftovers()]
        end_processes(self._list_processes)
        if commands:
            pytest.fail(
                f"{culprit} left processes behind; end them with `tests.support.processes`:\n"
                + "\n".join(commands),
                pytrace=False,
            )

    def _list_leftovers(self) -> list[psutil.Process]:
        """End the product's background processes, and return the others."""
        if not self._list_processes():
            return []
        end_processes(self._list_background_processes)
        return self._list_processes()

    def _list_processes(self) -> list[psutil.Process]:
        return [
            process
            for process in list_tagged_processes()
            if read_tag(process.pid) not in self._session_tags | permanent_tags
            and not any(word.startswith(_LIBRARY_SERVERS) for word in read_arguments(process))
        ]

    def _list_background_processes(self, argument: str = "") -> list[psutil.Process]:
        """Return the detached `peer` processes with a text in their arguments, and all they run."""
        processes = self._list_processes()
        trees = add_descendants(
            process for process in processes if _is_detached_peer(process, argument)
        )
        leaders = {process.pid for process in trees}
        return trees + [process for process in processes if _get_session(process) in leaders]


def _close_git_readers() -> None:
    """End the `git cat-file` that an open git remote keeps until it is garbage collected."""
    mirror_type = sys.modules["peer.home.git_remote.mirror"].RemoteMirror
    for mirror in [each for each in gc.get_objects() if type(each) is mirror_type]:
        mirror.close_readers()


def _is_detached_peer(process: psutil.Process, argument: str) -> bool:
    command = "\0".join(read_arguments(process))
    is_match = argument in command and _PEER_COMMAND.match(command) is not None
    return is_match and _get_session(process) == process.pid


def _get_session(process: psutil.Process) -> int:
    """Return the ID of a process's session. Where there are none, each process leads its own."""
    with suppress(OSError, AttributeError):
        return os.getsid(process.pid)
    return process.pid
