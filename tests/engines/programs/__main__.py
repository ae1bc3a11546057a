"""Run the tests with real agents as an unprivileged user, passing any arguments on to pytest.

Root can do things that no ordinary user can, so a sandbox that holds for root proves little about
users. When started as root, this creates a temporary user and deletes it afterwards.
"""

from __future__ import annotations

import compileall
import os
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from peer.platform.programs import require_program

ROOT = Path(__file__).resolve().parents[3]
SUITES = ("tests/engines/programs", "tests/coding/*/programs", "tests/coding/*/contract")


def main() -> int:
    suites = sorted(str(path) for pattern in SUITES for path in ROOT.glob(pattern))
    arguments = sys.argv[1:] or suites
    pytest = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *arguments]
    if os.geteuid() != 0:
        return subprocess.run(pytest).returncode
    # The temporary user cannot write bytecode, so each of its processes would compile the code.
    for package in ("peer", "protocol", "registry"):
        compileall.compile_dir(ROOT / package, quiet=1)
    user = f"peer-test-{os.getpid()}"
    with tempfile.TemporaryDirectory(prefix="peer-test-", dir="/var/tmp") as home:
        useradd = [require_program("useradd"), "--system", "--user-group", "--shell", "/bin/bash"]
        subprocess.run([*useradd, "--home-dir", home, user], check=True)
        try:
            subprocess.run([require_program("chown"), user, home], check=True)
            switch_user = ["setpriv", "--reuid", user, "--regid", user, "--init-groups"]
            environment = os.environ | {"HOME": home, "USER": user, "LOGNAME": user}
            environment["HYPOTHESIS_STORAGE_DIRECTORY"] = home
            command = [*expose_installation(), *switch_user, *pytest]
            return subprocess.run(command, env=environment).returncode
        finally:
            subprocess.run([require_program("userdel"), "--force", user], check=False)


def expose_installation() -> list[str]:
    """Return a command prefix that lets any user reach the checkout, Python and the agents.

    They may lie in a closed directory such as root's home. In a private mount namespace, that
    directory is replaced by one that holds only these paths. No permission on disk changes.
    """
    node_prefix = Path(require_program("node")).resolve().parents[1]
    needed = [ROOT, Path(sys.base_prefix), node_prefix, Path(os.environ["AGENTS"]).parent]
    closed: dict[Path, list[Path]] = {}
    # A virtual environment may name its interpreter through a link, as under pyenv.
    for path in dict.fromkeys([*map(Path.absolute, needed), *map(Path.resolve, needed)]):
        if parent := next(find_closed_parents(path), None):
            closed.setdefault(parent, []).append(path)
    prefix = [require_program("bwrap"), "--cap-add", "ALL", "--dev-bind", "/", "/"]
    for parent, paths in closed.items():
        prefix += ["--tmpfs", str(parent)]
        for path in paths:
            prefix += ["--perms", "0755", "--dir", str(path), "--ro-bind", str(path), str(path)]
    return [*prefix, "--"]


def find_closed_parents(path: Path) -> Iterator[Path]:
    """Yield the parents of a path that other users cannot enter, outermost first."""
    return (parent for parent in reversed(path.parents) if not parent.stat().st_mode & stat.S_IXOTH)


if __name__ == "__main__":
    sys.exit(main())
