"""The accounts and projects in which real agent programs are opened in a terminal."""

from __future__ import annotations

import subprocess
from pathlib import Path

from peer.platform.programs import require_program
from tests.engines.programs.programs.account import AgentAccount


def create_two_machines(base: Path, programs: Path) -> tuple[AgentAccount, AgentAccount]:
    """Create two accounts with separate homes in one network.

    Returns:
        The account of the steward kay, who ran `peer init`, and the account that joined as the peer
        `desktop` with an invitation. No agent program is connected yet.
    """
    laptop = AgentAccount.create_empty(base / "laptop", programs)
    desktop = AgentAccount.create_empty(base / "desktop", programs)
    share = str(base / "share")
    laptop("init", share, "--cluster", "lab", "--as", "kay", "--no-passphrase", "--every", "never")
    code = laptop("member", "invite", "desktop", "--squad", "dev", "--json").json["code"]
    desktop("join", share, "--code", code, "--every", "never")
    for account in (laptop, desktop, laptop):
        account("tick", "--all")
    return laptop, desktop


def create_project(account: AgentAccount, name: str) -> Path:
    """Create a git repository with one commit in an account, and return its directory."""
    directory = account.base / "work" / name
    author = ["-c", "user.name=test", "-c", "user.email=test@example.invalid"]
    for arguments in (
        ["init", "--quiet", "--initial-branch=main", str(directory)],
        ["-C", str(directory), *author, "commit", "--quiet", "--allow-empty", "--message", name],
    ):
        subprocess.run([require_program("git"), *arguments], env=account.environment, check=True)
    return directory
