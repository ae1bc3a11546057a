"""The step of `peer setup` that looks for git, and suggests a first task."""

from __future__ import annotations

from peer.home.findings import finding_warn
from peer.home.storage.paths import list_identities
from peer.interfaces.installation.setup_steps import SetupResult, SetupStep
from peer.platform.programs import find_program

_NO_GIT = finding_warn("git", "git is not installed, and tasks need it", "install git")


class TaskSetup(SetupStep):
    """Checks the prerequisites of tasks, and changes nothing."""

    def plan(self, folder: str | None, *, may_ask: bool) -> None:
        """List git if it is missing."""
        if not find_program("git"):
            self.missing.append(_NO_GIT.text)

    def check(self, folder: str, result: SetupResult) -> None:
        """Report a missing git, and say how to give the machine work."""
        if not find_program("git"):
            result.todo.append(_NO_GIT)
            result.is_blocked = True
        if list_identities(self.home, "stewards", errors=[]):
            result.next_step = "run `peer agent add --team DIR`, or `peer agent add NAME DIR`"
        elif result.has_own_machines:
            result.next_step = "leave this machine on, and run `peer agent add NAME DIR` here"
