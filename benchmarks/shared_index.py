"""Time for a peer to index its insights, alone and with a shared index. Needs `make postgres`."""

from __future__ import annotations

from contextlib import closing

from benchmarks import corpus
from benchmarks.measure import Target, Trial, compare, measure
from peer.extensions.memory.embedding.full_index import build_full_index
from peer.extensions.memory.embedding.postgres import open_shared_index
from peer.knowledge.insights.recall import ignore_progress
from soma_protocol.messages import Insight, ItemHead, build_item
from soma_protocol.page import ALL
from tests.support.network import make_network
from tests.support.servers.postgres import is_postgres_installed, run_postgres

ROUNDS = 3
INSIGHTS = 300
LOCAL = "without a server"
FIRST = "first peer"
LATER = "later peer"
TARGETS = (f"{LATER}: at most 0.1 times as long as {LOCAL}",)


def run(rounds: int) -> None:
    """Print the comparison."""
    if not is_postgres_installed():
        print("shared_index: skipped; run `make postgres`")
        return
    with run_postgres() as server:
        filled_url = server.create_database()
        _measure_indexing(filled_url)
        trials: dict[str, Trial] = {
            LOCAL: lambda: _measure_indexing(""),
            FIRST: lambda: _measure_indexing(server.create_database()),
            LATER: lambda: _measure_indexing(filled_url),
        }
        compare(
            f"Indexing {INSIGHTS:,} insights", LOCAL, trials, [Target(LATER, at_most=0.1)], rounds
        )


def _measure_indexing(url: str) -> float:
    peer = make_network("core").peers["core"]
    with closing(peer.home) as home:
        with home.transaction(durable=False):
            for number, text in enumerate(corpus.load_sentences()[:INSIGHTS]):
                head = ItemHead(author=peer.address, kind=Insight.kind, salt=f"{number:022}", at=0)
                home.knowledge.add(build_item(head, Insight(text=text)), ALL, (), 0)
        shared = open_shared_index(url, peer.identity)
        return measure(lambda: build_full_index(home, shared, ignore_progress))
