"""Find, describe and signal single processes. `process_trees` starts and ends whole trees."""

from __future__ import annotations

import os
import re
import signal
import sys
from collections.abc import Collection
from contextlib import suppress

from peer.platform.programs import find_program

TERMINATE = signal.SIGTERM
INTERRUPT = signal.SIGINT if hasattr(signal, "SIGKILL") else signal.SIGTERM
KILL = getattr(signal, "SIGKILL", signal.SIGTERM)
_NICENESS = 5
# Programs that only start another command. On Windows, a virtual environment's Python is one too.
_LAUNCHERS = ("sh", "bash", "dash", "ash", "zsh", "ksh", "fish", "cmd", "powershell", "pwsh")
_WINDOWS_LAUNCHERS = ("python", "peer")


def signal_process(pid: int, signal_number: int) -> None:
    """Signal one process, unless it has already exited or belongs to another user."""
    with suppress(OSError):
        os.kill(pid, signal_number)


def find_processes_by_variable(name: str, value: str) -> list[int]:
    """Return the PIDs of the other processes whose environment has a variable with this value.

    Processes whose environment cannot be read, such as those of other users, are not found.
    """
    return [pid for pid in list_pids() if pid != os.getpid() and read_variable(pid, name) == value]


def read_variable(pid: int, name: str) -> str | None:
    """Return a process's environment variable, or None if it is unset or cannot be read."""
    if sys.platform == "linux":  # Every process is searched after each command, and psutil is slow.
        try:
            entries = "\0" + _read_process_file(pid, "environ")
        except OSError:
            return None
        _, is_set, rest = entries.rpartition(f"\0{name}=")
        return rest.partition("\0")[0] if is_set else None
    else:
        import psutil

        try:
            environment: dict[str, str] = psutil.Process(pid).environ()
        except psutil.Error, OSError:
            return None
        return environment.get(name)


def list_pids() -> list[int]:
    """Return the PIDs of all processes, or an empty list if a container hides them."""
    import psutil

    try:
        return psutil.pids()
    except OSError, IndexError:  # psutil does not expect an empty process table.
        return []


def is_process_running(pid: int) -> bool:
    """Return whether a process exists and is not a zombie."""
    import psutil

    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.Error, OSError:
        return False


def find_host_pid() -> int:
    """Return the PID of the program that started this process, looking past any shells."""
    with suppress(OSError, ValueError):  # On Linux, this spares a hook the import of psutil.
        pid = os.getppid()
        while True:
            name, _, fields = _read_process_file(pid, "stat").partition("(")[2].rpartition(")")
            if name.lower() not in _LAUNCHERS:
                return pid
            pid = int(fields.split()[1])
    import psutil

    launchers = _LAUNCHERS + (_WINDOWS_LAUNCHERS if sys.platform == "win32" else ())
    with suppress(psutil.Error, OSError):
        process = psutil.Process().parent()
        while process is not None:
            try:
                name = process.name()
            except OSError:  # Wine does not report it.
                name = os.path.basename("".join(read_command_line(process.pid)[:1]))
            if re.sub(r"[\d.]*\.exe$", "", name.lower()) not in launchers:
                return int(process.pid)
            process = process.parent()
    return os.getppid()


def find_ancestor(programs: Collection[str]) -> tuple[str, int] | None:
    """Return the name and PID of the nearest ancestor that is one of the named programs, or None.

    A program may also be a script that Node.js runs.
    """
    import psutil

    with suppress(psutil.Error, OSError):
        for process in psutil.Process().parents():
            arguments = [word for word in read_command_line(process.pid) if word[:1] != "-"]
            names = [os.path.basename(word).partition(".")[0] for word in arguments[:2]]
            if names[:1] == ["node"]:
                del names[0]
            if names and names[0] in programs:
                return names[0], process.pid
    return None


def describe_process(pid: int) -> str:
    """Return `PID:START`, which differs between two processes that had the same PID."""
    import psutil

    try:
        return f"{pid}:{psutil.Process(pid).create_time():.0f}"
    except psutil.Error, OSError:
        return f"{pid}:"


def read_command_line(pid: int) -> list[str]:
    """Return a process's arguments, including its program, or an empty list if they are hidden."""
    with suppress(OSError):
        arguments = _read_process_file(pid, "cmdline").removesuffix("\0").split("\0")
        if len(arguments) > 1 or re.fullmatch(r"\S+", arguments[0]):
            return arguments  # Otherwise the process has changed its title, which psutil handles.
    import psutil

    try:
        return list(psutil.Process(pid).cmdline())
    except psutil.Error, OSError:
        return []


def uses_terminal(pid: int) -> bool:
    """Return whether a process's standard input and output are both terminals.

    Where the system cannot tell, as on Windows, the answer is yes.
    """
    try:
        paths = [os.readlink(f"/proc/{pid}/fd/{descriptor}") for descriptor in (0, 1)]
    except OSError:
        import subprocess

        lsof = find_program("lsof") or find_program("lsof", "/usr/sbin")
        if lsof is None:
            return True
        command = [lsof, "-a", "-p", str(pid), "-d", "0,1", "-F", "n"]
        listing = os.fsdecode(subprocess.run(command, capture_output=True, check=False).stdout)
        paths = [line[1:] for line in listing.splitlines() if line.startswith("n")]
    return len(paths) == 2 and all(path.startswith(("/dev/pts/", "/dev/tty")) for path in paths)


def list_open_files(pid: int) -> list[str]:
    """Return the paths of a process's open regular files, or an empty list if they are hidden."""
    import psutil

    try:
        return [file.path for file in psutil.Process(pid).open_files()]
    except psutil.Error, OSError:
        return []


def _read_process_file(pid: int, name: str) -> str:
    """Return a file of Linux's /proc, or raise OSError if the system or the process has none."""
    if sys.platform == "linux":
        with open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
            return os.fsdecode(file.read())
    else:  # On Windows, the path would be on the current drive, which may be shared.
        raise FileNotFoundError(name)


def list_written_files(pid: int) -> list[str]:
    """Return the files that a process has open for writing, or all if the system cannot tell."""
    import psutil

    with suppress(psutil.Error, OSError):
        files = psutil.Process(pid).open_files()
        return [file.path for file in files if getattr(file, "mode", "w") != "r"]
    return []


def list_descendants(pid: int) -> list[int]:
    """Return the PIDs of a process's descendants, or none if it has exited."""
    import psutil

    try:
        return [child.pid for child in psutil.Process(pid).children(recursive=True)]
    except psutil.Error, OSError:
        return []


def measure_memory(pids: Collection[int], *, is_exact: bool) -> int:
    """Return the resident bytes of processes. `is_exact` is slower, and divides shared pages."""
    import psutil

    total = 0
    for pid in pids:
        with suppress(psutil.Error, OSError):
            process = psutil.Process(pid)
            size = process.memory_info().rss
            if is_exact:
                with suppress(psutil.AccessDenied):
                    details = process.memory_full_info()
                    size = getattr(details, "pss", details.uss)
            total += size
    return total


def read_machine_memory() -> tuple[int, int]:
    """Return the total bytes of memory of this machine or container, and the available ones."""
    import psutil

    total = available = sys.maxsize
    with suppress(OSError):
        memory = psutil.virtual_memory()
        total, available = memory.total, memory.available
    if sys.platform == "linux":
        with suppress(OSError, ValueError), open("/sys/fs/cgroup/memory.max", "rb") as file:
            total = min(total, int(file.read()))
    return total, available


def lower_priority(pid: int) -> None:
    """Let a new process tree yield the processor to the user's programs and to the service."""
    if sys.platform == "win32":
        import psutil

        with suppress(psutil.Error, OSError):
            psutil.Process(pid).nice(psutil.BELOW_NORMAL_PRIORITY_CLASS)
    else:
        with suppress(OSError):
            os.setpriority(os.PRIO_PGRP, pid, os.getpriority(os.PRIO_PROCESS, 0) + _NICENESS)
