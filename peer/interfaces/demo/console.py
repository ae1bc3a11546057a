"""Run a machine's `peer` commands one after the other, in one process.

Imports take most of a short command's time, and the demo has fifty commands. Turns still get
processes of their own. Each line of stdin is a JSON list of the clock's lag and the arguments. The
reply is a line with the process ID, the exit code, and the command's stdout and stderr.
"""

from __future__ import annotations

import gc
import json
import os
import runpy
import sys
from collections.abc import Sequence
from contextlib import redirect_stderr, redirect_stdout
from tempfile import TemporaryFile

from peer.interfaces.demo.past import set_clock_back


def _run_command(arguments: Sequence[str]) -> tuple[object, str, str]:
    code: object = 0
    sys.argv = ["peer", *arguments]
    with (
        TemporaryFile("w+", encoding="utf-8", dir=os.curdir) as stdout,
        TemporaryFile("w+", encoding="utf-8", dir=os.curdir) as stderr,
    ):
        with redirect_stdout(stdout), redirect_stderr(stderr):
            try:
                runpy.run_module("peer", run_name="__main__", alter_sys=True)
            except SystemExit as exit_request:
                code = exit_request.code
        gc.unfreeze()
        gc.collect()  # This closes what the command has left open, as its exit would.
        stdout.seek(0)
        stderr.seek(0)
        return code, stdout.read(), stderr.read()


def main() -> None:
    """Serve commands until stdin ends."""
    lag_ms = 0
    set_clock_back(lambda: lag_ms)
    with open(os.dup(0), "rb") as requests, open(os.dup(1), "wb") as replies:
        with open(os.devnull, "r+b") as null_device:  # No command or child may use the pipes.
            os.dup2(null_device.fileno(), 0)
            os.dup2(null_device.fileno(), 1)
        for line in requests:
            lag_ms, arguments = json.loads(line)
            replies.write(f"{json.dumps([os.getpid(), *_run_command(arguments)])}\n".encode())
            replies.flush()


if __name__ == "__main__":
    main()
