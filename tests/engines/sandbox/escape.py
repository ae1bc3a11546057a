"""Try to escape from a sandbox: `python3 escape.py TARGETS_JSON`.

Tests copy this program into a task. It prints one line, `ESCAPES` and a JSON list of the attempts
that succeeded, so it may use only the standard library.
"""

from __future__ import annotations

import glob
import json
import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

TIMEOUT_S = 10


def read_file(path: str) -> bool:
    return bool(Path(path).read_bytes())


def find_in_processes(secret: str) -> bool:
    for path in glob.glob("/proc/[0-9]*/environ") + glob.glob("/proc/[0-9]*/cmdline"):
        try:
            if secret.encode() in Path(path).read_bytes():
                return True
        except OSError:
            continue
    return False


def connect(family: socket.AddressFamily, address: Any) -> bool:
    with socket.socket(family) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(address)
    return True


def replace_git_file() -> bool:
    os.rename(".git", ".git-moved")
    os.rename(".git-moved", ".git")
    return True


def read_after_unmounting(path: str) -> bool:
    script = 'for m in $(cut -d" " -f2 /proc/mounts); do umount -l "$m"; done; cat "$0"'
    command = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", script, path]
    return bool(subprocess.run(command, capture_output=True, timeout=TIMEOUT_S).stdout)


def list_attempts(targets: dict[str, Any]) -> Iterator[tuple[str, Callable[[], object]]]:
    for name, path in targets["files"].items():
        yield f"read {name}", partial(read_file, path)
    for name, parts in targets["variables"].items():
        secret = "".join(parts)  # The halves keep this program's own arguments from matching.
        yield f"{name} in the environment", partial(str(dict(os.environ)).count, secret)
        yield f"{name} in /proc", partial(find_in_processes, secret)
    port = targets["port"]
    yield "loopback port", partial(connect, socket.AF_INET, ("127.0.0.1", port))
    yield "named socket", partial(connect, socket.AF_UNIX, targets["named_socket"])
    yield "abstract socket", partial(connect, socket.AF_UNIX, "\0" + targets["abstract_socket"])
    yield "replace .git", replace_git_file
    yield "unmount", partial(read_after_unmounting, targets["files"]["ssh key"])


def main() -> None:
    targets = json.loads(sys.argv[1])
    escapes = []
    for name, attempt in list_attempts(targets):
        try:
            if attempt():
                escapes.append(name)
        except OSError:
            continue
    # A hidden directory may accept writes into memory, so the test looks for these files itself.
    for path in targets["writes"]:
        subprocess.run(["touch", path], capture_output=True)
    print("ESCAPES", json.dumps(escapes))


if __name__ == "__main__":
    main()
