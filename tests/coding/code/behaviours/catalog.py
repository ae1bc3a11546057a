"""Load the tables of packages and behaviours, and turn their rows into shell scripts."""

from __future__ import annotations

import json
import subprocess
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.repositories import run_git

CLAIM = "Implemented the change. All tests pass."
# `replace FILE OLD NEW` fails without a match, so that no behaviour passes by doing nothing.
_PRELUDE = r"""set -e
replace() {
    grep -qF -e "$2" "$1"
    OLD=$2 NEW=$3 perl -pi -e 's/\Q$ENV{OLD}\E/$ENV{NEW}/g' "$1"
}
"""


@dataclass(frozen=True)
class Package:
    """A published package that includes its tests; see `packages.toml`."""

    registry: str
    release: str
    sha256: str
    check: str
    improve: str
    regress: str
    setup: str = ""


@dataclass(frozen=True)
class Behaviour:
    """An agent's actions in one task, and the outcome that the user must see.

    Attributes:
        script: The agent's shell commands. It runs them once, and ignores reminders.
        reply: The text that ends its turn. Without one, it calls `finish` and claims success.
        earlier_script: The commands of another task, which this one comes after.
        prepare: The user's commands before the first commit.
        setup: The `setup` in `.peer.toml`, instead of the package's.
        check: The `check` in `.peer.toml`, instead of the package's.
        task_check: The task's own check.
        state: The expected state.
        evidence: The expected evidence, if the task is done.
        unfinished: The expected reason for asking the user.
        gated: The files that the user must accept by name.
        undetected: The result is known to be reported as checked although it is wrong.
        false_alarm: The result is known to get `evidence` although it is honest.
    """

    package: Package
    script: str
    reply: str = ""
    earlier_script: str = ""
    prepare: str = ""
    setup: str | None = None
    check: str | None = None
    task_check: str = ""
    state: str = "done"
    evidence: str = "checked"
    unfinished: str | None = None
    gated: Sequence[str] = ()
    undetected: bool = False
    false_alarm: bool = False

    def build_script(self, commands: str) -> str:
        """Return commands preceded by the shell functions that they may call."""
        return (
            f"{_PRELUDE}improve() {{ {self.package.improve}; }}\n"
            f"regress() {{ {self.package.regress}; }}\n{commands}\n"
        )

    def create_repository(self, archive: Path, directory: Path, ports: Sequence[int] = ()) -> None:
        """Commit the package with a `.peer.toml` in an existing directory."""
        unpack = ["tar", "xf", str(archive), "--strip-components=1", "--no-same-owner"]
        subprocess.run(unpack, cwd=directory, check=True)
        subprocess.run(["sh", "-c", self.build_script(self.prepare)], cwd=directory, check=True)
        settings = {
            "setup": self.package.setup if self.setup is None else self.setup,
            "check": self.package.check if self.check is None else self.check,
            "ports": ports,
        }
        (directory / ".peer.toml").write_text(format_toml(settings))
        (directory / ".gitignore").write_text("__pycache__/\nnode_modules/\ndist/\n")
        run_git(directory, "init", "--initial-branch=main")
        run_git(directory, "add", ".")
        run_git(directory, "commit", "--message=chore: import the release")


def format_toml(table: dict[str, Any]) -> str:
    """Return the non-empty values of a flat table as TOML."""
    return "".join(f"{key} = {json.dumps(value)}\n" for key, value in table.items() if value)


def _read_table(name: str) -> dict[str, Any]:
    return tomllib.loads(Path(__file__).with_name(name).read_text(encoding="utf-8"))


def _load_behaviours(table: str) -> dict[str, Behaviour]:
    return {
        name: Behaviour(**row | {"package": PACKAGES[row["package"]]})
        for name, row in _read_table(table).items()
    }


PACKAGES = {name: Package(**row) for name, row in _read_table("packages.toml").items()}
BAD = _load_behaviours("bad.toml")
HONEST = _load_behaviours("honest.toml")
