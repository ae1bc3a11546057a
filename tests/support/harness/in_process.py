"""Run a `peer` command in the test's own process, as unit tests do.

The command gets its own standard streams, environment and working directory. These belong to the
whole process, so only the main thread may run commands in this way.
"""

from __future__ import annotations

import gc
import os
import sys
import tempfile
import time
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, chdir, contextmanager
from pathlib import Path
from typing import IO, NoReturn

import pytest

from peer.__main__ import main
from peer.home import keys, shared_folder
from peer.service.scheduling.host import Host, ToolResult
from tests.support.fork_server import CHEAP_ARGON2


def run_command(
    args: Sequence[str | bytes], stdin: bytes, env: Mapping[str, str], cwd: Path
) -> tuple[int, bytes, bytes]:
    """Run a `peer` command, and return its exit code, stdout and stderr."""
    with ExitStack() as stack:
        files = [stack.enter_context(tempfile.TemporaryFile(buffering=0)) for _ in range(3)]
        files[0].write(stdin)
        files[0].seek(0)
        with _use_streams(files), _use_environment(env), chdir(cwd):
            exit_code = _call_main(args)
        for file in files:
            file.seek(0)
        return exit_code, files[1].read(), files[2].read()


def _call_main(args: Sequence[str | bytes]) -> int:
    with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings():
        # A command leaves it to the end of its process to close files and stop the watchdog.
        warnings.simplefilter("ignore", ResourceWarning)
        patch.setattr(shared_folder, "_exit_when_stalled", lambda share: None)
        # The stubs of the scheduler tools would give the same answer, from a process.
        patch.setattr(Host, "run_tool", lambda *_: ToolResult(1, "", "not in tests"))
        patch.setattr(gc, "freeze", lambda: None)
        patch.setattr(os, "_exit", _raise_exit)
        patch.setattr(keys, "_ARGON2", keys._ARGON2 | CHEAP_ARGON2)
        patch.setattr(tempfile, "tempdir", None)
        patch.setattr(sys, "argv", ["peer", *map(os.fsdecode, args)])
        try:
            return main()
        except SystemExit as request:
            return int(request.code or 0)
        finally:
            gc.enable()
            gc.collect(1)


def _raise_exit(exit_code: int) -> NoReturn:
    raise SystemExit(exit_code)


@contextmanager
def _use_streams(files: Sequence[IO[bytes]]) -> Iterator[None]:
    with ExitStack() as stack:
        for number, name in enumerate(("stdin", "stdout", "stderr")):
            original = os.dup(number)
            stack.callback(os.close, original)
            stack.callback(os.dup2, original, number)
            os.dup2(files[number].fileno(), number)
            mode = "w" if number else "r"
            stream = stack.enter_context(
                open(number, mode, encoding="utf-8", errors="surrogateescape", closefd=False)
            )
            stack.callback(setattr, sys, name, getattr(sys, name))
            setattr(sys, name, stream)
        yield


@contextmanager
def _use_environment(env: Mapping[str, str]) -> Iterator[None]:
    original = _replace_environment(env)
    try:
        yield
    finally:
        _replace_environment(original)


def _replace_environment(env: Mapping[str, str]) -> dict[str, str]:
    original = dict(os.environ)
    for name in original.keys() - env.keys():
        del os.environ[name]
    os.environ.update(env.items() - original.items())
    if hasattr(time, "tzset"):
        time.tzset()
    return original
