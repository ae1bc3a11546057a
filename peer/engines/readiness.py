"""Check that a machine has an agent that can run tasks without its user."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress

from peer.engines.connect.connector import list_connectors
from peer.engines.environment import load_account
from peer.engines.selection.engines import get_engine, lacks_login, list_missing_secrets
from peer.engines.selection.status import list_engine_programs, list_installed_engines
from peer.home.findings import Findings, finding_warn
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.marks import ENABLED, has_mark
from peer.home.storage.paths import Identity
from soma_protocol.errors import SomaError

NO_AGENT = finding_warn(
    "agents", "no engine is installed", "install Claude Code, Codex or Ollama, then `peer setup`"
)


def check_agents(identities: Iterable[tuple[str, Identity]]) -> Findings:
    """Check the agents of those peers, given with their directories, that have a service."""
    for folder, identity in identities:
        if has_mark(folder, ENABLED):
            with suppress(SomaError):  # Other checks report a peer that cannot be opened.
                peer = open_peer(folder, identity)
                with closing(peer.home):
                    yield from _check_logins(peer)


def _check_logins(peer: LocalPeer) -> Findings:
    names = list_installed_engines(peer, list_engine_programs(peer))
    if not names:
        yield NO_AGENT
    for agent in list_connectors():
        if agent.name not in names:
            continue
        check = f"login {agent.name}"
        engine = get_engine(peer, agent.name)
        secrets = list(load_account(peer, "").secrets)
        if needed := list_missing_secrets(peer, agent.name, engine, secrets):
            text = f"{agent.title} needs your shell's {needed[0]}, which a scheduler lacks"
            yield finding_warn(check, text, "store the login in the agent's own settings")
        elif lacks_login(peer, agent.name):
            text = f"{agent.title} is not logged in"
            yield finding_warn(check, text, f"run `{engine.login_command}`")
