"""Advance a home's unfinished joins before a command, so that neither side has to tick.

A running daemon does this itself. Errors are left to the command or the next tick to report.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from peer.bus.delivery.tick_lock import SHARE_TIMEOUT_MS
from peer.home import marks
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.join_files import ADMITTER_FILE, remove_mark
from peer.home.storage.paths import (
    Identity,
    list_identities,
    read_identity,
    write_private,
)
from peer.membership.admitter import admit_joiners
from peer.membership.pending_join import check_join
from peer.service.scheduling import service
from peer.service.scheduling.demand import update_service_demand
from peer.service.tick.hosts import tick_peer
from peer.trust.governance.admissions import (
    describe_new_member,
    has_open_tickets,
)
from peer.trust.governance.refresh import read_local_documents
from soma_protocol.errors import SomaError

_SERVICE_START_TIMEOUT_MS = 10_000


def expect_joiners(home: str, steward: Identity, admitter: str) -> None:
    """Prepare the admitter of a new ticket, if it is in the home, to answer within seconds.

    Args:
        home: The `PEER_HOME` directory.
        steward: The steward that has signed the ticket.
        admitter: The name of the ticket's admitter, or of its pool's coordinator.
    """
    for folder, identity in list_identities(home, "peers", admitter, errors=[]):
        if (identity.network, identity.cluster) != (steward.network, steward.cluster):
            continue
        with suppress(SomaError), _open_local_peer(folder) as peer:
            read_local_documents(peer)
            if has_open_tickets(peer):
                write_private(os.path.join(folder, ADMITTER_FILE), b"")
            was_served = marks.is_served(folder)
            update_service_demand(peer)
            if service.should_service_run(folder) and not was_served:
                service.wait_for_service(folder, _SERVICE_START_TIMEOUT_MS)


def advance_joins(admitter_folders: list[str], joiner_folders: list[str]) -> list[str]:
    """Admit waiting joiners, and run the first tick of the local peers that have been admitted.

    Args:
        admitter_folders: The directories of the peers that expect a joiner.
        joiner_folders: The directories of the peers that are joining.

    Returns:
        A sentence about each new member.
    """
    joiners = []
    for folder in admitter_folders:
        with suppress(SomaError, OSError), _open_local_peer(folder) as peer:
            joiners += admit_joiners(_add_deadline(peer))
            if not has_open_tickets(peer):
                remove_mark(folder, ADMITTER_FILE)
    for folder in joiner_folders:
        with suppress(SomaError, OSError):
            with _open_local_peer(folder) as peer:
                if check_join(_add_deadline(peer)) is not None:
                    continue
            with _open_local_peer(folder, watchdog=True) as peer:
                tick_peer(peer)
    return [describe_new_member(*joiner) for joiner in joiners]


@contextmanager
def _open_local_peer(folder: str, *, watchdog: bool = False) -> Iterator[LocalPeer]:
    peer = open_peer(folder, read_identity(folder), watchdog=watchdog)
    with closing(peer.home):
        yield peer


def _add_deadline(peer: LocalPeer) -> LocalPeer:
    return peer.with_deadline(peer.clock.monotonic_ms() + SHARE_TIMEOUT_MS)
