"""Repeated sends from one process run few SQL statements."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from benchmarks.network import Network, deliver, make_notes, temporary_network
from peer.home.local_peer import LocalPeer
from peer.trust.governance import charter_rules
from peer.trust.governance.authorization import Authorization
from tests.support import homes

pytestmark = pytest.mark.integration

# For a send that need not poll the shared folder; six of them write the message.
MAX_STATEMENTS = 16


@pytest.fixture(scope="module")
def cluster() -> Iterator[Network]:
    """Return on-disk peers, since only those check for other processes' writes."""
    with temporary_network(("core", "librarian")) as created:
        yield created


def trace_statements(cluster: Network, action: Callable[[], object]) -> list[str]:
    """Return the SQL statements that `action` runs on core's database."""
    return homes.trace_statements(cluster.peers["core"], action)


def test_repeated_send_runs_few_sql_statements(cluster: Network) -> None:
    core = cluster.peers["core"]
    librarian = cluster.peers["librarian"]
    counts = []
    for _ in range(3):  # One attempt may coincide with a poll of the shared folder.
        deliver(core, librarian, make_notes(1))
        counts.append(
            len(trace_statements(cluster, lambda: deliver(core, librarian, make_notes(1))))
        )
    assert min(counts) <= MAX_STATEMENTS


def test_batch_send_adds_only_one_sql_statement_per_message(
    cluster: Network, monkeypatch: pytest.MonkeyPatch
) -> None:

    core = cluster.peers["core"]
    librarian = cluster.peers["librarian"]
    evaluated: list[str] = []
    evaluate = charter_rules._evaluate_kind

    def record_and_evaluate(
        peer: LocalPeer, authorization: Authorization, kind: str, audience: str
    ) -> charter_rules.PolicyDecision:
        evaluated.append(kind)
        return evaluate(peer, authorization, kind, audience)

    monkeypatch.setattr(charter_rules, "_evaluate_kind", record_and_evaluate)
    counts = []
    for _ in range(3):
        deliver(core, librarian, make_notes(1))
        evaluated.clear()
        statements = trace_statements(cluster, lambda: deliver(core, librarian, make_notes(200)))
        counts.append(len(statements) - 200)
        assert evaluated == [], "policy decisions are cached until a document changes"
    assert min(counts) <= MAX_STATEMENTS
