"""The one place that looks at this machine's schedulers and changes them.

Tools have a short time limit and a plain locale. What somebody else wrote is kept byte for byte.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from peer.core.programs import find_program, restrict_search_path
from peer.scheduling.plan import InstallStep, RemoveFile, RunCommand, SchedulerError
from peer.storage.paths import expand_user_path

TOOL_TIMEOUT_S = 10


class ToolResult(NamedTuple):
    """How a tool ended; `code` 127: it is not there, 124: it did not end in time."""

    exit_code: int
    stdout: str
    stderr: str

    @property
    def error_summary(self) -> str:
        """Its complaint in one line."""
        return " ".join((self.stderr or self.stdout).split())[:300] or f"exit code {self.exit_code}"


class Host:
    """A user's account on this machine."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        """`environment`: where the account keeps its files, and where tools are found."""
        self.environment = {**environment, "LC_ALL": "C"}
        self.home = environment.get("HOME") or expand_user_path("~")
        self.config_directory = environment.get("XDG_CONFIG_HOME") or os.path.join(
            self.home, ".config"
        )

    @property
    def user_id(self) -> int:
        """The number of the account; 0 where accounts have none."""
        return os.getuid() if hasattr(os, "getuid") else 0

    def has_tool(self, tool: str) -> bool:
        """Whether a tool is installed."""
        return find_program(tool, self.environment.get("PATH")) is not None

    def run_tool(self, argv: Sequence[str], stdin: str | None = None) -> ToolResult:
        """Run a tool; it never raises."""
        tool = find_program(argv[0], self.environment.get("PATH"))
        if tool is None:
            return ToolResult(127, "", f"{argv[0]} is not installed")
        try:
            done = subprocess.run(
                [tool, *argv[1:]],
                input=b"" if stdin is None else stdin.encode("utf-8", "surrogateescape"),
                capture_output=True,
                env=restrict_search_path(self.environment),
                timeout=TOOL_TIMEOUT_S,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return ToolResult(124, "", f"{argv[0]} did not answer within {TOOL_TIMEOUT_S} s")
        except OSError as error:
            return ToolResult(126, "", f"{argv[0]} cannot be run ({error.strerror})")
        out, err = (text.decode("utf-8", "surrogateescape") for text in (done.stdout, done.stderr))
        return ToolResult(done.returncode, out, err)

    def read_file(self, path: str, encoding: str = "utf-8") -> str | None:
        """The text of a file; None where there is none, or no text."""
        try:
            with open(path, encoding=encoding, newline="") as file:
                return file.read()
        except (OSError, UnicodeError):
            return None

    def apply_steps(self, steps: Sequence[InstallStep]) -> None:
        """Do them in order; SchedulerError at the first that fails. All can be done again."""
        for step in steps:
            try:
                self._apply_step(step)
            except OSError as error:
                raise SchedulerError(
                    f"{error.filename} cannot be changed ({error.strerror}); check who owns it"
                ) from error

    def _apply_step(self, step: InstallStep) -> None:
        if isinstance(step, RunCommand):
            done = self.run_tool(step.argv, step.stdin)
            if done.exit_code and not step.may_fail:
                raise SchedulerError(
                    f"`{' '.join(step.argv)}` failed: {done.error_summary}; mend that and run it again,"
                    " or choose another scheduler with --with"
                )
        elif isinstance(step, RemoveFile):
            with suppress(FileNotFoundError):
                os.unlink(step.path)
        else:
            os.makedirs(os.path.dirname(step.path), exist_ok=True)
            new = f"{step.path}.{os.getpid()}.new"
            try:
                with open(new, "w", encoding=step.encoding, newline="") as file:
                    file.write(step.text)
                os.replace(new, step.path)
            except OSError:
                with suppress(OSError):
                    os.unlink(new)
                raise
