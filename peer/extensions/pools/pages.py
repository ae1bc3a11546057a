"""The worker pools on the dashboard's page of the network."""

from __future__ import annotations

from peer.extensions.pools.views import describe_pool, list_pools
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Page, Pages
from peer.kernel.base.text import format_count


def _add_pools(peer: Peer, page: Page) -> Page:
    pools = list_pools(peer.local)
    if pools and not page.values["member_count"]:
        worker_count = sum(len(pool["workers"]) for pool in pools)
        page = page._replace(title=f"{format_count(worker_count, 'pool worker')} running.")
    notes = [f"Pool {'; '.join(describe_pool(pool))}" for pool in pools]
    return page.with_values(notes=notes + page.values["notes"])


PAGES = Pages(revisions={"network.html": _add_pools})
