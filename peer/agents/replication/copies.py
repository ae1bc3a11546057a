"""The copies that a machine holds of the agents on its user's other machines.

A copy is a directory in the machine's identity directory. Like an agent's own, it has a database,
attachments and a snapshot store, but it has no key and no secret. Its database describes it, so the
description changes in the same transaction as the rows.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from typing import Annotated

from peer.agents.definition.directory import CHECKLIST_FILE, INSTRUCTION_FILES, SKILLS_FOLDER
from peer.agents.replication.rows import TABLES, RowStore
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, open_home_in, state_keys
from peer.home.storage.paths import DATABASE_FILE
from peer.platform.deletion import delete_tree
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, wire
from soma_protocol.errors import HomeError
from soma_protocol.records import record, replace

COPIES_LOCK = "copies.lock"  # In an identity directory. Held while its peer sends or receives.
_COPIES_FOLDER = "copies"
MALFORMED_ROW_ERRORS = (ArithmeticError, AttributeError, LookupError, TypeError, ValueError)


class MalformedCopyError(HomeError):
    """A copy has a row that no agent would have written."""


@record(kw_only=True)
class AgentCopy:
    """The description of one version of an agent.

    Attributes:
        folder: The directory that holds it on this machine.
        key: The agent's public key.
        machine: The name of its host.
        machine_keys: The keys of that host, and of the machines to which the agent sends copies.
        version: A number that rises within the agent's `epoch`.
        taken_at: The time of that version by the agent's clock, in milliseconds.
        commit: Its files in the snapshot store, or "" if they could not be read.
        size_bytes: The size of those files.
        omitted: The reason for each file that is left out, by its path. The list may be cut.
        omitted_count: The number of files that are left out.
        attachments: The hashes of the attachments that it has.
        problem: Why its files are older than its rows, or "".
    """

    name: wire.PeerName
    folder: str = ""
    key: wire.Key
    machine: wire.PeerName
    machine_keys: tuple[wire.Key, ...]
    epoch: wire.Epoch
    earlier_epochs: tuple[wire.Epoch, ...]
    version: wire.Count
    taken_at: Annotated[int, wire.Between(0, 1 << 45)]
    commit: Annotated[str, wire.Matches("|[0-9a-f]{40}", 40)]
    size_bytes: wire.Count
    omitted: dict[str, str]
    omitted_count: wire.Count
    attachments: tuple[wire.Hash, ...]
    problem: str = ""

    def encode(self) -> bytes:
        """Return it as JSON, without the local directory."""
        return canonical.encode_unchecked(wire.dump(replace(self, folder="")))


def sort_omissions(omitted: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return paths with their reasons. Instructions come first, so that no other file hides one."""
    names = (*INSTRUCTION_FILES, CHECKLIST_FILE, SKILLS_FOLDER)
    return sorted(omitted.items(), key=lambda entry: (entry[0].split("/")[0] not in names, entry))


def load_description(home: Home) -> AgentCopy | None:
    """Return the version that a copy's database holds, or the latest that an agent has sent."""
    data = home.state.get(state_keys.AGENT_COPY)
    if data is None:
        return None
    folder = os.path.dirname(home.db.path)
    return wire.trusted(AgentCopy, json.loads(data) | {"folder": folder})


def get_copy_folder(host: LocalPeer, name: str) -> str:
    """Return the directory for a machine's copy of the agent with a valid name."""
    assert host.folder is not None
    return os.path.join(host.folder, _COPIES_FOLDER, name)


def list_copy_names(host: LocalPeer) -> list[str]:
    """Return the names of the agents of which a machine may hold a copy."""
    return [*map(os.path.basename, list_copy_folders(host.folder))] if host.folder else []


def list_copy_folders(host_folder: str) -> list[str]:
    """Return the directories of the copies in a machine's identity directory."""
    parent = os.path.join(host_folder, _COPIES_FOLDER)
    with suppress(OSError):
        return [os.path.join(parent, name) for name in sorted(os.listdir(parent))]
    return []


def find_copy(host: LocalPeer, name: str) -> AgentCopy | None:
    """Return a machine's copy of an agent, or None if it has no readable one."""
    if name in list_copy_names(host):
        with suppress(HomeError), closing(open_home_in(get_copy_folder(host, name))) as home:
            return load_description(home)
    return None


def open_copy(copy: AgentCopy) -> Home:
    """Open the database of a copy, or raise `HomeError`."""
    return open_home_in(copy.folder)


@contextmanager
def view_copy(host: LocalPeer, copy: AgentCopy) -> Iterator[LocalPeer]:
    """Yield a peer through which the turns and the mail of a copy can be read. It must not act.

    Raises:
        HomeError: The copy cannot be opened, or the block has failed on a malformed row.
    """
    with closing(open_copy(copy)) as home, view_database(host, copy, home) as agent:
        yield agent


@contextmanager
def view_database(host: LocalPeer, copy: AgentCopy, home: Home) -> Iterator[LocalPeer]:
    """Do the same as `view_copy`, for a copy whose database is open."""
    vars(home)["documents"] = host.home.documents  # The reader's roster judges the senders.
    identity = replace(host.identity, name=copy.name, key=copy.key)
    try:
        yield replace(host, identity=identity, home=home, folder=None, cached_blobs=None)
    except MALFORMED_ROW_ERRORS as error:
        raise MalformedCopyError(
            f"this machine's copy of {copy.name} is malformed",
            f"run `peer doctor` on {copy.machine}, or revoke that machine if it was stolen",
        ) from error
    finally:  # The view shares the reader's cache, and may have refilled it under its own name.
        if get_authorization(host).address != host.address:
            host.home.documents.invalidate_derived()


def restore_rows(copy: AgentCopy, database: Home) -> None:
    """Write a copy's rows and state keys to a new agent's database. Requires a transaction."""
    with closing(open_copy(copy)) as source, source.transaction(durable=False):
        for name in TABLES:
            for keys, rows in source[RowStore].iter_changes(name, 0):
                database[RowStore].replace_rows(name, keys, rows)
        database[RowStore].replace_state(source[RowStore].list_state())


def delete_copy(host: LocalPeer, name: str) -> None:
    """Delete a machine's copy of an agent, if it has one."""
    if host.folder is None or name not in list_copy_names(host):
        return
    with lock.wait_for_lock(host.folder, COPIES_LOCK, lambda: None):
        # Without its database, a half-deleted copy counts as missing.
        delete_tree(os.path.join(get_copy_folder(host, name), DATABASE_FILE))
        delete_tree(get_copy_folder(host, name))
