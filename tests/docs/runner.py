"""Run the commands of a documentation page in a temporary user account.

Each page gets one shell, so its working directory and variables persist between commands. The
account is empty until the page calls a fixture. For speed, `peer` is a client of
`tests.support.fork_server`, which has already imported the whole project.
"""

from __future__ import annotations

import atexit
import difflib
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from functools import lru_cache
from pathlib import Path

from peer.home.marks import ENABLED, NEEDED, REQUESTED, SCHEDULED
from tests.docs.pages import (
    ROOT,
    Step,
    find_ids,
    output_matches,
    parse_steps,
    record_id,
    refresh_output,
    replace_ids,
)
from tests.support import fork_server
from tests.support.homes import tasks as homes
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess, end_processes, find_processes

DOCUMENTED_HOME = "/home/kay"
FIXTURES = Path(__file__).with_name("fixtures.sh")
_END_OF_OUTPUT = "\x1e"

# This client sends the same request as `fork_server.run_command`. It avoids `json` and `socket`,
# which take longer to import than most commands take to run. A command that will be interrupted
# runs as its own process, so that it receives the signal. So does one with another `PYTHONPATH`.
_PEER_SCRIPT = """#!{python} -IS
import os, sys
from _json import encode_basestring_ascii as quote
from _socket import AF_UNIX, SCM_RIGHTS, SHUT_WR, SOL_SOCKET, socket
if os.environ.get("INTERRUPTED") or os.environ.get("PYTHONPATH") != {python_path!r}:
    os.execv(sys.executable, [sys.executable, "-m", "peer", *sys.argv[1:]])
connection = socket(AF_UNIX)
connection.connect({socket!r})
streams = b"".join(fd.to_bytes(4, sys.byteorder) for fd in range(3))
connection.sendmsg([b" "], [(SOL_SOCKET, SCM_RIGHTS, streams)])
args = ",".join(map(quote, sys.argv[1:]))
env = ",".join(quote(name) + ":" + quote(value) for name, value in os.environ.items())
request = '{{"args":[%s],"env":{{%s}},"cwd":%s,"umask":18}}' % (args, env, quote(os.getcwd()))
connection.sendall(request.encode())
connection.shutdown(SHUT_WR)
reply = b""
while reply.count(b"\\n") < 2:
    reply += connection.recv(99) or sys.exit("the fork server closed the connection")
sys.exit(int(reply.split()[1]))
"""
# These stubs keep the pages away from the real schedulers: systemd is unavailable, and the crontab
# is a file in the temporary account.
_SYSTEMCTL_SCRIPT = "#!/bin/sh\necho 'no bus' >&2\nexit 1\n"
_CRONTAB_SCRIPT = """#!/bin/sh
[ "$1" != -l ] && exec cat > "$HOME/.crontab"
[ ! -e "$HOME/.crontab" ] || exec cat "$HOME/.crontab"
"""


class CommandFailedError(Exception):
    """A command failed although its page shows no error."""


class PageShell:
    """The shell in which the steps of one page run.

    Attributes:
        home: The temporary home directory, which pages show as `DOCUMENTED_HOME`.
        id_map: The actual ID for each documented ID that has appeared so far.
    """

    def __init__(self, home: Path, *, allows_service: bool = False) -> None:
        """Start the shell. With `allows_service`, commands may start the service on demand."""
        self.home = home
        self._allows_service = allows_service
        self.id_map: dict[str, str] = {}
        path = [str(home.parent / "bin"), os.path.dirname(sys.executable), "/usr/bin:/bin"]
        environment = {
            **fork_server.get_environment(),
            "HOME": str(home),
            "TMPDIR": str(home),
            "PATH": ":".join(path),
            "PYTHON_KEYRING_BACKEND": "tests.support.keychain.FolderKeychain",
            "TZ": "UTC",
            "LOGNAME": "kay",
            "COLUMNS": "100",
            "PEER_CHECKS_DISK_WARN_PERCENT": "0",  # Output must not depend on free disk space.
            "PEER_WORK_SANDBOX": "off",  # Output must not depend on an installed sandbox.
            "PEER_WORK_AWAKE": "no",  # Nor on whether this machine can be kept awake.
        }
        environment.pop("PEER_HOME", None)
        self._process = ChildProcess(
            ["bash", "--noprofile", "--norc"],
            cwd=home,
            env=environment,
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
        output, exit_code = self.run_command(f"source {shlex.quote(str(FIXTURES))}")
        assert exit_code == 0, output

    def run_command(self, command: str) -> tuple[str, int]:
        """Run a command and return its combined stdout and stderr, and its exit code."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        command = command.replace(DOCUMENTED_HOME, str(self.home))
        self._process.stdin.write(
            f"{{ {command}\n}} </dev/null\nprintf '\\n{_END_OF_OUTPUT}%d\\n' $?\n"
        )
        self._process.stdin.flush()
        output = ""
        for line in self._process.stdout:
            if line.startswith(_END_OF_OUTPUT):
                return output[:-1].replace(str(self.home), DOCUMENTED_HOME), int(line[1:])
            output += line
        raise AssertionError(f"the shell exited: {output}")

    def run_step(self, step: Step) -> str | None:
        """Run a step and return the corrected output, or None if the page is right.

        Raises:
            CommandFailedError: The command failed unexpectedly.
        """
        if step.file_name:
            self.run_command(f"cat > {step.file_name} <<'EOF-OF-FILE'\n{step.text}EOF-OF-FILE")
            return None
        command = replace_ids(step.text, self.id_map)
        if command.startswith(("peer setup", "peer uninstall")):
            command = re.sub(r"^peer \w+", r"\g<0> --yes", command)  # The reader answers a prompt.
        elif command.startswith("peer agent add") and "--yes" not in command:
            command += " --yes --no-sandbox"  # The same, and the pages run without the sandbox.
        expected = "\n".join(step.expected_lines)
        if is_interrupted := expected.endswith("^C"):
            command = f"INTERRUPTED=1 timeout --signal=INT 3 {command}"
        output, exit_code = self.run_command(command)
        if not self._allows_service:
            self._prevent_service()
        output = output.rstrip("\n") + ("\n^C" if is_interrupted else "")
        may_fail = is_interrupted or any(line.startswith("peer: ") for line in step.expected_lines)
        if exit_code != 0 and not may_fail:
            raise CommandFailedError(f"$ {command}\n{output}\n(exit {exit_code})")
        if expected in ("", "…") or output_matches(expected, output, self.id_map):
            return None
        # Keep the documented IDs, because later commands on the page refer to them.
        for documented, actual in zip(find_ids(expected), find_ids(output), strict=False):
            record_id(documented, actual, self.id_map)
        documented_ids = {actual: documented for documented, actual in self.id_map.items()}
        output = replace_ids(output, documented_ids)
        refreshed = refresh_output(step.expected_lines, output)
        # If no documented line changed, the command prints new lines, so show all of its output.
        return output if refreshed == expected else refreshed

    def _prevent_service(self) -> None:
        """Keep a service from ticking, because the pages show each tick and its output."""
        for directory, _, names in os.walk(self.home):
            if SCHEDULED in names:
                os.unlink(os.path.join(directory, SCHEDULED))

    def close(self) -> None:
        """Exit the shell and wait for it."""
        self._process.communicate()


def run_page(page: Path, *, write: bool = False) -> list[str]:
    """Run the steps of a page and describe each failure or difference in output.

    Args:
        page: The absolute path of the Markdown file.
        write: Whether to update the page with the actual output.
    """
    markdown = page.read_text(encoding="utf-8")
    steps = parse_steps(markdown)
    if not steps:
        return []
    home = _reset_home()
    shell = PageShell(home)
    problems = []
    corrections = []
    for step in steps:
        try:
            corrected = shell.run_step(step)
        except CommandFailedError as error:
            problems.append(f"{_format_location(page, step)}: {error}")
            break
        if corrected is not None:
            corrected_lines = corrected.split("\n")
            corrections.append((step, corrected_lines))
            problems.append(_format_difference(page, step, corrected_lines))
    shell.close()
    _kill_processes(home)
    for mark in [path for name in (ENABLED, NEEDED, REQUESTED) for path in home.rglob(name)]:
        mark.unlink()
    if any(map(_has_recurring_task, home.rglob("home.db"))):
        problems.append(f"{page.name} leaves a recurring task; end it with `peer task cancel`")
    if write and corrections:
        page.write_text(_apply_corrections(markdown, corrections), encoding="utf-8")
    return problems


def _reset_home() -> Path:
    """Create an empty home directory in place of the previous page's."""
    home = _create_base_directory() / "kay"
    wait_until(lambda: _try_delete_home(home), f"cannot delete {home}")
    home.mkdir()
    return home


def _apply_corrections(markdown: str, corrections: list[tuple[Step, list[str]]]) -> str:
    """Replace the documented output of each step with the given lines."""
    lines = markdown.split("\n")
    for step, corrected_lines in reversed(corrections):  # Earlier line numbers stay valid.
        start = step.line_number + step.text.count("\n")
        lines[start : start + len(step.expected_lines)] = corrected_lines
    return "\n".join(lines)


def _try_delete_home(home: Path) -> bool:
    """Delete the home directory, and return whether it is gone with all of its processes."""
    shutil.rmtree(home, ignore_errors=True)
    _kill_processes(home)  # The fork server may have been starting one when its page ended.
    return not home.exists()


def _kill_processes(home: Path) -> None:
    """Kill every process whose `HOME` is this directory, and wait until all have exited.

    The next page reuses the path, so a survivor would write into its network.
    """
    end_processes(lambda: find_processes(HOME=home))


def _has_recurring_task(database: Path) -> bool:
    with homes.open_database(database) as db:
        return homes.has_recurring_task(db)


def _format_location(page: Path, step: Step) -> str:
    return f"{page.relative_to(ROOT)}:{step.line_number}"


def _format_difference(page: Path, step: Step, corrected_lines: list[str]) -> str:
    diff = difflib.ndiff(step.expected_lines, corrected_lines)
    changed_lines = [line for line in diff if line[0] in "-+"]
    return "\n".join([f"{_format_location(page, step)}: $ {step.text}", *changed_lines])


@lru_cache
def _create_base_directory() -> Path:
    """Create the temporary directory of this process, with the stub commands in `bin`."""
    base = Path(tempfile.mkdtemp(prefix="docs-"))
    atexit.register(shutil.rmtree, base, ignore_errors=True)
    install_scheduler_stubs(base)
    client = _PEER_SCRIPT.format(
        python_path=str(ROOT), python=sys.executable, socket=fork_server.start_server()
    )
    _install_script(base / "bin/peer", client)
    return base


def install_scheduler_stubs(base: Path) -> None:
    """Create `bin` with the stub schedulers, for the shells whose homes are in this directory."""
    (base / "bin").mkdir()
    _install_script(base / "bin/crontab", _CRONTAB_SCRIPT)
    _install_script(base / "bin/systemctl", _SYSTEMCTL_SCRIPT)


def _install_script(path: Path, script: str) -> None:
    path.write_text(script)
    path.chmod(0o755)
