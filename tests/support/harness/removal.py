"""Run the tests in a copy of the repository from which extensions have been removed.

    python -m tests.support.harness.removal all [PYTEST_ARGUMENT…]      the bare core
    python -m tests.support.harness.removal leaves [PYTEST_ARGUMENT…]   each that no other needs
    python -m tests.support.harness.removal NAME [PYTEST_ARGUMENT…]     it and those that need it

An extension is removed by deleting its directories in `peer/extensions` and `tests/extensions`. The
copy has its own virtual environment, so that no subprocess can import the original code.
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


def list_dependents(name: str) -> set[str]:
    """Return the names of an extension and of all that need it, directly or not."""
    names = {name}
    for manifest in list_manifests():
        if names.intersection(manifest.requires):
            names.add(manifest.name)
    return names


def copy_without(names: Collection[str], copy: Path) -> Path:
    """Copy the repository without these extensions, and return the interpreter of the copy."""
    ignored = shutil.ignore_patterns(".venv", ".git", ".*_cache", ".hypothesis", "build")
    shutil.copytree(ROOT, copy, symlinks=True, ignore=ignored)
    (copy / "build").symlink_to(ROOT / "build")
    for name in names:
        shutil.rmtree(copy / "peer/extensions" / name)
        shutil.rmtree(copy / "tests/extensions" / name, ignore_errors=True)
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
    """Return commands for the same home that run a copy of the package with only some extensions.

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
    """Test each chosen set of removals, and return 0 if all pass."""
    dependents = {manifest.name: list_dependents(manifest.name) for manifest in list_manifests()}
    choices = {name: [names] for name, names in dependents.items()}
    choices["all"] = [set(dependents)]
    choices["leaves"] = [names for names in dependents.values() if len(names) == 1]
    if choice not in choices:
        sys.exit(f"unknown extension {choice}; choose from {', '.join(choices)}")
    codes = []
    for names in choices[choice]:
        print(f"Testing without: {', '.join(sorted(names))}", flush=True)
        with tempfile.TemporaryDirectory(prefix="removal-") as folder:
            python = copy_without(names, Path(folder, "repository"))
            command = [str(python), "-m", "pytest", *pytest_arguments]
            codes.append(subprocess.run(command, cwd=python.parents[2], check=False).returncode)
    return int(any(codes))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
