"""Checks that `ProcessCluster` passes on a plain folder and detects each kind of violation."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.drives.process_cluster import ProcessCluster, run_delivery_scenario
from tests.support import homes
from tests.support.network import FIVE_PEERS

pytestmark = pytest.mark.slow


def _fake_lost_message(cluster: ProcessCluster) -> None:
    cluster.sent.append((FIVE_PEERS[0], [FIVE_PEERS[1]], "never sent"))


def _fake_duplicate(cluster: ProcessCluster) -> None:
    cluster.processed += 1


def _fake_unexpected_message(cluster: ProcessCluster) -> None:
    cluster.sent.pop()


def _leave_message_pending(cluster: ProcessCluster) -> None:
    cluster.finish_commands(
        cluster.start_commands([(FIVE_PEERS[0], "send", FIVE_PEERS[1], "one more")])
    )


def _add_resolved_problem(cluster: ProcessCluster) -> None:
    peer = cluster.open_peer(FIVE_PEERS[0])
    with peer.home.transaction():
        homes.open_problem(peer, "somebody", "critical", "a fork", "look", 0, kind="forked_stream")
        homes.resolve_problem(peer, "somebody", 1, kind="forked_stream")
    peer.home.close()


def test_drive_test_consistency_check_detects_each_kind_of_injected_violation(
    tmp_path: Path, report: Callable[[str], None]
) -> None:
    share = tmp_path / "share"
    share.mkdir()
    cluster = ProcessCluster(tmp_path, [share])
    report(run_delivery_scenario(cluster, rounds=1))
    sent = list(cluster.sent)
    processed = cluster.processed
    assert processed == sum(len(cluster.list_expected(name)) for name in FIVE_PEERS)
    for violate in (
        _fake_lost_message,
        _fake_duplicate,
        _fake_unexpected_message,
        _leave_message_pending,
    ):
        violate(cluster)
        with pytest.raises(AssertionError):
            cluster.assert_consistent()
        cluster.sent = list(sent)
        cluster.processed = processed
    cluster.sent.append((FIVE_PEERS[0], [FIVE_PEERS[1]], "one more"))
    cluster.settle()
    cluster.assert_consistent()
    _add_resolved_problem(cluster)
    with pytest.raises(AssertionError):
        cluster.assert_consistent()
