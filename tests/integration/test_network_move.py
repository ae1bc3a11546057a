"""`peer network move`: a team goes on in another folder while it works, and nothing is lost."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from peer.stewards.move_network import move_network
from registry.faulty import Killed
from registry.folder import FolderShare
from tests.integration.test_cli_run import Running, eventually, messages, run
from tests.integration.typist import Typist, settled
from tests.network import FolderNetwork

Run = Callable[..., Running]
__all__ = ["run"]


@pytest.fixture
def typist(tmp_path: Path) -> Typist:
    return settled(tmp_path)


def texts(typist: Typist, name: str) -> list[str]:
    return [one["text"] for one in typist("inbox", "--as", name, "--json").json]


def behind(typist: Typist) -> list[str]:
    found: list[str] = typist("network", "show", "--json").json["behind"]
    return found


def test_a_team_moves_there_and_back_and_every_message_arrives_once(typist: Typist) -> None:
    """PLACE-1, PLACE-2."""
    new, old = typist.base / "new", typist.share
    typist("send", "scout", "sent before", "--as", "core")
    moved = typist("network", "move", str(new), "--json").json
    assert moved == {"from": str(old), "to": str(new), "changed": True}
    typist("send", "scout", "sent by one who has not heard of it", "--as", "librarian")
    typist("tick", "--as", "core")
    assert {"librarian", "scout"} <= set(behind(typist))
    assert "core" not in behind(typist)
    typist("send", "scout", "sent from the new place", "--as", "core")
    typist.round(3)
    assert behind(typist) == []
    shutil.rmtree(old)
    typist.round()
    assert sorted(texts(typist, "scout")) == [
        "sent before", "sent by one who has not heard of it", "sent from the new place",
    ]  # fmt: skip

    typist("tick", "--as", "core", "--network", str(old))  # as schedules go on to call it
    assert typist("network", "move", str(old), "--json").json["changed"]
    typist("send", "core", "sent on the way back", "--as", "scout")
    typist.round(3)
    shutil.rmtree(new)
    typist.round()
    assert texts(typist, "core") == ["sent on the way back"]
    assert len(texts(typist, "scout")) == 3
    assert not typist("network", "move", str(old), "--json").json["changed"]


def test_who_has_no_such_path_stays_and_is_told_what_to_do(typist: Typist, tmp_path: Path) -> None:
    """PLACE-1: a drive may be mounted elsewhere on another machine."""
    new, here = typist.base / "new", typist.base / "mounted elsewhere"
    typist("network", "move", str(new))
    new.rename(here)
    typist("tick", "--as", "core")
    said = typist("attention", "--as", "core").out
    assert "the shared folder was moved to" in said
    assert "peer join DIR --name core" in said
    assert not (here / "peers" / "core").exists()
    typist("join", str(here), "--name", "core")
    typist("tick", "--as", "core")
    assert (here / "peers" / "core" / "heartbeat.json").exists()
    assert "was moved to" not in typist("attention", "--as", "core").out


def test_whoever_joins_in_the_old_place_is_in_the_new_one(typist: Typist) -> None:
    new = typist.base / "new"
    code = typist("invite", "late", "--json").json["code"]
    typist("network", "move", str(new))
    joined = typist("join", str(typist.share), "--code", code, env={"PEER_HOME": "other"}).out
    assert "late" in joined
    assert (new / "peers" / "late" / "card.json").exists()
    assert "late" not in behind(typist)


def test_who_runs_all_the_time_goes_on_in_the_new_place(typist: Typist, run: Run) -> None:
    """PLACE-1: what is new there wakes it, although it was started with the old path."""
    new = typist.base / "new"
    resident = run("--as", "core", "--network", str(typist.share)).ready()
    typist("network", "move", str(new))
    eventually((new / "peers" / "core" / "heartbeat.json").exists)
    typist("tick", "--as", "scout")
    typist("send", "core", "awake?", "--as", "scout")
    eventually(lambda: messages(typist, "core") == ["scout: awake?"])
    assert resident.stop() == 0


def test_a_folder_that_holds_something_else_is_refused_and_nothing_moves(typist: Typist) -> None:
    full = typist.base / "full"
    full.mkdir()
    (full / "thesis.txt").write_text("mine")
    assert "not empty" in typist("network", "move", str(full), code=2).err
    assert "there is no folder" in typist("network", "move", "no/such/folder", code=5).err
    assert "plain name" in typist("network", "move", "two\nlines", code=2).err
    assert "would be deleted" in typist("network", "move", "share/new", code=2).err
    typist.round()
    assert not list(full.glob("peers"))
    assert "followed" not in typist("network", "show").out


def test_heartbeats_of_the_last_stay_are_not_taken_for_having_followed(typist: Typist) -> None:
    typist("network", "move", "new")
    typist.round()
    typist("network", "move", "share")
    typist("tick", "--as", "core")
    typist("invite", "late")  # a later members' list changes nothing about who is here
    assert behind(typist) == ["late", "librarian", "scout"]


def test_who_slept_through_two_moves_needs_only_its_own_old_folder(typist: Typist) -> None:
    keys = {"PEER_HOME": str(typist.base / "keys")}  # a steward in whose home nobody ticks
    (typist.base / "keys").mkdir(mode=0o700)
    (typist.home / "stewards").rename(typist.base / "keys" / "stewards")
    for to in ("second", "third"):
        typist("network", "move", to, env=keys)
    shutil.rmtree(typist.base / "second")
    typist.round()
    shutil.rmtree(typist.share)
    assert "all have followed" in typist("network", "show", env=keys).out


@pytest.mark.parametrize("writes", range(6))
def test_a_move_that_was_killed_is_finished_by_the_same_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, writes: int
) -> None:
    network, new = FolderNetwork(tmp_path, ("core",)), tmp_path / "new"
    place, left = FolderShare.place, list(range(writes))

    def dying(share: FolderShare, path: str, data: bytes) -> None:
        if not left:
            raise Killed
        left.pop()
        place(share, path, data)

    with monkeypatch.context() as patch:
        patch.setattr(FolderShare, "place", dying)
        with pytest.raises(Killed):
            move_network(network.signing(), str(new))
    move_network(network.signing(), str(new))
    shutil.rmtree(Path(network.home, "stewards"))  # others have only the old folder to tell them
    network.tick("core")
    network.close()
    assert (new / "peers" / "core" / "heartbeat.json").exists()


def test_nonsense_in_a_heartbeat_confirms_nothing_and_stops_no_steward(
    typist: Typist, monkeypatch: pytest.MonkeyPatch
) -> None:
    typist("network", "move", "new")
    monkeypatch.setattr("peer.delivery.heartbeat.heads_in_force", lambda peer: ({}, {"signed": 1}))
    typist.round()
    assert behind(typist) == ["core", "librarian", "scout"]


def test_the_outbox_says_that_a_reader_may_not_have_followed(typist: Typist) -> None:
    typist.round()
    typist("network", "move", "new")
    typist("tick", "--as", "core")
    typist("send", "scout", "hello", "--as", "core")
    assert "scout had not followed" in typist("outbox", "--as", "core").out
