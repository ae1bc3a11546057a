"""Locate, create and delete the identity directories of a machine's agents.

A directory without `identity.json` is no peer. It is left over from an interrupted command, or has
the spare key and the secrets of an agent for which this machine is the standby.
"""

from __future__ import annotations

import os
from contextlib import AbstractContextManager, suppress

from peer.agents.call_archive import archive_calls
from peer.agents.connections.kept_servers import stop_kept_servers
from peer.agents.runner.launcher import TURN_LOCK
from peer.agents.standby_record import find_standby
from peer.home import keys, lock
from peer.home.agent_facts import HOST_FILE, list_agent_folders
from peer.home.config.settings import SETTINGS_FILE
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import list_token_files
from peer.home.storage import paths, state_keys
from peer.platform.deletion import delete_tree
from peer.trust.approvals.kinds import request_rule_update
from soma_protocol import limits
from soma_protocol.errors import MissingError
from soma_protocol.governance.documents import Member
from soma_registry import layout

_AGENTS_LOCK = "agents.lock"  # In the directory of a home's peers.


def lock_agents(host: LocalPeer) -> AbstractContextManager[None]:
    """Return a context in which no other process adds or changes an agent of a home."""
    return lock.wait_for_lock(os.path.dirname(host.folder or ""), _AGENTS_LOCK, lambda: None)


def are_agents_locked(host: LocalPeer) -> bool:
    """Return whether a process is inside `lock_agents`."""
    return lock.is_held(os.path.dirname(host.folder or ""), _AGENTS_LOCK)


def get_agent_folder(host: LocalPeer, name: str) -> str:
    """Return the identity directory for a host's agent, which need not exist."""
    assert host.folder is not None
    home = paths.get_home_root(host.folder)
    return paths.get_identity_dir(home, "peers", host.full_address(name), host.identity.network)


def has_agent(host: LocalPeer, name: str) -> bool:
    """Return whether a machine has an agent as a peer, even one that runs elsewhere by now."""
    return get_agent_folder(host, name) in list_agent_folders(host.folder)


def get_key_state(member: Member | None, folder: str) -> str | None:
    """Return the state that a roster entry gives to the key of a local peer."""
    states = [member.get_key_state(key) for key in keys.list_public_keys(folder)] if member else []
    live_states = (state for state in ("active", "spare") if state in states)
    return next(live_states, None) or next(filter(None, states), None)


def create_key(host: LocalPeer, name: str) -> str:
    """Give an agent's identity directory, which must be no peer, a new key, and return that."""
    assert host.folder is not None
    folder = get_agent_folder(host, name)
    paths.make_private_folder(folder)
    paths.write_private(os.path.join(folder, HOST_FILE), os.path.basename(host.folder).encode())
    delete_tree(os.path.join(folder, keys.KEY_FILE))
    keys.store_key(folder, host.entropy.random_bytes(limits.seed_bytes))
    return keys.load_key(folder).key


def delete_identity(host: LocalPeer, name: str) -> None:
    """Delete an agent's identity directory, once its last turn, tick and server have ended."""
    _stop_agent(host, name)
    delete_tree(get_agent_folder(host, name))


def clear_identity(host: LocalPeer, name: str) -> None:
    """Do the same as `delete_identity`, but keep the key, the secrets and the settings."""
    _stop_agent(host, name)
    folder = get_agent_folder(host, name)
    kept = {HOST_FILE, keys.KEY_FILE, SETTINGS_FILE}
    kept.update(map(os.path.basename, list_token_files(folder)))
    entries = {*os.listdir(folder)} - kept if os.path.isdir(folder) else ()
    for entry in sorted(entries, key=paths.DATABASE_FILE.__eq__):  # That marks a killed call.
        delete_tree(os.path.join(folder, entry))


def finish_clearing(host: LocalPeer, name: str) -> None:
    """Delete the database and the turns that a kill has left in a standby's identity directory."""
    folder = get_agent_folder(host, name)
    if os.path.exists(os.path.join(folder, paths.DATABASE_FILE)):
        with lock_agents(host):
            if not os.path.exists(os.path.join(folder, "identity.json")):
                clear_identity(host, name)


def _stop_agent(host: LocalPeer, name: str) -> None:
    assert host.folder is not None
    folder = get_agent_folder(host, name)
    archive_calls(host.folder, name, folder)  # A kill during the wait must not hide them.
    delete_tree(os.path.join(folder, "identity.json"))  # No further tick can start.
    for lock_name in (TURN_LOCK, lock.TICK_LOCK) if os.path.isdir(folder) else ():
        with lock.wait_for_lock(folder, lock_name, lambda: None):
            pass
    stop_kept_servers(folder)
    archive_calls(host.folder, name, folder)


def forget_standby(host: LocalPeer, name: str) -> None:
    """Delete a machine's record and card as an agent's standby, if it has them."""
    if find_standby(host, name) is None:
        return
    with suppress(MissingError):
        host.share.remove(layout.spare_card_path(host.name, name))
    with host.home.transaction():
        host.home.state.delete(state_keys.STANDBY[name])
        request_rule_update(host)


def delete_standby(host: LocalPeer, name: str) -> None:
    """Delete the spare key and the secrets that a machine keeps for an agent."""
    with lock_agents(host):
        if not has_agent(host, name):
            delete_identity(host, name)
        forget_standby(host, name)
