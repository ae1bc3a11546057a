"""Admit an agent that its owner has approved, without asking for a passphrase (PROPOSE-8).

The decision may come from a chat, so this signs nothing but the admission of the key that the host
has just made for the agent.
"""

from __future__ import annotations

from contextlib import closing
from typing import NoReturn

from peer.agents.hosting import AgentPlan, open_agent
from peer.home import keys, lock
from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import open_share, start_watchdog
from peer.home.storage.paths import Identity, get_home_root, list_identities
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.steward_keys import StewardKeys
from peer.membership.stewards.store import FolderArchive
from peer.trust.governance.refresh import refresh_documents
from soma_protocol.errors import HumanNeededError, ShareUnavailableError, SomaError


def admit_agent(host: LocalPeer, plan: AgentPlan) -> list[str]:
    """Admit a stored agent, and return the step that a person must take if that is not possible.

    Args:
        host: The agent's host.
        plan: The plan that `store_agent` has carried out.

    Raises:
        ShareUnavailableError: The shared folder cannot be reached now.
    """
    agent = open_agent(host, plan.folder)
    with closing(agent.home):
        fingerprint = agent.fingerprint
    try:
        _sign_admission(host, plan.name, fingerprint)
    except ShareUnavailableError:
        raise
    except SomaError as error:
        return [
            f"{plan.name} does not work yet, because {error.problem}; to admit it, run "
            f"`peer member admit {plan.name} --fingerprint {fingerprint}` at a terminal that has "
            "the steward's key"
        ]
    host.last_polled_ms.clear()  # It has just read the earlier roster.
    refresh_documents(host)
    return []


def needs_terminal_to_admit(host: LocalPeer) -> bool:
    """Return whether the steward's key is elsewhere, or only a passphrase unlocks it."""
    steward = _find_steward(host)
    protection = keys.read_protection(steward[0]) if steward else None
    return protection is None or (protection.has_passphrase and not protection.keychain_entry)


def _find_steward(host: LocalPeer) -> tuple[str, Identity] | None:
    stewards = list_identities(get_home_root(host.folder or ""), "stewards")
    own = [entry for entry in stewards if entry[1].network == host.identity.network]
    return min(own, key=lambda entry: entry[1].name != host.name, default=None)


def _sign_admission(host: LocalPeer, name: str, fingerprint: str) -> None:
    home = get_home_root(host.folder or "")
    if (steward := _find_steward(host)) is None:
        raise HumanNeededError(f"the steward's key is not on {host.name}")
    folder, identity = steward
    with lock.try_acquire(folder, lock.SIGNING_LOCK) as is_acquired:
        if not is_acquired or keys.has_next_key(folder):
            raise HumanNeededError("the steward's key is in use, or is being replaced")
        signer = StewardKeys(home, folder, identity, _refuse_passphrase).unlock()
        share = start_watchdog(open_share(identity.share, identity.name, home=home), host.clock)
        signing = SigningSession(
            home, identity, FolderArchive(folder), share, host.clock, lambda: signer, host.entropy
        )
        signing.retry_on_conflict(
            lambda: admit_peer(
                signing,
                name,
                fingerprint,
                reuse=False,
                confirm=lambda _: False,
                confirm_similar_name=lambda _: False,
            )
        )


def _refuse_passphrase(label: str) -> NoReturn:
    raise HumanNeededError(f"{label} needs its passphrase")
