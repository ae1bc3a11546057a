"""Check that a new pool worker can run tasks, before it asks for a place in the pool.

A pool worker runs unattended, so it refuses to start where an ordinary peer would only warn.
"""

from __future__ import annotations

from peer.coding.tasks.settings import CUSTOM_METHODS
from peer.engines.catalog import list_built_in_engines
from peer.engines.sandbox.probe import find_sandbox_problem
from peer.engines.selection.billing import list_withheld_keys
from peer.engines.selection.engines import get_engine, lacks_login
from peer.engines.selection.ranking import list_offered_engines
from peer.engines.settings import WORK
from peer.engines.wire import LEVELS
from peer.home.config.settings import environment_name
from peer.home.local_peer import LocalPeer
from peer.platform.programs import find_program
from soma_protocol.errors import HumanNeededError


def check_machine(peer: LocalPeer) -> None:
    """Raise `HumanNeededError` if git is missing, or the sandbox is on and does not work."""
    if find_program("git") is None:
        raise HumanNeededError("a pool worker needs git", "install it")
    if peer.settings[WORK].sandbox == "on" and (problem := find_sandbox_problem(peer)):
        raise HumanNeededError(
            f"a pool worker needs a sandbox ({problem.description})",
            f"{problem.remedy}; for containers, see docs/guides/tasks.md",
        )


def check_engines(peer: LocalPeer) -> dict[str, str]:
    """Return the installed engines that lack a login, each with its remedy.

    Raises:
        HumanNeededError: The worker has neither a usable engine nor another way to run tasks.
    """
    offered = list_offered_engines(peer)
    remedies = {}
    for name in list_built_in_engines():
        if name in offered and lacks_login(peer, name):
            engine = get_engine(peer, name)
            withheld = list_withheld_keys(peer, engine)
            remedies[name] = (
                f"set PEER_API_PAID=yes to bill {withheld[0]}"
                if withheld
                else f"run `{engine.login_command}`, or set an API key and PEER_API_PAID=yes"
            )
    methods = peer.settings[CUSTOM_METHODS]
    if set(offered) - remedies.keys() or methods:
        return remedies
    if remedies:
        advice = "; ".join(f"for {name}, {remedy}" for name, remedy in remedies.items())
        raise HumanNeededError("no agent is logged in", advice)
    if private := list_offered_engines(peer, is_own_task=True):
        raise HumanNeededError(
            f"tasks could read the login of {private[0]}, and there is no other agent",
            f"to accept that, set PEER_WORK_EXPOSE_LOGIN={private[0]}",
        )
    raise HumanNeededError(
        "no engine of the setting work.normal is installed",
        "install Claude Code or Codex, or define and list an engine with --config",
    )


def exclude_engines(peer: LocalPeer, names: list[str]) -> dict[str, str]:
    """Return the environment variables that remove some engines from the peer's settings."""
    variables = {}
    for level in LEVELS if names else ():
        entries = getattr(peer.settings[WORK], level).split()
        kept = [entry for entry in entries if entry.partition(":")[0] not in names]
        # An empty variable would count as unset.
        variables[environment_name(f"work.{level}")] = " ".join(kept) or " "
    return variables
