"""The health of a cluster in `peer network show`."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Peer
from peer.extensions.collective.regions.report import read_cluster_report
from tests.support.peer_cli import PeerCli


@pytest.mark.costly
def test_unused_invitation_does_not_degrade_the_cluster(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    peer("init", str(peer.share), "--no-passphrase", "--every", "never")
    peer("member", "invite", "server", "--mine")
    peer("tick")
    with Peer.open(home=str(peer.home)) as opened:
        assert read_cluster_report(opened.local)[0].to_json()["clusters"][0]["health"] == "ok"
