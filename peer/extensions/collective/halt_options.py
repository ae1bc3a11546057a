"""Let `peer halt` name the clusters that are known only from their summaries."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing

import click

from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions
from peer.kernel.base.local_peer import open_peer
from peer.kernel.storage.paths import Identity, list_identities


@click.command(cls=ExtraOptions, help="")
def options(halt: Callable[..., None], invocation: Invocation, /, **values: object) -> None:
    """Run the command with the summaries as its source of other clusters."""
    command = "peer network show"
    halt(invocation, **values, list_clusters=_iter_clusters, confirmation_command=command)


def _iter_clusters(home: str, steward: Identity) -> Iterator[str]:
    """Yield the clusters of the steward's network that the peers in this home can reach."""
    # Deferred: a halt must start quickly, and most scopes are resolved without summaries.
    from peer.extensions.collective.regions.refresh import refresh_summaries
    from peer.extensions.collective.regions.report import list_network_clusters

    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.network == steward.network:
            peer = open_peer(folder, identity)
            with closing(peer.home):
                refresh_summaries(peer)
                clusters = list_network_clusters(peer)
            yield from clusters
