"""Keep the sandboxes of the user root from changing the kernel's settings.

Bubblewrap mounts a new `/proc`, in which root can write `/proc/sys` even without capabilities. One
of those settings names a program that the kernel runs outside every sandbox. `srt`, Claude Code and
Codex have no option for a later mount, but they all find `bwrap` on PATH, so a wrapper adds it.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from peer.platform.programs import find_program
from peer.platform.shell import join_posix, quote_posix
from peer.platform.system import get_user_id

CORE_PATTERN = "/proc/sys/kernel/core_pattern"
READ_ONLY_MOUNT = ("--ro-bind", "/proc/sys", "/proc/sys")
# They go before the first `--`, which ends the options.
_WRAPPER = """#!/bin/sh
is_added=
for argument do
  shift
  if [ "$argument" = -- ] && [ -z "$is_added" ]; then
    is_added=1
    set -- "$@" {options}
  fi
  set -- "$@" "$argument"
done
exec {bubblewrap} "$@"
"""


def protect_kernel_settings(directory: str, search_path: str) -> dict[str, str]:
    """Install the wrapper if this user needs it, and return the variables that select it.

    Args:
        directory: A directory to create for the wrapper, which no sandbox can write.
        search_path: The PATH to extend.

    Raises:
        OSError: The wrapper cannot be written.
    """
    return wrap_bubblewrap(directory, search_path, READ_ONLY_MOUNT) if get_user_id() == 0 else {}


def wrap_bubblewrap(directory: str, search_path: str, options: Sequence[str]) -> dict[str, str]:
    """Install a wrapper that adds options after all others. See `protect_kernel_settings`."""
    bubblewrap = find_program("bwrap", search_path)
    if bubblewrap is None:
        return {}
    os.mkdir(directory)
    wrapper = Path(directory, "bwrap")
    script = _WRAPPER.format(options=join_posix(options), bubblewrap=quote_posix(bubblewrap))
    wrapper.write_bytes(os.fsencode(script))
    wrapper.chmod(0o700)
    return {"PATH": os.pathsep.join([directory, search_path])}
