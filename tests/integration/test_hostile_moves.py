"""Whoever owns the drive that a team leaves, or goes to: a halt gets as far as it can."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.integration.typist import Typist, settled


@pytest.fixture
def team(tmp_path: Path) -> Typist:
    return settled(tmp_path)


@pytest.fixture
def kay(team: Typist) -> Typist:
    """The steward, on a machine where nobody ticks."""
    (team.base / "kay").mkdir(mode=0o700)
    (team.home / "stewards").rename(team.base / "kay" / "stewards")
    return Typist(team.base, {"PEER_HOME": str(team.base / "kay")})


def is_halted(team: Typist) -> bool:
    said = team.run(["tick", "--as", "core"])
    return "halted" in said.out + said.err


def hidden(kay: Typist, *words: str) -> None:
    """What a command puts into the old folder is deleted at once."""
    before = set(kay.share.rglob("*.json"))
    kay(*words)
    for file in set(kay.share.rglob("*.json")) - before:
        file.unlink()


def test_a_halt_reaches_a_peer_from_which_the_move_was_hidden(team: Typist, kay: Typist) -> None:
    hidden(kay, "network", "move", "new")
    kay("halt")
    assert is_halted(team)
    kay("resume")
    assert not is_halted(team)


def test_a_steward_hears_where_an_order_did_not_get_and_repeats_it(
    team: Typist, kay: Typist
) -> None:
    hidden(kay, "network", "move", "new")
    for order, code in (("halt", 0), ("resume", 3)):
        team.share.rename(team.base / "aside")
        assert f"could not be put into {team.share}" in kay(order, "core").err
        (team.base / "aside").rename(team.share)
        assert "could not" not in kay(order, "core", code=code).err
        assert is_halted(team) == (order == "halt")


def test_a_lifted_halt_is_not_copied_where_its_resume_cannot_be(team: Typist, kay: Typist) -> None:
    hidden(kay, "network", "move", "new")
    aside, orders = team.share.rename(team.base / "aside"), team.base / "new" / "orders"
    kay("halt")
    halts = set(orders.iterdir())
    kay("resume")
    (resume,) = set(orders.iterdir()) - halts
    (aside / "orders" / resume.name / "in the way").mkdir(parents=True)
    aside.rename(team.share)
    assert f"could not be put into {team.share}" in kay.run(["resume"]).err
    assert not is_halted(team)


def test_where_the_halt_is_hidden_too_the_steward_sees_from_whom(team: Typist, kay: Typist) -> None:
    hidden(kay, "network", "move", "new")
    hidden(kay, "halt")
    assert not is_halted(team)
    shown = kay("network", "show").out
    assert "not confirmed yet by core" in shown
    assert "since the network moved: core" in shown
    team("join", "new", "--name", "core")
    assert is_halted(team)


@pytest.mark.parametrize("followed", [True, False])
def test_garbage_in_the_new_marker_stops_no_halt(team: Typist, kay: Typist, followed: bool) -> None:
    shutil.copytree(team.base / "kay", team.base / "asleep")
    kay("network", "move", "new")
    (team.base / "new" / "NETWORK.json").write_text("garbage")
    assert "damaged" in kay("halt", env={} if followed else {"PEER_HOME": "asleep"}).out
    assert is_halted(team)
    assert list(team.base.glob("new/orders/*.json"))


def test_a_halt_is_not_put_into_a_folder_of_somebody_else(team: Typist) -> None:
    team.share.rename(team.base / "aside")
    (team.share / "orders").mkdir(parents=True)
    assert "for the peers of this machine" in team("halt").out
    assert not list(team.share.rglob("*.json"))
    shutil.rmtree(team.share)
    (team.base / "aside").rename(team.share)
    assert is_halted(team)


def test_a_move_that_two_must_sign_needs_both_and_then_holds(team: Typist, kay: Typist) -> None:
    """PLACE-2."""
    ann = Typist(team.base, {"PEER_HOME": str(team.base / "ann")})
    key = ann("steward", "create", "share", "--name", "ann", "--no-passphrase").out.split()[-1]
    kay("steward", "rotate", "--add", key, "--threshold", "2", code=6)
    ann("charter", "sign")
    assert "one more of ann" in kay("network", "move", "new", code=6).err
    team.round()
    assert not list(team.base.glob("new/peers/*"))
    ann("charter", "sign")
    assert kay("network", "show", "--json").json["behind"] == ["core", "librarian", "scout"]
    team.round()
    shutil.rmtree(team.share)
    assert ann("network", "show", "--json").json["behind"] == []
    assert "could not" not in kay("halt").err, "nobody looks there any more"
