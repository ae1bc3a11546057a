"""The dashboard's page of all reachable clusters."""

from __future__ import annotations

from collections import Counter

from peer.api.peer import Peer
from peer.core.text import Row, format_count
from peer.formatting.clusters import describe_summary, format_figures, list_sections
from peer.tick.summaries import fetch_announced_summaries
from peer.web.models import Page, PageRequest
from soma_protocol.summary import SPENDING_DAYS


def load_report(peer: Peer) -> Row:
    """Return the report as of the last tick's heartbeats.

    `Peer.clusters` may write to the home in every call, which would make an open page reload.
    """
    fetch_announced_summaries(peer.context)
    return peer.clusters(offline=True).to_json()


def build_clusters_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page with each cluster's health, critical alerts and spending."""
    report = load_report(peer)
    counts = Counter(cluster["health"] for cluster in report["clusters"])
    states = ", ".join(f"{count} {health}" for health, count in sorted(counts.items()))
    values: Row = {
        "clusters": report["clusters"],
        "sections": list_sections(report),
        "spending_days": SPENDING_DAYS,
        "format_figures": format_figures,
        "describe_summary": describe_summary,
    }
    title = f"{format_count(counts.total(), 'cluster')}: {states}." if counts else "No clusters."
    return Page("clusters.html", "Clusters", title, values)
