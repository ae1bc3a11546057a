"""A network whose stewards run commands from separate homes."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from tests.support.peer_cli import CliResult, PeerCli


class Team:
    """A network with the steward kay and the peer core, in which each person has a home."""

    def __init__(self, base: Path) -> None:
        self.base = base
        self.net = str(base / "net")
        self.cli = PeerCli(base)
        self.run(
            "kay",
            "network create",
            self.net,
            "--cluster",
            "lab",
            "--steward",
            "kay",
            "--no-passphrase",
        )
        self.admit("kay", "core")

    def run(self, home: str, command: str, *arguments: str, code: int | None = 0) -> CliResult:
        """Run a command in a person's home, and check its exit code unless `code` is None."""
        argv = [*command.split(), *arguments]
        result = self.cli.run(argv, env={"PEER_HOME": str(self.base / home)})
        assert "Traceback" not in result.stderr, result.stderr
        assert code in (None, result.exit_code), result.stderr + result.stdout
        return result

    def admit(self, home: str, name: str) -> None:
        """Join and admit a peer in a steward's home."""
        self.run(home, "join", self.net, "--name", name)
        self.run(home, "member admit", name)

    def create_steward(self, name: str) -> str:
        """Create a key in a new home, and return it as NAME:KEY."""
        created = self.run(name, "steward create --no-passphrase --json --name", name, self.net)
        return f"{name}:{created.json['key']}"

    def delegate_to_ann(self) -> None:
        """Give ann every role that can be delegated."""
        roles = [
            f"--role={role}" for role in ("roster", "charter", "revocation", "order", "approval")
        ]
        self.run("kay", "steward delegate lab --to", self.create_steward("ann"), *roles)

    def reset(self, options: str = "", *arguments: str) -> CliResult:
        """Show the plan of a reset in kay's home, and confirm it."""
        command = f"steward reset --json {options}"
        shown = self.run("kay", command, *arguments, code=6)
        (plan,) = set(re.findall(r"--confirm (\w+)", shown.stderr + shown.stdout))
        return self.run("kay", command, *arguments, "--confirm", plan)

    def show(self, home: str = "kay") -> Any:
        """Return a home's description of the network."""
        return self.run(home, "network show --json").json

    def list_members(self, home: str = "kay") -> set[str]:
        """Return the active members."""
        return {member["name"] for member in self.show(home)["members"] if member["active"]}

    def list_stewards(self) -> set[str]:
        """Return the holders of any role."""
        return {name for grant in self.show()["grants"] for name in grant["stewards"]}

    def join_newcomer(self) -> None:
        """Invite the peer `new` into a home of its own."""
        code = self.run("kay", "member invite new --json").json["code"]
        self.run("new", "join", self.net, "--code", code)
        self.run("kay", "tick --all", code=None)
