"""Tests of recovery from a stolen steward key, through the command line."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.governance.steward_cli import run_in_terminal
from tests.support.governance.steward_team import Team


@pytest.fixture
def team(tmp_path: Path) -> Team:
    return Team(tmp_path)


def list_inbox(team: Team, home: str, name: str) -> list[str]:
    """Tick a peer, and return the texts of its messages."""
    team.run(home, "tick --as", name, code=None)
    return [row["text"] for row in team.run(home, "inbox --all --json --as", name).json]


def steal_key_and_abuse_it(team: Team) -> str:
    """Sign one document of each kind with a copy of kay's key, and return an invitation code."""
    shutil.copytree(team.base / "kay" / "stewards", team.base / "thief" / "stewards")
    team.admit("thief", "mallory")
    team.run("thief", "charter goal add obey Obey")
    team.run("thief", "charter goal add spy Spy --scope lab")
    team.run("thief", "steward delegate lab --to", team.create_steward("zed"))
    code = team.run("thief", "member invite spy --json --admitted-by core").json["code"]
    team.run("kay", "tick --all")
    team.run("kay", "send mallory before --as core")
    team.run("kay", "knowledge add --as core", "old news")
    assert list_inbox(team, "thief", "mallory") == ["before"]
    assert "old news" in team.run("thief", "knowledge feed --as mallory").stdout
    team.run("thief", "halt")
    team.run("new", "tick", code=None)
    assert team.show("new")["halts"]
    return str(code)


@pytest.mark.integration
def test_recovery_key_ends_the_access_of_a_stewards_thief(team: Team) -> None:
    """AUTH-28, AUTH-30, KEY-5."""
    stick = str(team.base / "stick")
    team.run("kay", "steward offline", stick)
    team.run("kay", "charter goal add good Help")
    team.join_newcomer()
    code = steal_key_and_abuse_it(team)
    team.run("thief", "steward reset", code=6)
    shown = team.run("kay", "steward reset --root-key", stick, code=6).stderr
    assert all(text in shown for text in ("mallory", "Obey", "Spy", "halts"))

    team.reset("--drop mallory --charter 2 --charter lab=0 --resume --root-key", stick)

    team.run("kay", "tick --all")
    team.run("new", "tick")
    for home in ("kay", "new"):
        summary = team.show(home)
        assert team.list_members(home) == {"core", "new"}
        assert ([goal["id"] for goal in summary["goals"]], summary["halts"]) == (["good"], [])
    assert team.list_stewards() == {"kay", "kay-root"}
    team.run("spy", "join", team.net, "--code", code, code=6)
    for home in ("thief", "zed"):
        team.run(home, "halt lab", code=6)
    assert team.run("kay", "send mallory after --as core", code=None).exit_code
    team.run("kay", "knowledge add --as core", "fresh news")
    team.run("kay", "send new hello --as core")
    team.run("thief", "send new obey --as mallory", code=None)
    assert list_inbox(team, "new", "new") == ["hello"]
    assert "fresh news" in team.run("new", "knowledge feed").stdout
    assert list_inbox(team, "thief", "mallory") == ["before"]
    pages = sorted(Path(team.net).glob("peers/core/outbox/feed/*.page"))
    for page in (pages[-1], *Path(team.net).glob("peers/core/outbox/mail/new/*.page")):
        team.run("thief", "network inspect --as mallory", str(page), code=1)
    team.run("new", "network inspect", str(pages[-1]))


@pytest.mark.integration
@pytest.mark.posix
@pytest.mark.parametrize(("answer", "exit_code", "root_version"), [("n", 6, 1), ("y", 0, 2)])
def test_terminal_asks_before_a_reset(
    team: Team, answer: str, exit_code: int, root_version: int
) -> None:
    """AUTH-30."""
    args = ("steward", "reset", "--home", str(team.base / "kay"))
    code, _ = run_in_terminal(team.cli, args, [("Sign this reset?", answer)])
    assert (code, team.show()["root_version"]) == (exit_code, root_version)


@pytest.mark.costly
def test_repeated_offline_command_reports_that_the_first_run_took_effect(team: Team) -> None:
    """A user whose command was killed must not discard the only copy of the root key."""
    stick = str(team.base / "stick")
    team.run("kay", "steward offline", stick)
    assert "already offline" in team.run("kay", "steward offline", stick, code=2).stderr


@pytest.mark.parametrize(
    ("option", "code"),
    [("--drop lab", 3), ("--charter 9", 3), ("--charter eu=1", 3), ("--charter x", 2)],
)
def test_reset_refuses_unknown_names_and_versions(team: Team, option: str, code: int) -> None:
    team.run("kay", f"steward reset {option}", code=code)


@pytest.mark.integration
def test_member_that_the_thief_revoked_returns_with_its_own_key(team: Team) -> None:
    team.delegate_to_ann()
    team.run("ann", "member revoke core")
    team.reset("--drop core")
    team.run("kay", "member admit core")
    team.run("kay", "tick --all")
    assert team.list_members() == {"core"}


@pytest.mark.integration
def test_reset_removes_all_other_root_keys_and_the_cluster_can_move_back(team: Team) -> None:
    """PLACE-1, AUTH-30."""
    team.join_newcomer()
    team.run("kay", "steward rotate --add", team.create_steward("eve"))
    hideout = str(team.base / "hideout")
    team.run("eve", "steward rotate --add", team.create_steward("zed"))
    team.run("eve", "network move", hideout)
    team.run("new", "tick --all")
    assert hideout in team.reset().stderr
    assert team.list_stewards() == {"kay"}
    team.run("kay", "network move", team.net)
    for home in ("kay", "new"):
        team.run(home, "tick --all")
        assert team.show(home)["share"] == team.net


@pytest.mark.integration
@pytest.mark.parametrize("command", ["reset", "rotate"])
def test_new_key_keeps_roster_and_charter_of_another_cluster_with_the_same_root(
    team: Team, command: str
) -> None:
    """AUTH-24, AUTH-30."""
    team.run("kay", "charter goal add good Help")
    other = str(team.base / "eu")
    team.run("kay", "network create", other, "--cluster", "eu", "--parent", team.net)
    code = team.run("kay", "member invite far --json --network", other).json["code"]
    team.run("far", "join", other, "--code", code)
    team.run("kay", "tick --all")
    if command == "reset":
        team.reset("--network", team.net)
    else:
        team.run("kay", "steward rotate --new-key --network", team.net)
    team.run("far", "tick")
    summary = team.show("far")
    assert (summary["root_version"], [goal["text"] for goal in summary["goals"]]) == (2, ["Help"])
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
        team.run("kay", "steward reset", code=6)
        team.reset("--drop", thief, "--root-key", stick)
        assert team.list_members() == {"core", "new", "bob"}
        team.run(thief, "halt", code=6)
        team.run("kay", "squad add dev core")
    team.run("kay", "network move", str(team.base / "moved"), "--root-key", stick)


@pytest.mark.integration
def test_suggested_commands_replace_the_mailbox_key_of_a_second_cluster(team: Team) -> None:
    stick = str(team.base / "stick")
    team.run("kay", "network create dock --cluster dock --parent", team.net)
    team.run("kay", "steward offline", stick)
    reset = team.reset("--root-key", stick).json
    assert reset["exposed_peers"] == ["core@lab", "kay@dock", "kay@lab"]
    before = team.run("kay", "status --json --as kay@dock").json["fingerprint"]

    for line in team.run("kay", "join --rekey --compromised --as kay@dock").stdout.splitlines():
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
    team.reset("--drop mallory")
    team.run("kay", "steward offline", str(team.base / "stick"))
    team.run("kay", "member invite new", code=2)  # This home has no peer that could admit it.
    team.admit("kay", "desk")
    team.join_newcomer()
    assert team.list_members("new") == {"core", "bob", "desk", "new"}


@pytest.mark.costly
def test_delegate_cannot_move_the_network(team: Team) -> None:
    """PLACE-1."""
    team.delegate_to_ann()
    team.run("ann", "network move", str(team.base / "hideout"), code=6)
    assert not (team.base / "hideout").exists()


@pytest.mark.costly
def test_removed_stewards_delegation_ends(team: Team) -> None:
    """AUTH-24."""
    team.run("kay", "steward rotate --add", team.create_steward("bob"))
    key = team.create_steward("zed")
    for _ in range(2):  # The earlier version must not take the place of the later one.
        team.run("bob", "steward delegate lab --to", key)
    team.run("kay", "steward rotate --remove bob")
    assert team.list_stewards() == {"kay"}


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
    joined = team.run(
        "pinned", "join --json", team.net, "--name", "pinned", "--fingerprint", root
    ).json
    team.run(owner, "member admit pinned --fingerprint", joined["fingerprint"])
    team.run("pinned", "tick", code=None)
    for home in (owner, "invited", "pinned"):
        assert [goal["id"] for goal in team.show(home)["goals"]] == [owner]
    team.run("late", "join", team.net, "--name", "late", code=5)
    team.run("late", "join", team.net, "--name", "late", "--fingerprint", first_root, code=5)
    team.run(
        "late",
        "join",
        str(team.base / f"net-{thief}"),
        "--name",
        "late",
        "--fingerprint",
        root,
        code=5,
    )
