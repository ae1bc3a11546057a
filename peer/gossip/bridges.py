"""Complete a link that `status.create_link` has requested: admit its bridges and schedule them.

A link has one bridge in each cluster. The functions here identify it by one identity from each of
the two clusters.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from functools import partial

from peer.gossip.status import LinkStatus, list_link_statuses, read_root_fingerprint
from peer.scheduling.select import find_tick_runner
from peer.stewards.admission import admit_peer
from peer.stewards.signing import SigningSession
from peer.storage.paths import Identity, list_identities
from soma_protocol.errors import SomaError
from soma_protocol.governance.documents import Roster

LinkSides = tuple[Identity, Identity]


def list_link_ends(home: str, sides: LinkSides) -> list[LinkStatus]:
    """Return the status of both directions of one link."""
    clusters = {side.cluster for side in sides}
    return [end for end in list_link_statuses(home) if {end.source, end.cluster} == clusters]


def admit_bridges(
    home: str,
    sides: LinkSides,
    open_session: Callable[[str], AbstractContextManager[SigningSession | None]],
    on_error: Callable[[str, SomaError], object],
) -> None:
    """Admit each bridge of a link whose cluster has a steward's key in this home.

    Args:
        home: The home directory.
        sides: One identity from each cluster.
        open_session: Opens a signing session for a shared folder. It yields None if this home has
            no steward's key for that folder.
        on_error: Called with a cluster and the error that prevented the admission there. The other
            bridge is still admitted.
    """
    by_cluster = {side.cluster: side for side in sides}
    for end in list_link_ends(home, sides):
        if end.admit_command is None and end.pin_command is None:
            continue
        root = read_root_fingerprint(home, by_cluster[end.source])
        try:
            with open_session(by_cluster[end.cluster].share) as signing:
                if signing is not None:
                    signing.retry_on_conflict(partial(_admit_bridge, signing, end, root))
        except SomaError as error:
            on_error(end.cluster, error)


def _admit_bridge(signing: SigningSession, end: LinkStatus, root: str) -> tuple[Roster, bool]:
    """Admit a bridge of this home and pin the root of the cluster that it forwards from."""
    return admit_peer(
        signing, end.bridge, None, reuse=False, confirm=lambda _: False, link=end.source, root=root
    )


def iter_unscheduled_bridges(
    home: str, sides: LinkSides, ends: list[LinkStatus]
) -> Iterator[Identity]:
    """Yield the bridges in this home that neither a scheduler nor a daemon runs.

    Args:
        home: The home directory.
        sides: One identity from each cluster.
        ends: The result of `list_link_ends`.
    """
    networks = {side.cluster: side.network for side in sides}
    peers = list_identities(home, "peers", errors=[])
    for end in ends:
        bridge = (end.bridge, end.cluster, networks[end.cluster])
        for folder, identity in peers:
            is_bridge = end.local and (identity.name, identity.cluster, identity.network) == bridge
            if is_bridge and not find_tick_runner(folder, identity):
                yield identity
