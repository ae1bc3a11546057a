"""Keep a spare key's card published until the roster lists it, and give the key up (STANDBY-8).

A standby ends with a term that resigns, so the other machines learn of it without a steward. The
term is stored before the key is deleted, and the next tick completes an interrupted resignation.
"""

from __future__ import annotations

from contextlib import suppress

from peer.agents import identities
from peer.agents.connections.absence import fetch_heartbeat
from peer.agents.standby.preparation import publish_spare_card
from peer.agents.standby_record import Standby
from peer.home import keys
from peer.home.local_peer import LocalPeer
from peer.membership.stewards.applicants import find_spare_card
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.terms import find_term, store_term
from peer.trust.members import has_left
from soma_protocol.errors import HomeError, MissingError
from soma_protocol.governance.documents import ENDED_STATES, Member
from soma_protocol.governance.terms import Term
from soma_protocol.governance.verify_tickets import sign_term
from soma_registry import layout, ticket_files


def is_removed(host: LocalPeer, member: Member) -> bool:
    """Return whether an agent is revoked, or has announced its removal with its active key."""
    if not member.active:
        return True
    if not has_left(host, host.full_address(member.name)):
        return False
    heartbeat = fetch_heartbeat(host, member.name)  # The stored one may be a former namesake's.
    return heartbeat is not None and heartbeat.lifecycle == "left"


def review_listing(host: LocalPeer, member: Member, standby: Standby) -> bool:
    """Write or delete a standby's card. Return False after ending a standby that has no future."""
    state = member.get_key_state(standby.key)
    term = find_term(host.home, standby.key)
    # A thief can remove the agent on its host, so only a steward's revocation ends a listed key.
    is_orphaned = is_removed(host, member) if state is None else not member.active
    if state in ENDED_STATES or (term and term.resigns) or is_orphaned:
        end_standby(host, member)
        return False
    roster = get_authorization(host).roster
    path = layout.spare_card_path(host.name, member.name)
    if state is not None:
        if ticket_files.fetch_file(host.share, path) is not None:
            with suppress(MissingError):
                host.share.remove(path)
    elif roster:
        card = find_spare_card(host.share, roster, member, host.name)
        if card is None or card.key != standby.key:
            with suppress(HomeError):  # The readiness check reports a missing key.
                publish_spare_card(host, member.name)
    return True


def end_standby(host: LocalPeer, member: Member) -> None:
    """Resign an agent's spare key, and delete it and the secrets. The agent is not affected.

    An unlisted key resigns too, because a steward may be listing it at this moment.

    Raises:
        ShareError: The shared folder cannot be written.
    """
    folder = identities.get_agent_folder(host, member.name)
    with identities.lock_agents(host):
        if identities.has_agent(host, member.name):  # A takeover has come first.
            return
        if keys.list_public_keys(folder):
            _resign(host, member, folder)
    identities.delete_standby(host, member.name)


def _resign(host: LocalPeer, member: Member, folder: str) -> None:
    signer = keys.load_key(folder)
    if member.get_key_state(signer.key) in ENDED_STATES:
        return
    now_ms = host.clock.wall_ms()
    term = Term(
        network=host.identity.network,
        agent=member.name,
        key=signer.key,
        number=member.term + 1,
        at=now_ms,
        copy_at=0,
        resigns=True,
    )
    data = sign_term(term, signer)
    with host.home.transaction():
        store_term(host.home, term, data, now_ms)
    ticket_files.publish_file(host.share, layout.term_path(term.key, term.number, data), data)


def is_promoted_by_removal(host: LocalPeer, member: Member) -> bool:
    """Return whether a spare key is active because the other is revoked, but not its machine.

    The revocation of the whole agent may then still be on its way.
    """
    former = member.keys[-2:-1]
    if not (former and former[0].state == "compromised" and former[0].host):
        return False
    machine = get_authorization(host).find_member(former[0].host)
    return machine is not None and all(entry.state != "compromised" for entry in machine.keys)
