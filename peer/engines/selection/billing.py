"""Estimate costs, and keep programs from billing an API key where a subscription should pay.

Claude Code and Codex prefer an API key in their environment to the user's login. Unless `api.paid`
is `yes`, such a key is withheld. A custom endpoint still gets it, because it has no other login.
"""

from __future__ import annotations

import os

from peer.engines.interface.engine import Engine
from peer.engines.settings import MODEL_API
from peer.home.local_peer import LocalPeer

# These rates, in millionths of a dollar, apply to engines that report no cost.
_COST_PER_TOKEN = 5
_CENT = 10_000
_MS_PER_CENT = 12_000  # Five cents a minute.


def estimate_cost(tokens: int, elapsed_ms: int) -> int:
    """Estimate the cost of a run whose engine has reported none, from its tokens and time."""
    return max(tokens * _COST_PER_TOKEN, elapsed_ms // _MS_PER_CENT * _CENT)


def list_withheld_keys(peer: LocalPeer, engine: Engine) -> list[str]:
    """Return the API key variables to hide from an agent program, to avoid unapproved billing."""
    keys = _list_unapproved_keys(peer, engine)
    return [] if keys and engine.uses_custom_endpoint() else keys


def describe_api_keys(peer: LocalPeer, name: str, engine: Engine) -> str | None:
    """Return a warning if an agent program has an API key although paid API use is turned off.

    The setting is `api.paid`.

    Args:
        peer: The local peer.
        name: The engine's name, as the notice shows it.
        engine: The engine that runs the agent program.
    """
    keys = " and ".join(_list_unapproved_keys(peer, engine))
    if not keys:
        configured = [key for key in engine.paid_keys if engine.login_environment().get(key)]
        if configured and peer.settings[MODEL_API].paid == "no":
            return f"{name} has {configured[0]} in its own settings, so that key is billed"
        return None
    if engine.uses_custom_endpoint():
        return f"{name} gets {keys} because it uses a custom endpoint, which may bill that key"
    return f"{name} uses its login, not {keys}; to bill the key, run `peer config set api.paid yes`"


def _list_unapproved_keys(peer: LocalPeer, engine: Engine) -> list[str]:
    if peer.settings[MODEL_API].paid == "yes":
        return []
    return [name for name in engine.paid_keys if os.environ.get(name)]
