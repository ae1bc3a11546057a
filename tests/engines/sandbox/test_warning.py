"""The warning about a missing sandbox."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from peer.engines.sandbox.doctor import check_sandbox
from peer.engines.sandbox.probe import update_sandbox_problem
from peer.home.local_peer import open_peer
from peer.home.storage.paths import list_identities, select_identity
from tests.support.peer_cli import NAMES, PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.costly
def test_working_sandbox_clears_the_warning_of_every_local_peer(
    peer: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PEER_WORK_SANDBOX", "on")
    monkeypatch.setattr("peer.engines.sandbox.doctor.find_missing_programs", list)
    monkeypatch.setattr("peer.engines.sandbox.doctor.run_probe", lambda peer: None)
    scout = open_peer(*select_identity(str(peer.home), "peers", "scout", None))
    with closing(scout.home):
        update_sandbox_problem(scout, is_restricting=True)
    assert "no sandbox" in peer("status", "attention", "--as", "scout").stdout
    list(check_sandbox(list_identities(str(peer.home), "peers")))
    assert "no sandbox" not in peer("status", "attention", "--as", "scout").stdout


def test_doctor_warns_about_each_peer_whose_sandbox_is_off(peer: PeerCli) -> None:
    checks = peer("doctor", "--json").json["checks"]
    warnings = [check["check"] for check in checks if check["severity"] == "warn"]
    assert warnings == ["signing key", *(f"{name}: sandbox" for name in sorted(NAMES))]
