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
from peer.home.storage.paths import get_home_root, list_identities
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.steward_keys import StewardKeys
from peer.membership.stewards.store import FolderArchive
from peer.trust.governance.refresh import refresh_documents
from soma_protocol.errors import HumanNeededError, ShareUnavailableError, SomaError


def admit_agent(host: LocalPeer, plan: AgentPlan) -> list[str]:
    """Admit a stored agent, and return the step that a person must take if that is not possible.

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


def _sign_admission(host: LocalPeer, name: str, fingerprint: str) -> None:
    home = get_home_root(host.folder or "")
    stewards = [
        (folder, identity)
        for folder, identity in list_identities(home, "stewards")
        if identity.network == host.identity.network
    ]
    if not stewards:
        raise HumanNeededError(f"the steward's key is not on {host.name}")
    folder, identity = min(stewards, key=lambda entry: entry[1].name != host.name)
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
