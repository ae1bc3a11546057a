"""Make a spare key and ask a steward to list it (STANDBY-1)."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from peer.agents import identities
from peer.agents.definition.config import decode_agent_config, save_agent_config
from peer.agents.moving.plan import MovePlan
from peer.agents.standby.grants import build_confirmation
from peer.agents.standby_record import Standby, find_standby, save_standby
from peer.bus.delivery.card import build_card
from peer.home import keys
from peer.home.local_peer import LocalPeer
from peer.home.storage import create_home, state_keys
from peer.trust.approvals.kinds import request_rule_update
from soma_protocol.errors import HomeError, UsageError
from soma_protocol.governance.documents import Member
from soma_protocol.records import replace
from soma_registry import layout, peer_folder


def require_other_host(host: LocalPeer, member: Member) -> None:
    """Raise `UsageError` unless an agent runs on another machine."""
    name = member.name
    if member.active and member.host == host.name:
        raise UsageError(
            f"{name} is an agent of this machine", "run this on the machine that is to take over"
        )
    if not member.active:
        raise UsageError(
            f"{name} is removed, or its machine is revoked",
            "to continue it here, leave out --standby",
        )
    folder = identities.get_agent_folder(host, name)
    is_peer = os.path.exists(os.path.join(folder, "identity.json"))
    if is_peer and not identities.has_agent(host, name):
        raise UsageError(f"another peer on this machine has the name {name}")


def prepare_standby(host: LocalPeer, plan: MovePlan) -> Standby:
    """Store the confirmation of a plan, and publish the card of a spare key. Idempotent.

    An earlier key of the agent on this machine is replaced, but its secrets are kept.

    Raises:
        ShareError: The shared folder cannot be written.
    """
    name, directory = plan.member.name, plan.config.directory
    with identities.lock_agents(host):
        key = _find_usable_key(host, plan.member)
        identities.clear_identity(host, name)
        key = key or identities.create_key(host, name)
        confirmed = build_confirmation(plan.config, plan.approved_grants, plan.self_running)
        standby = Standby(name=name, key=key, directory=directory, confirmed=confirmed)
        with host.home.transaction():
            host.home.state.put(state_keys.FORMER_DIRECTORY[name], directory)
            save_standby(host, standby)
        if plan.member.get_key_state(key) is None:
            publish_spare_card(host, name)
    request_rule_update(host)
    return standby


def confirm_move(host: LocalPeer, plan: MovePlan) -> None:
    """Let a standby's record follow a move, so that a tick completes that as it was confirmed."""
    with host.home.transaction():
        if standby := find_standby(host, plan.member.name):
            confirmed = build_confirmation(plan.config, plan.approved_grants, plan.self_running)
            standby = replace(standby, directory=plan.config.directory, confirmed=confirmed)
            save_standby(host, replace(standby, checked=""))


def _find_usable_key(host: LocalPeer, member: Member) -> str:
    """Return the agent's key on this machine if that is its spare, or waits to become it."""
    standby = find_standby(host, member.name)
    with suppress(HomeError):
        key = keys.load_key(identities.get_agent_folder(host, member.name)).key
        state = member.get_key_state(key)
        if state == "spare" or (state is None and standby and standby.key == key):
            return key
    return ""


def publish_spare_card(host: LocalPeer, name: str) -> None:
    """Ask the stewards to list the key that a machine keeps as an agent's standby."""
    signer = keys.load_key(identities.get_agent_folder(host, name))
    identity = replace(host.identity, name=name, key=signer.key)
    card = build_card(identity, signer, host.clock, None, (host.name, host.signer), is_spare=True)
    peer_folder.write_own_file(host.share, host.name, layout.spare_card_path(host.name, name), card)


@contextmanager
def open_stand_in(host: LocalPeer, standby: Standby) -> Iterator[LocalPeer]:
    """Yield a peer through which the secrets and logins of a standby can be changed.

    Its database is temporary, and has only the confirmed configuration. That of the copy could
    send a login to an address which the owner has not seen.
    """
    folder = identities.get_agent_folder(host, standby.name)
    identity = replace(host.identity, name=standby.name, key=standby.key)
    signer = keys.load_key(folder)
    with closing(create_home(":memory:", host.entropy.random_bytes)) as home:
        with home.transaction():
            save_agent_config(home, decode_agent_config(standby.confirmed.config.encode()))
        yield LocalPeer(
            identity,
            home,
            host.raw_share,
            signer,
            host.clock,
            host.entropy,
            folder,
            settings=host.settings,
            caller=host.caller,
        )
