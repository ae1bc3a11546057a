"""Tests that halts reach peers when an attacker controls the old or the new shared folder."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from soma_registry.folder import MAX_REMOVED_ENTRIES
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def team(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.fixture
def kay(team: PeerCli) -> PeerCli:
    """Return the steward, in a separate home that has no peers."""
    (team.base / "kay").mkdir(mode=0o700)
    (team.home / "stewards").rename(team.base / "kay" / "stewards")
    return PeerCli(team.base, {"PEER_HOME": str(team.base / "kay")})


def is_halted(team: PeerCli) -> bool:
    """Tick core and return whether it reports a halt."""
    result = team.run(["tick", "--as", "core"])
    return "halted" in result.stdout + result.stderr


def run_and_suppress(kay: PeerCli, *args: str) -> None:
    """Run a steward command, then delete the files that it wrote to the old folder."""
    before = set(kay.share.rglob("*.json"))
    kay(*args)
    for file in set(kay.share.rglob("*.json")) - before:
        file.unlink()


@pytest.mark.integration
def test_halt_reaches_peer_that_never_saw_the_move(team: PeerCli, kay: PeerCli) -> None:
    run_and_suppress(kay, "network", "move", "new")
    kay("halt")
    assert is_halted(team)
    kay("resume")
    assert not is_halted(team)


@pytest.mark.integration
def test_halt_or_resume_that_cannot_reach_old_folder_warns_and_succeeds_when_repeated(
    team: PeerCli, kay: PeerCli
) -> None:
    run_and_suppress(kay, "network", "move", "new")
    for order, code in (("halt", 0), ("resume", 3)):
        team.share.rename(team.base / "aside")
        assert str(team.share) in kay(order, "core").stderr
        (team.base / "aside").rename(team.share)
        assert str(team.share) not in kay(order, "core", code=code).stderr
        assert is_halted(team) == (order == "halt")


@pytest.mark.integration
def test_lifted_halt_is_not_copied_to_old_folder_if_resume_cannot_be_written_there(
    team: PeerCli, kay: PeerCli
) -> None:
    run_and_suppress(kay, "network", "move", "new")
    aside = team.share.rename(team.base / "aside")
    orders = team.base / "new" / "orders"
    kay("halt")
    halts = set(orders.iterdir())
    kay("resume")
    (resume,) = set(orders.iterdir()) - halts
    obstacle = aside / "orders" / resume.name
    obstacle.mkdir()
    for number in range(MAX_REMOVED_ENTRIES + 1):  # The steward would replace a smaller directory.
        (obstacle / str(number)).touch()
    aside.rename(team.share)
    assert str(team.share) in kay.run(["resume"]).stderr
    assert not is_halted(team)


@pytest.mark.costly
def test_network_show_lists_peers_that_missed_both_move_and_halt(
    team: PeerCli, kay: PeerCli
) -> None:
    run_and_suppress(kay, "network", "move", "new")
    run_and_suppress(kay, "halt")
    assert not is_halted(team)
    summary = kay("network", "show", "--json").json
    assert "core" in summary["halts"][0]["missing"]
    assert "core" in summary["unmoved_members"]
    team("join", "new", "--name", "core")
    assert is_halted(team)


@pytest.mark.costly
@pytest.mark.parametrize("followed", [True, False])
def test_halt_is_delivered_despite_corrupt_network_identity_file_in_new_folder(
    team: PeerCli, kay: PeerCli, followed: bool
) -> None:
    shutil.copytree(team.base / "kay", team.base / "asleep")
    kay("network", "move", "new")
    (team.base / "new" / "NETWORK.json").write_text("garbage")
    assert "damaged" in kay("halt", env={} if followed else {"PEER_HOME": "asleep"}).stdout
    assert is_halted(team)
    assert list(team.base.glob("new/orders/*.json"))


def test_halt_is_not_written_to_unrelated_folder_at_the_same_path(team: PeerCli) -> None:
    team.share.rename(team.base / "aside")
    (team.share / "orders").mkdir(parents=True)
    assert "for the peers of this machine" in team("halt").stdout
    assert not list(team.share.rglob("*.json"))
    shutil.rmtree(team.share)
    (team.base / "aside").rename(team.share)
    assert is_halted(team)
