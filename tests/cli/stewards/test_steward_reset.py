"""Tests of recovery from a stolen steward key, through the command line."""

from __future__ import annotations

import os
import shutil
import subprocess
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.governance.steward_cli import run_in_terminal
from tests.support.governance.steward_team import Team


@pytest.fixture
def team(tmp_path: Path) -> Team:
    return Team(tmp_path)


@pytest.mark.integration
def test_reset_voids_thiefs_work_and_keeps_named_honest_admission(team: Team) -> None:
    """AUTH-28, AUTH-30."""
    team.delegate_to_ann()
    team.admit("ann", "early")
    team.run("kay", "tick --all")
    since = datetime.now(UTC).isoformat()
    team.admit("ann", "mallory")
    team.run("ann", "squad add dev core mallory")
    team.run("ann", "charter goal add obey Obey --scope lab")
    code = team.run("ann", "member invite spy --json").json["code"]
    team.run("ann", "steward delegate core@lab --role revocation --to", team.create_steward("zed"))
    team.admit("kay", "bob")
    team.run("zed", "member revoke core core@lab")
    team.run("ann", "halt lab")
    team.run("kay", "tick --all", code=None)
    draft = team.run("kay", "steward reset ann --dry-run --json --since", since).json
    kept = [change["lines"][0].split()[0] for change in draft["changes"] if change["kept"]]
    assert sorted(kept) == ["halts", "revokes"]
    assert team.show()["root_version"] == 1
    team.run("kay", "steward reset ann --keep nobody", code=2)
    team.run("ann", "steward reset kay", code=6)

    team.run("kay", "steward reset ann --drop all --keep bob --since", since)

    team.run("kay", "tick --all")
    team.join_newcomer()
    for home in ("kay", "new"):
        assert team.list_members(home) == {"core", "early", "bob", "new"}
        summary = team.show(home)
        assert (summary["squads"], summary["halts"], summary["goals"]) == ({}, [], [])
    assert team.list_stewards() == {"kay"}
    team.run("spy", "join", team.net, "--code", code, code=6)
    team.run("ann", "halt lab", code=6)
    team.run("kay", "send bob hello --as core")
    team.run("kay", "tick --as bob")
    assert [row["text"] for row in team.run("kay", "inbox --as bob --json").json] == ["hello"]


@pytest.mark.integration
@pytest.mark.posix
def test_terminal_needs_an_answer_for_every_change(team: Team) -> None:
    """AUTH-30."""
    team.delegate_to_ann()
    team.admit("ann", "bob")
    team.admit("ann", "mallory")
    leader, follower = os.openpty()
    with open(leader, "wb", buffering=0) as keyboard, open(follower, "rb") as terminal:
        keyboard.write(b"\ny\nn\ny\n")  # The empty answer is asked again.
        argv = team.cli.build_argv("steward", "reset", "ann", "--home", str(team.base / "kay"))
        subprocess.run(argv, stdin=terminal, env=team.cli.environment, check=True, timeout=100)
    assert team.list_members() == {"core", "bob"}


@pytest.mark.integration
@pytest.mark.posix
def test_declined_reset_signs_nothing(team: Team) -> None:
    team.delegate_to_ann()
    args = ("steward", "reset", "ann", "--home", str(team.base / "kay"))
    code, _ = run_in_terminal(team.cli, args, [("Sign this reset?", "n")])
    assert code == 6
    assert team.show()["root_version"] == 1


def test_repeated_commands_report_that_the_first_run_took_effect(team: Team) -> None:
    """A user whose command was killed must not discard the only copy of the root key."""
    stick = str(team.base / "stick")
    team.run("kay", "steward offline", stick)
    assert "already offline" in team.run("kay", "steward offline", stick, code=2).stderr
    assert "earlier reset" not in team.run("kay", "steward reset kay --root-key", stick).stderr
    repeated = team.run("kay", "steward reset kay --keep bob --root-key", stick, code=2)
    assert "earlier reset" in repeated.stderr


@pytest.mark.integration
@pytest.mark.integration
@pytest.mark.parametrize("is_deleted", [False, True])
def test_reset_undoes_move_and_reaches_former_location(team: Team, is_deleted: bool) -> None:
    """PLACE-2, AUTH-30."""
    team.join_newcomer()
    team.run("kay", "steward rotate --add", team.create_steward("eve"))
    hideout = team.base / "hideout"
    team.run("eve", "steward rotate --add", team.create_steward("zed"))
    team.run("eve", "network move", str(hideout))
    for home in ("kay", "new"):
        team.run(home, "tick --all")
        assert team.show(home)["share"] == str(hideout)
    if is_deleted:
        shutil.rmtree(hideout)
    team.run("kay", "steward reset eve")
    if is_deleted:
        for home, name in (("kay", "core"), ("kay", "kay"), ("new", "new")):
            team.run(home, "join", team.net, "--name", name)
    for home in ("kay", "new"):
        team.run(home, "tick --all")
        assert team.show(home)["share"] == team.net
    assert team.list_stewards() == {"kay"}


@pytest.mark.integration
@pytest.mark.parametrize("is_admitted", [False, True])
def test_reset_keeps_roster_of_another_cluster_with_the_same_root(
    team: Team, is_admitted: bool
) -> None:
    """AUTH-30, JOIN-9."""
    team.delegate_to_ann()
    other = str(team.base / "eu")
    team.run("kay", "network create", other, "--cluster", "eu", "--parent", team.net)
    code = team.run("kay", "member invite far --json --network", other).json["code"]
    team.run("far", "join", other, "--code", code)
    if is_admitted:
        team.run("kay", "tick --all")
    team.admit("ann", "mallory")
    result = team.run("kay", "steward reset ann --json --network", team.net).json
    team.show()  # Any command of the inviter admits the peer.
    team.run("far", "tick")
    assert team.show("far")["root"] == result["root"]
    assert team.list_members("far") == {"far"}


@pytest.mark.integration
def test_offline_root_key_recovers_from_repeated_theft_of_the_home(team: Team) -> None:
    """AUTH-31."""

    def is_recommended() -> bool:
        return "peer steward offline" in team.run("kay", "doctor --json", code=None).stdout

    team.run("kay", "tick --all")
    assert not is_recommended()
    team.join_newcomer()
    team.run("kay", "tick --all")
    assert is_recommended()
    (key_file,) = team.base.glob("kay/stewards/*/key")
    root_key = key_file.read_bytes()
    stick = str(team.base / "stick")
    team.run("kay", "steward offline", str(team.base / "kay" / "stick"), code=2)
    team.run("kay", "steward offline", stick)
    team.run("kay", "steward backup", stick)
    assert all(path.read_bytes() != root_key for path in key_file.parent.glob("key*"))
    team.run("kay", "tick --all")
    assert not is_recommended()
    team.admit("kay", "bob")
    for thief in ("thief", "burglar"):
        shutil.copytree(team.base / "kay", team.base / thief)
        team.run(thief, "steward rotate --remove kay-root", code=6)
        team.run(thief, "network move", str(team.base / "hideout"), code=6)
        team.admit(thief, thief)
        team.run("kay", "steward reset kay", code=6)
        team.run("kay", "steward reset kay --root-key", stick)
        assert team.list_members() == {"core", "new", "bob"}
        team.run(thief, "halt", code=6)
        team.run("kay", "squad add dev core")
    team.run("kay", "network move", str(team.base / "moved"), "--root-key", stick)


@pytest.mark.integration
def test_suggested_commands_replace_the_mailbox_key_of_a_second_cluster(team: Team) -> None:
    stick = str(team.base / "stick")
    team.run("kay", "network create dock --cluster dock --parent", team.net)
    team.run("kay", "steward offline", stick)
    reset = team.run("kay", "steward reset kay --json --root-key", stick).json
    assert reset["exposed_peers"] == ["core@lab", "kay@dock", "kay@lab"]
    before = team.run("kay", "status --json --as kay@dock").json["fingerprint"]

    for line in team.run("kay", "member rekey --compromised --as kay@dock").stdout.splitlines():
        if command := line.partition(": peer ")[2]:
            team.run("kay", command)

    assert team.run("kay", "status --json --as kay@dock").json["fingerprint"] != before


@pytest.mark.integration
def test_offline_copy_recovers_the_network_when_the_machine_is_gone(team: Team) -> None:
    """AUTH-31."""
    team.run("kay", "steward offline", str(team.base / "stick"))
    team.admit("kay", "bob")
    (team.base / "kay").rename(team.base / "thief")
    team.admit("thief", "mallory")
    shutil.copytree(team.base / "stick" / "root-keys", team.base / "kay" / "stewards")
    team.run("kay", "steward reset kay --keep bob")
    team.run("kay", "steward offline", str(team.base / "stick"))
    team.run("kay", "member invite new", code=2)  # This home has no peer that could admit it.
    team.admit("kay", "desk")
    team.join_newcomer()
    assert team.list_members("new") == {"core", "bob", "desk", "new"}


@pytest.mark.integration
def test_revocation_names_thiefs_member_and_nothing_gets_signed_again(team: Team) -> None:
    """AUTH-23, AUTH-24."""
    team.delegate_to_ann()
    team.run("ann", "charter goal add obey Obey --scope lab")
    team.admit("ann", "mallory")
    team.run("ann", "steward delegate core@lab --role revocation --to", team.create_steward("zed"))
    team.run("zed", "member revoke core core@lab")
    team.run("kay", "member invite bob")
    assert "mallory" in team.run("kay", "member revoke ann").stdout
    assert team.run("kay", "charter sign --json").json == []
    team.run("kay", "steward reset ann --drop all")
    assert team.list_members() == {"core"}
    assert team.show()["goals"] == []


def test_delegate_cannot_move_the_network(team: Team) -> None:
    """PLACE-2."""
    team.delegate_to_ann()
    team.run("ann", "network move", str(team.base / "hideout"), code=6)
    assert not (team.base / "hideout").exists()


@pytest.mark.parametrize("option", ["", "--keep lab"])
def test_removed_stewards_delegation_ends_unless_named(team: Team, option: str) -> None:
    """AUTH-24."""
    team.run("kay", "steward rotate --add", team.create_steward("bob"))
    key = team.create_steward("zed")
    for _ in range(2):  # The earlier version must not take the place of the later one.
        team.run("bob", "steward delegate lab --to", key)
    team.run("kay", f"steward rotate --remove bob {option}")
    assert team.list_stewards() == ({"kay", "zed"} if option else {"kay"})


@pytest.mark.integration
def test_pinned_root_and_stewards_own_root_win_over_a_rival_with_a_lower_hash(team: Team) -> None:
    """ROOT-12, JOIN-1."""
    first_root = team.show()["root"]
    start = Path(team.net).rename(team.base / "start")
    for copy in "ab":
        shutil.copytree(team.base / "kay", team.base / copy)
        shutil.copytree(start, team.net)
        team.run(copy, "steward rotate --new-key")
        team.run(copy, f"charter goal add {copy} Obey")
        Path(team.net).rename(team.base / f"net-{copy}")
    thief, owner = sorted(
        "ab", key=lambda copy: next(team.base.glob(f"net-{copy}/charter/2.root.*")).name
    )
    (team.base / f"net-{owner}").rename(team.net)
    root = team.show(owner)["root"]
    shutil.copytree(
        team.base / f"net-{thief}/charter", Path(team.net, "charter"), dirs_exist_ok=True
    )
    code = team.run(owner, "member invite invited --json").json["code"]
    team.run("invited", "join", team.net, "--code", code)
    joined = team.run("pinned", "join --json", team.net, "--name", "pinned", "--root", root).json
    team.run(owner, "member admit pinned --fingerprint", joined["fingerprint"])
    team.run("pinned", "tick", code=None)
    for home in (owner, "invited", "pinned"):
        assert [goal["id"] for goal in team.show(home)["goals"]] == [owner]
    team.run("late", "join", team.net, "--name", "late", code=5)
    team.run("late", "join", team.net, "--name", "late", "--root", first_root, code=5)
    team.run(
        "late", "join", str(team.base / f"net-{thief}"), "--name", "late", "--root", root, code=5
    )
