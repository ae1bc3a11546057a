"""Run the tests in a copy of the repository from which optional parts have been removed.

    python -m tests.support.harness.removal all [PYTEST_ARGUMENT…]   the core alone
    python -m tests.support.harness.removal NAME [PYTEST_ARGUMENT…]  without one part

A part is removed by deleting its directories in `peer/` and `tests/`. The copy has its own virtual
environment, so that no subprocess can import the original code.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import sysconfig
import tempfile
import venv
from collections.abc import Collection
from pathlib import Path

from peer.home.extension_points import list_manifests
from tests.support.peer_cli import PeerCli

ROOT = Path(__file__).resolve().parents[3]
# These suites check the complete repository's sources and documents.
_REPOSITORY_SUITES = ("architecture", "docs")


def get_directory(name: str) -> str:
    """Return the path of `coding` or of a built-in extension, below both `peer/` and `tests/`."""
    return name if name == "coding" else f"extensions/{name}"


def copy_without(names: Collection[str], copy: Path) -> Path:
    """Copy the repository without these parts, and return the interpreter of the copy."""
    ignored = shutil.ignore_patterns(".venv", ".git", ".*_cache", ".hypothesis", "build")
    shutil.copytree(ROOT, copy, symlinks=True, ignore=ignored)
    (copy / "build").symlink_to(ROOT / "build")
    for name in names:
        shutil.rmtree(copy / "peer" / get_directory(name))
        shutil.rmtree(copy / "tests" / get_directory(name), ignore_errors=True)
    for suite in _REPOSITORY_SUITES:
        for file in (copy / "tests" / suite).glob("test_*.py"):
            file.unlink()
    environment = copy / ".venv"
    venv.create(environment, symlinks=True)
    # The libraries' directory is not a site directory there, so its editable `peer` is ignored.
    paths = (copy, copy / "protocol", copy / "registry", sysconfig.get_path("purelib"))
    site = Path(sysconfig.get_path("purelib", vars={"base": str(environment)}))
    (site / "copy.pth").write_text("".join(f"{path}\n" for path in paths), encoding="utf-8")
    python = environment / "bin/python"
    for script in ("peer", "soma-peer"):
        text = f"#!{python}\nimport sys\nfrom peer.__main__ import main\nsys.exit(main())\n"
        python.with_name(script).write_text(text, encoding="utf-8")
        python.with_name(script).chmod(0o755)
    for program in Path(sys.executable).parent.iterdir():  # Such as `nats-server`.
        if not python.with_name(program.name).exists():
            python.with_name(program.name).symlink_to(program)
    return python


def install_only(names: Collection[str], cli: PeerCli) -> PeerCli:
    """Return commands for the same home that run a copy of the package with only the named parts.

    This is cheap enough for a test. The processes that those commands start run the copy too.
    """

    def list_ignored(directory: str, entries: list[str]) -> set[str]:
        if Path(directory) == ROOT / "peer":
            return {"coding"} - {*names}
        is_parent = Path(directory) == ROOT / "peer/extensions"
        return set(entries) - {"__init__.py", *names} if is_parent else set()

    copy = cli.base / "installation"
    shutil.copytree(ROOT / "peer", copy / "peer", ignore=list_ignored)
    return PeerCli(cli.base, cli.env | {"PYTHONPATH": str(copy)}, warm=False)


def main(choice: str, *pytest_arguments: str) -> int:
    """Run pytest without the chosen part, or without all, and return its exit code."""
    known = [manifest.name for manifest in list_manifests() if manifest.is_built_in]
    if choice not in (*known, "all"):
        sys.exit(f"unknown part {choice}; choose from {', '.join(known)} or all")
    names = known if choice == "all" else [choice]
    print(f"Testing without: {', '.join(names)}", flush=True)
    with tempfile.TemporaryDirectory(prefix="removal-") as folder:
        python = copy_without(names, Path(folder, "repository"))
        command = [str(python), "-m", "pytest", *pytest_arguments]
        return subprocess.run(command, cwd=python.parents[2], check=False).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
