"""The dashboard's page of all reachable clusters."""

from __future__ import annotations

from collections import Counter

from peer.api.peer import Peer
from peer.core.text import Row, format_count
from peer.formatting.clusters import describe_summary, format_figures, list_sections
from peer.storage import state_keys
from peer.web.models import Page, PageRequest
from soma_protocol.summary import SPENDING_DAYS

# A refresh writes to the home, which reloads an open page. Without a pause, that never ends.
_REFRESH_PAUSE_MS = 10_000


def load_report(peer: Peer) -> Row:
    """Return the report of `Peer.clusters`, reading the shared folder unless it was just read."""
    clock = peer.context.clock
    refreshed_ms, _, warning = (peer.home.state.get(state_keys.CLUSTERS_REFRESH) or "0").partition(
        " "
    )
    is_recent = abs(clock.wall_ms() - int(refreshed_ms)) < _REFRESH_PAUSE_MS
    report = peer.clusters(offline=is_recent)
    if is_recent:
        peer.warning = warning or None
    else:
        with peer.home.transaction(durable=False):
            peer.home.state.put(
                state_keys.CLUSTERS_REFRESH, f"{clock.wall_ms()} {peer.warning or ''}"
            )
    return report.to_json()


def build_clusters_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with each cluster's health, critical alerts and spending."""
    report = load_report(peer)
    counts = Counter(cluster["health"] for cluster in report["clusters"])
    states = ", ".join(
        f"{count}\N{NO-BREAK SPACE}{health}" for health, count in sorted(counts.items())
    )
    values: Row = {
        "clusters": report["clusters"],
        "is_outdated": peer.warning is not None,
        "sections": list_sections(report),
        "spending_days": SPENDING_DAYS,
        "format_figures": format_figures,
        "describe_summary": describe_summary,
    }
    title = f"{format_count(counts.total(), 'cluster')}: {states}." if counts else "No clusters."
    return Page("clusters.html", "Network", title, values)
