"""Make writes fail in the folders that a sandbox hides (CONFINE-6).

On Linux, `srt`, Claude Code and Codex mask a folder with a temporary file system. A file that is
moved there would be lost, although the command succeeds. None of them has an option against that,
so each sandbox starts by removing the write permission from its masks. Its commands have no
capabilities, so this also binds root. It prevents accidents; a command can restore the permission.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import PurePath

from peer.engines.sandbox.paths import has_prefix, match_paths
from peer.engines.sandbox.policy import Sandbox
from peer.platform.shell import join_posix

# A mask has a device of its own, so this never changes a real folder, even outside a sandbox.
_SCRIPT = """(set --; stat -L -c '%d %n' {paths} | {{
  while IFS= read -r line; do
    case ${{line%% *}} in {real_devices}) ;; *) set -- "$@" "${{line#* }}" ;; esac
  done
  chmod a-w "$@"
}}) </dev/null >/dev/null 2>&1 || :
"""


def build_mask_script(sandbox: Sandbox) -> str:
    """Return the shell statement that protects the masks. It must follow `sandbox.startup`."""
    if sys.platform != "linux":
        return ""
    mounted = (*sandbox.readable, *sandbox.writable, *sandbox.hidden)
    paths = {"/", os.path.expanduser("~"), *match_paths("/", "*")}
    for path in (*mounted, *map(os.path.realpath, mounted)):
        paths.update(map(str, PurePath(path).parents))
    paths = {path for path in paths if not has_prefix(path, sandbox.writable)} | {*sandbox.hidden}
    paths.discard("/dev/shm")  # Semaphores need it.
    if sandbox.has_private_tmp:
        paths.discard("/tmp")
    devices = {}
    for path in sorted(paths):
        with suppress(OSError):
            if "\n" not in path:
                devices[path] = str(os.stat(path).st_dev)
    real_devices = "|".join(sorted(set(devices.values())))
    return _SCRIPT.format(paths=join_posix(list(devices)), real_devices=real_devices)
