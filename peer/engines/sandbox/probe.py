"""Test whether the sandbox works on this machine, and install what is missing.

The probe runs a command under the real policy. The command must be able to write its working
directory, but neither see a marker file in the peer's home nor change the kernel's settings.
"""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys

from peer.engines.sandbox.kernel_settings import CORE_PATTERN
from peer.engines.sandbox.launch import (
    SRT_PACKAGE,
    find_srt,
    launch_in_sandbox,
    tools_directory,
)
from peer.engines.sandbox.policy import open_sandbox
from peer.engines.settings import WORK
from peer.engines.state_keys import SANDBOX_PROBE
from peer.home.local_peer import LocalPeer
from peer.home.processes.subprocesses import run_command
from peer.home.text import one_line
from peer.platform.deletion import delete_tree
from peer.platform.programs import find_program, require_program
from peer.platform.shell import join_command
from peer.platform.temporary import open_temporary_directory
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError
from soma_protocol.records import record, replace

_IS_SUPPORTED = sys.platform in ("linux", "darwin")
SANDBOX_REMEDY = "run `peer doctor --fix`" if _IS_SUPPORTED else "run the peer in WSL 2"
_PROBE_TIMEOUT_S = 120
_INSTALL_TIMEOUT_S = 600
_SUCCESS_VALID_MS = HOUR_MS
# Programs and the packages that provide them.
_LINUX_PACKAGES = {"bwrap": "bubblewrap", "socat": "socat", "rg": "ripgrep"}
_MACOS_PACKAGES = {"rg": "ripgrep"}
_INSTALL_COMMANDS = {
    "apt-get": "sudo apt-get install",
    "dnf": "sudo dnf install",
    "pacman": "sudo pacman -S",
    "zypper": "sudo zypper install",
    "apk": "sudo apk add",
    "brew": "brew install",
}
_APPARMOR_SWITCH = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns"


@record
class SandboxProblem:
    """A reason why the sandbox does not work.

    Attributes:
        description: What is wrong.
        remedy: What the user can do about it.
        is_installable: Whether `install_srt` solves it.
        has_worked_before: Whether the same programs and settings once passed the probe. The
            cause is then probably temporary, and a hostile task may have provoked it.
    """

    description: str
    remedy: str
    is_installable: bool = False
    has_worked_before: bool = False


def find_sandbox_problem(peer: LocalPeer) -> SandboxProblem | None:
    """Return the first reason why the sandbox does not work, or None if it works.

    A successful probe is remembered for an hour, unless the programs or the settings change. That
    is safe, because a sandbox that breaks in the meantime refuses to run commands.
    """
    if missing := find_missing_programs():
        return missing[0]
    fingerprint = _compute_fingerprint(peer)
    success = f"{peer.clock.wall_ms() // _SUCCESS_VALID_MS}:{fingerprint}"
    last_success = peer.home.state.get(SANDBOX_PROBE) or ""
    if last_success == success:
        return None
    if problem := run_probe(peer):
        return replace(problem, has_worked_before=last_success.endswith(fingerprint))
    with peer.home.db.atomic():
        peer.home.state.put(SANDBOX_PROBE, success)
    return None


def has_passed_probe(peer: LocalPeer) -> bool:
    """Return whether the present programs and settings have passed the probe, however long ago."""
    last_success = peer.home.state.get(SANDBOX_PROBE) or ""
    return not find_missing_programs() and last_success.endswith(_compute_fingerprint(peer))


def record_working_sandbox(peer: LocalPeer) -> None:
    """Record an expired success, which heartbeats report although the next task probes again."""
    with peer.home.db.atomic():
        if not peer.home.state.has(SANDBOX_PROBE):
            peer.home.state.put(SANDBOX_PROBE, f"0:{_compute_fingerprint(peer)}")


def update_sandbox_problem(peer: LocalPeer, *, is_restricting: bool) -> None:
    """Tell the owner that tasks are restricted for lack of a sandbox, or that this has ended."""
    now_ms = peer.clock.wall_ms()
    with peer.home.transaction(durable=False):
        if is_restricting:
            text = "no sandbox is available, so other peers' commands and code cannot run here"
            peer.home.problems.open_or_update("no_sandbox", "warn", text, SANDBOX_REMEDY, now_ms)
        else:
            peer.home.problems.resolve("no_sandbox", now_ms)


def find_missing_programs() -> list[SandboxProblem]:
    """Return a problem for each group of programs that the sandbox needs and cannot find."""
    if not _IS_SUPPORTED:
        return [SandboxProblem("this operating system has no sandbox", SANDBOX_REMEDY)]
    problems = []
    packages = _LINUX_PACKAGES if sys.platform == "linux" else _MACOS_PACKAGES
    if missing := [package for program, package in packages.items() if not find_program(program)]:
        installer = next(filter(find_program, _INSTALL_COMMANDS), "apt-get")
        remedy = f"run `{_INSTALL_COMMANDS[installer]} {' '.join(missing)}`"
        problems.append(SandboxProblem(f"not installed: {', '.join(missing)}", remedy))
    if not find_srt():
        can_install = find_program("npm") is not None
        remedy = SANDBOX_REMEDY
        if not can_install:
            remedy = "install Node.js 26 or newer with npm, then run `peer doctor --fix`"
        problems.append(SandboxProblem("not installed: sandbox-runtime (srt)", remedy, can_install))
    return problems


def run_probe(peer: LocalPeer) -> SandboxProblem | None:
    """Run a command under the real policy. Return None if the policy was enforced."""
    try:
        with open_temporary_directory("probe-", peer.folder) as root:
            failure = _probe_in(peer, root)
    except (OSError, subprocess.TimeoutExpired) as error:
        failure = str(error)
    if failure is None:
        return None
    description = f"the sandbox failed its test: {one_line(failure, 200)}"
    if "bwrap" in failure and os.path.exists(_APPARMOR_SWITCH):
        return SandboxProblem(description, "add the AppArmor profile in docs/security.md")
    if "bwrap" in failure:
        return SandboxProblem(description, "allow unprivileged user namespaces (docs/security.md)")
    srt = find_srt() or ""
    is_intact = (
        srt.startswith(tools_directory())
        and not run_command([srt, "--version"], _PROBE_TIMEOUT_S, None, os.environ).error
    )
    if not is_intact and find_program("npm"):
        return SandboxProblem(description, SANDBOX_REMEDY, True)
    return SandboxProblem(description, "see the requirements in docs/security.md")


def _probe_in(peer: LocalPeer, root: str) -> str | None:
    """Return why the probe failed, or None. `root` is an empty directory in the peer's home."""
    marker = os.path.join(root, "marker")
    directory = os.path.join(root, "work")
    os.mkdir(directory)
    with open(marker, "xb"):
        pass
    script = (
        '[ -e "$1" ] && { echo "the home is visible"; exit 1; }; '
        '[ -w "$2" ] && { echo "$2 is writable, so do not run tasks as root"; exit 1; }; '
        ": > written"
    )
    with open_sandbox(peer, "probe", directory) as sandbox:
        launch = launch_in_sandbox(
            sandbox, ["/bin/sh", "-c", script, "sh", marker, CORE_PATTERN], {}
        )
        finished = subprocess.run(
            launch.command,
            cwd=launch.directory,
            env=launch.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_PROBE_TIMEOUT_S,
            check=False,
        )
    if finished.returncode == 0 and os.path.lexists(os.path.join(directory, "written")):
        return None
    output = (finished.stderr + finished.stdout).decode(errors="replace").strip()
    return output or "the working directory is not writable"


def _compute_fingerprint(peer: LocalPeer) -> str:
    """Return a hash of the programs and settings on which the probe's result depends."""
    programs = [find_srt(), *map(find_program, ("node", *_LINUX_PACKAGES))]
    versions = [(path, os.stat(path).st_mtime_ns) for path in programs if path]
    work = peer.settings[WORK]
    return hashlib.sha256(repr((versions, work.read, work.hosts, work.env)).encode()).hexdigest()


def install_srt() -> None:
    """Install the pinned version of `srt` for the current user.

    Raises:
        SomaError: npm is missing or fails.
    """
    directory = tools_directory()
    os.makedirs(directory, exist_ok=True)
    options = ["--prefix", directory, "--ignore-scripts", "--no-audit", "--no-fund"]
    arguments = ["install", *options, "--save-exact", SRT_PACKAGE]
    try:
        # npm would take the remains of a damaged or interrupted installation for a complete one.
        delete_tree(os.path.join(directory, "node_modules"))
        subprocess.run(
            [require_program("npm"), *arguments],
            cwd=directory,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_INSTALL_TIMEOUT_S,
            check=True,
        )
    except (OSError, subprocess.SubprocessError) as error:
        first_line = os.fsdecode(getattr(error, "stderr", None) or b"").strip().partition("\n")[0]
        problem = f"npm failed ({one_line(first_line, 200)})" if first_line else "npm failed"
        raise SomaError(f"{problem}; run `npm {join_command(arguments)}` to see why") from error
