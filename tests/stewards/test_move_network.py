"""`peer network move`: a team goes on in another folder while it works, and nothing is lost."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from peer.simulation.faulty_share import Killed
from peer.stewards.move_network import move_network
from soma_registry.folder import FolderShare
from tests.cli.test_run import Running, eventually, messages, run
from tests.support.network import FolderNetwork
from tests.support.peer_cli import PeerCli, make_network

Run = Callable[..., Running]
__all__ = ["run"]


@pytest.fixture
def typist(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def texts(typist: PeerCli, name: str) -> list[str]:
    return [one["text"] for one in typist("inbox", "--as", name, "--json").json]


def behind(typist: PeerCli) -> list[str]:
    found: list[str] = typist("network", "show", "--json").json["behind"]
    return found


def test_a_team_moves_there_and_back_and_every_message_arrives_once(typist: PeerCli) -> None:
    """PLACE-1, PLACE-2."""
    new = typist.base / "new"
    old = typist.share
    typist("send", "scout", "sent before", "--as", "core")
    moved = typist("network", "move", str(new), "--json").json
    assert moved == {"from": str(old), "to": str(new), "changed": True}
    typist("send", "scout", "sent by one who has not heard of it", "--as", "librarian")
    typist("tick", "--as", "core")
    assert {"librarian", "scout"} <= set(behind(typist))
    assert "core" not in behind(typist)
    typist("send", "scout", "sent from the new place", "--as", "core")
    typist.tick_all(3)
    assert behind(typist) == []
    shutil.rmtree(old)
    typist.tick_all()
    assert sorted(texts(typist, "scout")) == [
        "sent before",
        "sent by one who has not heard of it",
        "sent from the new place",
    ]

    typist("tick", "--as", "core", "--network", str(old))  # as schedules go on to call it
    assert typist("network", "move", str(old), "--json").json["changed"]
    typist("send", "core", "sent on the way back", "--as", "scout")
    typist.tick_all(3)
    shutil.rmtree(new)
    typist.tick_all()
    assert texts(typist, "core") == ["sent on the way back"]
    assert len(texts(typist, "scout")) == 3
    assert not typist("network", "move", str(old), "--json").json["changed"]


def test_who_has_no_such_path_stays_and_is_told_what_to_do(typist: PeerCli, tmp_path: Path) -> None:
    """PLACE-1: a drive may be mounted elsewhere on another machine."""
    new = typist.base / "new"
    here = typist.base / "mounted elsewhere"
    typist("network", "move", str(new))
    new.rename(here)
    typist("tick", "--as", "core")
    said = typist("attention", "--as", "core").stdout
    assert "the shared folder was moved to" in said
    assert "peer join DIR --name core" in said
    assert not (here / "peers" / "core").exists()
    typist("join", str(here), "--name", "core")
    typist("tick", "--as", "core")
    assert (here / "peers" / "core" / "heartbeat.json").exists()
    assert "was moved to" not in typist("attention", "--as", "core").stdout


def test_whoever_joins_in_the_old_place_is_in_the_new_one(typist: PeerCli) -> None:
    new = typist.base / "new"
    code = typist("invite", "late", "--json").json["code"]
    typist("network", "move", str(new))
    joined = typist("join", str(typist.share), "--code", code, env={"PEER_HOME": "other"}).stdout
    assert "late" in joined
    assert (new / "peers" / "late" / "card.json").exists()
    assert "late" not in behind(typist)


def test_who_runs_all_the_time_goes_on_in_the_new_place(typist: PeerCli, run: Run) -> None:
    """PLACE-1: what is new there wakes it, although it was started with the old path."""
    new = typist.base / "new"
    resident = run("--as", "core", "--network", str(typist.share)).ready()
    typist("network", "move", str(new))
    eventually((new / "peers" / "core" / "heartbeat.json").exists)
    typist("tick", "--as", "scout")
    typist("send", "core", "awake?", "--as", "scout")
    eventually(lambda: messages(typist, "core") == ["scout: awake?"])
    assert resident.stop() == 0


def test_a_folder_that_holds_something_else_is_refused_and_nothing_moves(typist: PeerCli) -> None:
    full = typist.base / "full"
    full.mkdir()
    (full / "thesis.txt").write_text("mine")
    assert "not empty" in typist("network", "move", str(full), code=2).stderr
    assert "there is no folder" in typist("network", "move", "no/such/folder", code=5).stderr
    assert "plain name" in typist("network", "move", "two\nlines", code=2).stderr
    assert "would be deleted" in typist("network", "move", "share/new", code=2).stderr
    typist.tick_all()
    assert not list(full.glob("peers"))
    assert "followed" not in typist("network", "show").stdout


def test_heartbeats_of_the_last_stay_are_not_taken_for_having_followed(typist: PeerCli) -> None:
    typist("network", "move", "new")
    typist.tick_all()
    typist("network", "move", "share")
    typist("tick", "--as", "core")
    typist("invite", "late")  # a later members' list changes nothing about who is here
    assert behind(typist) == ["late", "librarian", "scout"]


def test_who_slept_through_two_moves_needs_only_its_own_old_folder(typist: PeerCli) -> None:
    keys = {"PEER_HOME": str(typist.base / "keys")}  # a steward in whose home nobody ticks
    (typist.base / "keys").mkdir(mode=0o700)
    (typist.home / "stewards").rename(typist.base / "keys" / "stewards")
    for to in ("second", "third"):
        typist("network", "move", to, env=keys)
    shutil.rmtree(typist.base / "second")
    typist.tick_all()
    shutil.rmtree(typist.share)
    assert "all have followed" in typist("network", "show", env=keys).stdout


@pytest.mark.parametrize("writes", range(6))
def test_a_move_that_was_killed_is_finished_by_the_same_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, writes: int
) -> None:
    network = FolderNetwork(tmp_path, ("core",))
    new = tmp_path / "new"
    place = FolderShare.write
    left = list(range(writes))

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
    typist: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    typist("network", "move", "new")
    monkeypatch.setattr(
        "peer.delivery.write_heartbeat.get_heartbeat_heads", lambda peer: ({}, {"signed": 1})
    )
    typist.tick_all()
    assert behind(typist) == ["core", "librarian", "scout"]


def test_the_outbox_says_that_a_reader_may_not_have_followed(typist: PeerCli) -> None:
    typist.tick_all()
    typist("network", "move", "new")
    typist("tick", "--as", "core")
    typist("send", "scout", "hello", "--as", "core")
    assert "scout had not followed" in typist("outbox", "--as", "core").stdout
