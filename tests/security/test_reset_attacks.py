"""Attacks on a reset by a thief who has a steward's key and can write to the shared folder."""

from __future__ import annotations

import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.home.clock import SystemEntropy
from peer.home.storage.paths import list_identities
from peer.membership.stewards.steward_keys import StewardKeys
from soma_registry import layout
from tests.support.governance.steward_team import Team


@pytest.fixture
def team(tmp_path: Path) -> Team:
    return Team(tmp_path)


@pytest.mark.integration
def test_reset_does_not_adopt_unused_key_that_was_stolen_with_the_home(team: Team) -> None:
    stick = str(team.base / "stick")
    team.run("kay", "steward offline", stick)
    team.run("kay", "steward rotate --new-key", code=6)
    shutil.copytree(team.base / "kay", team.base / "thief")
    team.reset("--root-key", stick)
    team.run("thief", "member invite mallory", code=6)
    team.run("kay", "member invite bob")


@pytest.mark.integration
def test_reset_confirmation_excludes_the_thiefs_later_additions(team: Team) -> None:
    """AUTH-30."""
    team.delegate_to_ann()
    plan = team.run("kay", "steward reset", code=6).stderr.split()[-1]
    team.admit("ann", "mallory")
    assert "mallory" in team.run("kay", "steward reset --confirm", plan, code=6).stderr
    assert team.show()["root_version"] == 1


@pytest.mark.costly
def test_reset_reports_folder_that_it_could_not_read(team: Team) -> None:
    team.delegate_to_ann()
    Path(team.net, "NETWORK.json").write_text("{}")
    assert team.reset().json["unread_clusters"] == ["lab"]


@pytest.mark.integration
@pytest.mark.parametrize("step", ["save_identity", "keys.discard_old_key_files"])
def test_interrupted_switch_to_daily_key_is_finished_later(
    team: Team, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    stick = team.base / "stick"
    with monkeypatch.context() as patch:
        patch.setattr("peer.membership.stewards.steward_keys.adopt_next_key", Mock())
        team.run("kay", "steward offline", str(stick))
    (copy,) = stick.glob("root-keys/*/key")
    root_key = copy.read_bytes()
    home = str(team.base / "kay")
    ((folder, identity),) = list_identities(home, "stewards")
    ring = StewardKeys(home, folder, identity, str.encode)
    with monkeypatch.context() as patch:
        patch.setattr(
            f"peer.membership.stewards.steward_keys.{step}", Mock(side_effect=KeyboardInterrupt)
        )
        with pytest.raises(KeyboardInterrupt):
            ring.promote_next_key([identity.key, ring.ensure_next_key(SystemEntropy()).key])
    team.run("kay", "steward offline", str(stick), code=None)
    assert copy.read_bytes() == root_key
    assert all(path.read_bytes() != root_key for path in Path(folder).glob("key*"))
    team.run("kay", "member invite guest")


@pytest.mark.integration
@pytest.mark.parametrize("folder", ["orders", "charter"])
@pytest.mark.parametrize("command", ["halt", "reset"])
def test_file_in_place_of_a_folder_blocks_neither_halt_nor_reset(
    team: Team, folder: str, command: str
) -> None:
    """HALT-5."""
    team.join_newcomer()
    team.delegate_to_ann()
    team.admit("ann", "mallory")
    team.run("new", "tick")
    shutil.rmtree(Path(team.net, folder))
    Path(team.net, folder).touch()
    if command == "halt":
        team.run("kay", "halt")
    else:
        team.reset("--drop mallory" if folder == "orders" else "")  # Else its roster is gone.
    team.run("new", "tick", code=None)
    assert bool(team.show("new")["halts"]) == (command == "halt")
    assert command == "halt" or team.list_members("new") == {"core", "new"}


def list_texts_after_thief_sends(team: Team) -> list[str]:
    """Return what kay receives from the stolen copy of core, which ignores newer documents."""
    for path in Path(team.net, "charter").iterdir():
        path.unlink()
    team.run("thief", "send kay obey --as core")
    team.run("kay", "tick --as kay", code=None)
    messages = team.run("kay", "inbox --all --json --as kay").json
    return [message["text"] for message in messages]


def steal_peers(team: Team) -> None:
    """Copy the peers of kay's home to the home `thief`."""
    team.run("kay", "tick --all")
    shutil.copytree(team.base / "kay" / "peers", team.base / "thief" / "peers")


@pytest.mark.integration
@pytest.mark.parametrize("option", ["", "--rekey"])
def test_key_reported_as_stolen_is_not_merely_retired(team: Team, option: str) -> None:
    """CARD-5."""
    steal_peers(team)
    team.run("kay", "join --rekey --compromised --as core")
    team.run("kay", "join", team.net, "--name", "core")  # This writes the card again.
    team.run("kay", f"member admit core {option}")
    assert "obey" not in list_texts_after_thief_sends(team)


@pytest.mark.integration
def test_pending_key_that_was_stolen_with_the_home_is_replaced(team: Team) -> None:
    """CARD-5: a peer has a pending key from the moment that it joins with a code."""
    team.join_newcomer()
    stolen = team.run("new", "join --rekey --json").json["fingerprint"]
    request = team.run("new", "join --rekey --compromised --json").json
    assert request["fingerprint"] != stolen
    assert (
        team.run("new", "join --rekey --compromised --json").json["admit_command"]
        == request["admit_command"]
    )
    team.run("kay", "member admit new --rekey", code=6)
    team.run("kay", request["admit_command"].removeprefix("peer "))
    team.run("new", "tick")
    assert team.run("new", "status --json").json["fingerprint"] == request["fingerprint"]


@pytest.mark.integration
def test_admitted_pending_key_is_not_lost_when_it_is_reported_as_stolen(team: Team) -> None:
    admitted = team.run("kay", "join --rekey --json --as core").json["fingerprint"]
    team.run("kay", "member admit core --rekey")
    request = team.run("kay", "join --rekey --compromised --json --as core").json
    assert request["old_fingerprint"] == admitted != request["fingerprint"]
    team.run("kay", "tick --as core")


@pytest.mark.integration
def test_revoked_member_cannot_go_on_with_a_retired_key(team: Team) -> None:
    steal_peers(team)
    team.run("kay", "join --rekey --as core")
    team.run("kay", "member admit core --rekey")
    team.run("kay", "member revoke core")
    assert "obey" not in list_texts_after_thief_sends(team)


@pytest.mark.integration
def test_printed_commands_replace_every_key_that_was_stolen_with_the_home(team: Team) -> None:
    team.run("kay", "agent add helper --as kay --run true --yes", str(team.base / "helper"))
    team.run("kay", "tick --all")
    home = str(team.base / "kay")
    stolen = {identity.key for _, identity in list_identities(home, "peers")}
    for address in team.reset().json["exposed_peers"]:
        request = team.run("kay", "join --rekey --compromised --json --as", address).json
        team.run("kay", request["admit_command"].removeprefix("peer "))
    team.run("kay", "tick --all")
    assert stolen.isdisjoint(identity.key for _, identity in list_identities(home, "peers"))
    assert [row["name"] for row in team.run("kay", "agent list --json --as kay").json] == ["helper"]


@pytest.mark.integration
def test_member_whose_card_the_thief_deleted_is_reported_and_can_return(team: Team) -> None:
    """AUTH-30: once a roster has absorbed its ticket, only the card proves a member's key."""
    team.join_newcomer()
    team.run("new", "tick")
    team.admit("kay", "later")
    Path(team.net, layout.card_path("new")).unlink()
    assert team.reset().json["unconfirmed_members"] == ["new@lab"]
    team.run("new", "join", team.net, "--name", "new")
    team.run("kay", "member admit new")
    team.run("kay", "send new hello --as core")
    team.run("new", "tick")
    assert [row["text"] for row in team.run("new", "inbox --json").json] == ["hello"]


@pytest.mark.integration
@pytest.mark.parametrize("card", ["unpublished", "deleted"])
def test_newcomer_without_a_card_still_receives_mail_after_a_reset(team: Team, card: str) -> None:
    """AUTH-30: its signed request to join proves its encryption key."""
    team.join_newcomer()
    if card == "deleted":
        team.run("new", "tick")
        Path(team.net, layout.card_path("new")).unlink()
    assert team.reset().json["unconfirmed_members"] == []
    team.run("kay", "send new hello --as core")
    team.run("new", "tick")
    assert [row["text"] for row in team.run("new", "inbox --json").json] == ["hello"]
