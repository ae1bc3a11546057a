"""Command agents in linked clusters, as real services on NATS, set up with users' commands.

The clusters form a binary tree, and each machine runs the bridge to its parent. Only services
and one scheduled job tick the bridges. `LINK_CLUSTERS` and `LINK_AGENTS` change the size.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

import pytest

from peer.home.storage.paths import select_identity
from peer.service.scheduling.service import read_service_status
from tests.support import scheduler_tools
from tests.support.links import invite_bridge
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.processes import end_process_tree
from tests.support.servers.local_nats import LocalNatsServers
from tests.support.servers.nats_servers import running_servers

pytestmark = pytest.mark.posix

TIMEOUT_S = 600
POLL_INTERVAL_S = 3
CLUSTER_COUNT = int(os.environ.get("LINK_CLUSTERS", "10"))  # At least 3.
AGENT_COUNT = int(os.environ.get("LINK_AGENTS", "10"))  # In each cluster; at least 2.


class Site:
    """One owner's machine, with a cluster of its own."""

    def __init__(self, base: Path, servers: LocalNatsServers, number: int) -> None:
        self.cluster = f"site{number}"
        self.url = servers.share_url(self.cluster)
        self.agents = [f"agent{index}" for index in range(AGENT_COUNT)]
        self.peer = PeerCli(base / self.cluster)
        self.peer.base.mkdir()
        environment = scheduler_tools.FakeSchedulerTools(self.peer.base / "tools").environment
        path = os.pathsep.join((environment["PATH"], os.defpath))
        self.peer.env |= environment | {"PATH": path}
        self.peer("init", self.url, "--cluster", self.cluster, "--as", "owner", "--no-passphrase")
        for name in self.agents:
            fact = f"measurement of {name} at {self.cluster}"
            command = shlex.join([sys.executable, "-m", "peer", "knowledge", "add", fact])
            options = ("--run", command, "--export", "--yes")
            self.peer("agent", "add", name, str(self.peer.base / name), *options)

    def start_turns(self, agents: Iterable[str]) -> set[str]:
        """Have agents publish their insights, and return their full addresses."""
        addresses = set()
        for name in agents:
            self.peer("send", name, "Publish your measurement.")
            addresses.add(f"{name}@{self.cluster}")
        return addresses

    def list_authors(self) -> set[str]:
        """Return the verified authors of the insights that one of the agents has."""
        reader = ("--as", self.agents[0])
        self.peer("tick", *reader)
        result = self.peer(
            "knowledge", "search", "measurement", "--limit", "1000", "--json", *reader
        )
        return {
            hit["from"] if "@" in hit["from"] else f"{hit['from']}@{self.cluster}"
            for hit in result.json["hits"]
            if not hit["unverified"]
        }

    def kill_service(self) -> None:
        """Kill the service and its daemon without warning."""
        folder, _ = select_identity(str(self.peer.home), "peers", "owner", None)
        end_process_tree(read_service_status(folder).pid)


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[LocalNatsServers]:
    (tmp_path / "nats").mkdir()
    with running_servers(tmp_path / "nats") as running:
        yield running


def wait_for_insights(sites: Collection[Site], authors: set[str]) -> None:
    """Wait until each site has an insight of each author."""
    wait_until(
        lambda: {site.cluster: authors - site.list_authors() for site in sites},
        "these authors are missing",
        satisfies=lambda missing: not any(missing.values()),
        timeout_s=TIMEOUT_S,
        interval_s=POLL_INTERVAL_S,
    )


@pytest.mark.slow
@pytest.mark.timeout(6 * TIMEOUT_S)
def test_every_insight_reaches_every_cluster_although_a_bridge_is_killed(
    tmp_path: Path, servers: LocalNatsServers
) -> None:
    sites = [Site(tmp_path, servers, number) for number in range(CLUSTER_COUNT)]
    for number, site in enumerate(sites[1:], start=1):
        parent = sites[(number - 1) // 2]
        code = invite_bridge(parent.peer, site.peer("network", "show", "--json").json["cluster"])
        site.peer("network", "link", "add", parent.url, *code)
        parent.peer("tick")
    root, victim = sites[:2]
    early = victim.start_turns(victim.agents[:1])
    wait_for_insights(sites, early)

    victim.kill_service()
    others = [site for site in sites if site is not victim]
    published = early.union(*(site.start_turns(site.agents) for site in others))
    upstream = {author for author in published if author.endswith(f"@{root.cluster}")}
    wait_for_insights([sites[2]], upstream)
    assert victim.list_authors().isdisjoint(upstream), "the killed bridge forwards nothing"

    victim.peer("tick", "--scheduled")  # The scheduled job.
    published |= victim.start_turns(victim.agents[1:])
    assert len(published) == CLUSTER_COUNT * AGENT_COUNT
    wait_for_insights(sites, published)
