"""Whoever owns the drive that a team leaves, or goes to: a halt gets as far as it can."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def team(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.fixture
def kay(team: PeerCli) -> PeerCli:
    """The steward, on a machine where nobody ticks."""
    (team.base / "kay").mkdir(mode=0o700)
    (team.home / "stewards").rename(team.base / "kay" / "stewards")
    return PeerCli(team.base, {"PEER_HOME": str(team.base / "kay")})


def is_halted(team: PeerCli) -> bool:
    said = team.run(["tick", "--as", "core"])
    return "halted" in said.stdout + said.stderr


def hidden(kay: PeerCli, *words: str) -> None:
    """What a command puts into the old folder is deleted at once."""
    before = set(kay.share.rglob("*.json"))
    kay(*words)
    for file in set(kay.share.rglob("*.json")) - before:
        file.unlink()


def test_a_halt_reaches_a_peer_from_which_the_move_was_hidden(team: PeerCli, kay: PeerCli) -> None:
    hidden(kay, "network", "move", "new")
    kay("halt")
    assert is_halted(team)
    kay("resume")
    assert not is_halted(team)


def test_a_steward_hears_where_an_order_did_not_get_and_repeats_it(
    team: PeerCli, kay: PeerCli
) -> None:
    hidden(kay, "network", "move", "new")
    for order, code in (("halt", 0), ("resume", 3)):
        team.share.rename(team.base / "aside")
        assert f"could not be put into {team.share}" in kay(order, "core").stderr
        (team.base / "aside").rename(team.share)
        assert "could not" not in kay(order, "core", code=code).stderr
        assert is_halted(team) == (order == "halt")


def test_a_lifted_halt_is_not_copied_where_its_resume_cannot_be(
    team: PeerCli, kay: PeerCli
) -> None:
    hidden(kay, "network", "move", "new")
    aside = team.share.rename(team.base / "aside")
    orders = team.base / "new" / "orders"
    kay("halt")
    halts = set(orders.iterdir())
    kay("resume")
    (resume,) = set(orders.iterdir()) - halts
    (aside / "orders" / resume.name / "in the way").mkdir(parents=True)
    aside.rename(team.share)
    assert f"could not be put into {team.share}" in kay.run(["resume"]).stderr
    assert not is_halted(team)


def test_where_the_halt_is_hidden_too_the_steward_sees_from_whom(
    team: PeerCli, kay: PeerCli
) -> None:
    hidden(kay, "network", "move", "new")
    hidden(kay, "halt")
    assert not is_halted(team)
    shown = kay("network", "show").stdout
    assert "not confirmed yet by core" in shown
    assert "since the network moved: core" in shown
    team("join", "new", "--name", "core")
    assert is_halted(team)


@pytest.mark.parametrize("followed", [True, False])
def test_garbage_in_the_new_marker_stops_no_halt(
    team: PeerCli, kay: PeerCli, followed: bool
) -> None:
    shutil.copytree(team.base / "kay", team.base / "asleep")
    kay("network", "move", "new")
    (team.base / "new" / "NETWORK.json").write_text("garbage")
    assert "damaged" in kay("halt", env={} if followed else {"PEER_HOME": "asleep"}).stdout
    assert is_halted(team)
    assert list(team.base.glob("new/orders/*.json"))


def test_a_halt_is_not_put_into_a_folder_of_somebody_else(team: PeerCli) -> None:
    team.share.rename(team.base / "aside")
    (team.share / "orders").mkdir(parents=True)
    assert "for the peers of this machine" in team("halt").stdout
    assert not list(team.share.rglob("*.json"))
    shutil.rmtree(team.share)
    (team.base / "aside").rename(team.share)
    assert is_halted(team)


def test_a_move_that_two_must_sign_needs_both_and_then_holds(team: PeerCli, kay: PeerCli) -> None:
    """PLACE-2."""
    ann = PeerCli(team.base, {"PEER_HOME": str(team.base / "ann")})
    key = ann("steward", "create", "share", "--name", "ann", "--no-passphrase").stdout.split()[-1]
    kay("steward", "rotate", "--add", key, "--threshold", "2", code=6)
    ann("charter", "sign")
    assert "one more of ann" in kay("network", "move", "new", code=6).stderr
    team.tick_all()
    assert not list(team.base.glob("new/peers/*"))
    ann("charter", "sign")
    assert kay("network", "show", "--json").json["behind"] == ["core", "librarian", "scout"]
    team.tick_all()
    shutil.rmtree(team.share)
    assert ann("network", "show", "--json").json["behind"] == []
    assert "could not" not in kay("halt").stderr, "nobody looks there any more"
