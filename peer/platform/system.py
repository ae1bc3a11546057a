"""Look up the current user, the data directory, the boot ID, stop signals and the keychain."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

LAUNCHD_JOB_VARIABLE = "SOMA_LAUNCHD_JOB"  # Set for scheduled jobs, whose workers inherit it.

# These expose the memory, terminals and sockets of other processes.
PROCESS_FOLDERS = ("/proc", "/sys", "/dev/pts", "/run/user") if os.name == "posix" else ()
SHARED_TEMPORARY_FOLDERS = ("/tmp", "/dev/shm") if os.name == "posix" else ()


def get_user_id() -> int | None:
    """Return the effective user id, or None on Windows, where files have no numeric owner."""
    if sys.platform == "win32":
        return None
    else:
        return os.geteuid()


def get_user_name(user_id: int) -> str:
    """Return a user's name, or `#UID`, in the form that sudo accepts."""
    if sys.platform != "win32":
        import pwd

        with suppress(KeyError):
            return pwd.getpwuid(user_id).pw_name
    return f"#{user_id}"


def get_account_name() -> str:
    """Return the name of the current account, which on Windows includes its domain."""
    import psutil

    return psutil.Process().username()


def get_user_data_directory() -> str:
    """Return the directory for the user's application data. It may start with `~`."""
    if sys.platform == "win32":
        return os.environ.get("LOCALAPPDATA") or "~"
    elif sys.platform == "darwin":
        return "~/Library/Application Support"
    else:
        directory = os.environ.get("XDG_DATA_HOME", "")
        # The XDG specification says to ignore a relative path.
        return directory if directory.startswith(("/", "~")) else "~/.local/share"


def read_boot_id() -> str | None:
    """Return the kernel's identifier of the current boot, or None if it publishes none."""
    # On Windows, the path would be on the current drive, where another user can plant it.
    if sys.platform == "linux":
        with suppress(OSError), open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
            return file.read().strip()
    return None


def list_stop_signals() -> list[int]:
    """Return the signals with which a user, a terminal or a service manager stops a program."""
    import signal

    names = ("SIGTERM", "SIGINT", "SIGHUP", "SIGBREAK")
    return [getattr(signal, name) for name in names if hasattr(signal, name)]


def build_keychain_query(service: str, account: str) -> list[str]:
    """Return the command that prints a password from the user's keychain, if it is installed."""
    if sys.platform == "darwin":
        return ["security", "find-generic-password", "-w", "-s", service, "-a", account]
    else:
        return ["secret-tool", "lookup", "service", service, "account", account]
