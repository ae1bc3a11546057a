"""CLI tests for stewards: creating a network, passphrases, admission and halts."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import pytest

from soma_protocol.errors import ShareUnavailableError
from soma_registry.folder import FolderShare
from tests.support.governance.steward_cli import run_in_terminal
from tests.support.peer_cli import PeerCli, make_network

CREATE = ("--cluster", "lab", "--steward", "kay")


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def test_network_create_without_valid_passphrase_option_creates_nothing(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = str(peer.share)
    result = peer("network", "create", share, *CREATE, code=2)
    assert "--passphrase-file" in result.stderr
    assert "--passphrase-file" in result.stderr
    empty = tmp_path / "empty"
    missing = tmp_path / "missing"
    empty.write_text("\n")
    peer("network", "create", share, *CREATE, "--passphrase-file", str(empty), code=2)
    peer("network", "create", share, *CREATE, "--passphrase-file", str(missing), code=2)
    peer("network", "create", share, *CREATE, "--no-passphrase", "--passphrase-file", "x", code=2)
    assert not peer.share.exists()
    assert not peer.home.exists()


@pytest.mark.costly
def test_encrypted_steward_key_unlocks_only_with_correct_passphrase(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = str(peer.share)
    right = tmp_path / "right"
    wrong = tmp_path / "wrong"
    right.write_text("correct horse\n")
    wrong.write_text("battery staple\n")
    created = peer("network", "create", share, *CREATE, "--passphrase-file", str(right), "--json")
    assert created.json["encrypted"] is True
    peer("join", share, "--name", "core")
    assert "--passphrase-file" in peer("member", "admit", "core", code=6).stderr, (
        "there must be no prompt without a terminal"
    )
    assert (
        "wrong passphrase"
        in peer("member", "admit", "core", "--passphrase-file", str(wrong), code=6).stderr
    )
    assert (
        peer("member", "admit", "core", "--passphrase-file", str(right), "--json").json["changed"]
        is True
    )
    assert peer("network", "show", "--json").json["members"][0]["name"] == "core", (
        "showing needs no key"
    )


@pytest.mark.integration
def test_passphrase_is_prompted_in_terminal_without_echo(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    code, output = run_in_terminal(
        peer,
        ("network", "create", str(peer.share), *CREATE),
        [("New passphrase", "correct horse"), ("Repeat", "correct horse")],
    )
    assert code == 0, output
    assert "correct horse" not in output
    peer("join", str(peer.share), "--name", "core")
    args = ("member", "admit", "core")
    code, output = run_in_terminal(peer, args, [("Passphrase of kay", "correct horse")])
    assert code == 0, output
    assert [row["name"] for row in peer("network", "show", "--json").json["members"]] == ["core"]


def test_network_create_rejects_nonempty_folder_and_invalid_names(peer: PeerCli) -> None:
    result = peer("network", "create", str(peer.share), *CREATE, "--no-passphrase", code=2)
    assert f"peer join {peer.share}" in result.stderr
    peer("network", "create", "nats://127.0.0.1", *CREATE, "--no-passphrase", code=2)
    for name in ("Kay", "con", "all", "-kay", "x" * 33):
        options = ("--cluster", "lab", f"--steward={name}", "--no-passphrase")
        peer("network", "create", "new", *options, code=2)
    peer(
        "network",
        "create",
        "new",
        "--cluster",
        "a..b",
        "--steward",
        "kay",
        "--no-passphrase",
        code=2,
    )
    peer("network", "create", "no/such/parent", *CREATE, "--no-passphrase", code=5)
    assert not (peer.base / "new").exists()


@pytest.mark.integration
def test_key_from_another_home_is_admitted_only_after_fingerprint_confirmation(
    peer: PeerCli,
) -> None:
    other = PeerCli(peer.base, {"PEER_HOME": str(peer.base / "other")})
    fingerprint = other("join", str(peer.share), "--name", "guest", "--json").json["fingerprint"]
    result = peer("member", "admit", "guest", code=6)
    assert fingerprint in result.stderr, "exit 6 with the card's fingerprint"
    another = "abcde-fghi-jklm-nopqr-stuv-wxyz"
    assert another in peer("member", "admit", "guest", "--fingerprint", another, code=6).stderr
    code, text = run_in_terminal(
        peer, ("member", "admit", "guest"), [("confirmed the fingerprint", "n")]
    )
    assert code == 6, text
    assert peer("network", "show", "--json").json["roster"] == 4
    code, text = run_in_terminal(
        peer, ("member", "admit", "guest"), [("confirmed the fingerprint", "y")]
    )
    assert code == 0, text
    again = peer(
        "member", "admit", "guest", "--fingerprint", fingerprint.upper().replace("-", ""), "--json"
    ).json
    assert (again["changed"], again["fingerprint"]) == (False, fingerprint)
    assert "peer join" in peer("member", "admit", "stranger", code=3).stderr
    peer("member", "admit", "../x", code=2)


@pytest.mark.integration
def test_second_home_cannot_take_a_joined_name_without_rekey(peer: PeerCli) -> None:
    """A card that a steward may already have read is not replaced unnoticed (JOIN-5)."""
    first, second = (
        PeerCli(peer.base, {"PEER_HOME": str(peer.base / home)}) for home in ("a", "b")
    )
    args = ("join", str(peer.share), "--name", "guest")
    fingerprint = first(*args, "--json").json["fingerprint"]
    result = second(*args, code=2).stderr
    assert "--name guest --rekey" in result
    assert fingerprint in peer("member", "admit", "guest", code=6).stderr
    assert first(*args, "--json").json["fingerprint"] == fingerprint, "joining must be idempotent"
    peer("member", "admit", "guest", "--fingerprint", fingerprint)
    assert "guest is already a member" in second(*args, code=2).stderr
    command = second(*args, "--rekey", "--json").json["admit_command"]
    assert command.startswith("peer member admit guest --rekey --fingerprint ")
    assert command in peer("member", "admit", "guest", "--rekey", code=6).stderr
    assert command in peer(*command.replace(" --rekey", "").split()[1:], code=2).stderr
    peer(*command.split()[1:])
    second("tick", "--as", "guest")


@pytest.mark.integration
def test_admitting_lookalike_name_warns_and_asks_for_confirmation(peer: PeerCli) -> None:

    peer("join", str(peer.share), "--name", "c0re")
    code, output = run_in_terminal(peer, ("member", "admit", "c0re"), [("anyway?", "n")])
    assert code == 6, output
    assert "c0re looks like core" in peer("member", "admit", "c0re").stderr
    peer("join", str(peer.share), "--name", "corner")
    assert "looks like" not in peer("member", "admit", "corner").stderr


def test_steward_commands_fail_in_home_without_steward_key(peer: PeerCli) -> None:
    other = PeerCli(peer.base, {"PEER_HOME": str(peer.base / "other")})
    other("member", "admit", "core", code=3)
    other("join", str(peer.share), "--name", "guest")
    other("halt", code=3)
    # PEER_NAME selects a peer and does not affect the choice of steward.
    peer("member", "admit", "core", env={"PEER_NAME": "librarian"})
    peer("member", "admit", "core", "--as", "librarian", code=3)


@pytest.mark.integration
def test_halted_peer_stops_processing_and_sending_until_resumed(peer: PeerCli) -> None:
    halted = peer("halt", "core", "--reason", "it loops", "--json").json
    assert (halted["scope"], halted["reason"]) == ("core@lab", "it loops")
    peer("send", "--as", "librarian", "core", "wake up")
    result = peer("tick", "--as", "core", "--json")
    assert (result.json["state"], result.json["received"], result.json["processed"]) == (
        "paused",
        1,
        0,
    )
    assert "halted" in peer("send", "--as", "core", "librarian", "x", code=6).stderr
    assert "it loops" in peer("status", "--as", "core").stdout
    assert peer("network", "show", "--json").json["halts"][0]["reason"] == "it loops"
    assert "it loops" in peer("network", "show").stdout
    peer("tick", "--as", "librarian")
    rows = {
        row["name"]: row["state"]
        for row in peer("member", "list", "--as", "librarian", "--json").json
    }
    assert rows["core"] == "halted"
    assert peer("resume", "--json").json["lifted"] == 1
    report = peer("tick", "--as", "core", "--json").json
    assert (report["state"], report["processed"]) == ("idle", 1)
    peer("resume", code=3)


@pytest.mark.costly
def test_halt_accepts_network_and_cluster_scopes_and_rejects_invalid_input(peer: PeerCli) -> None:
    assert peer("halt", "--json").json["scope"] == "*"
    assert peer("halt", "lab", "--json").json["scope"] == "lab"
    peer("halt", "nobody", code=3)
    peer("halt", "--reason", "two\nlines", code=2)
    peer("halt", "--reason", "x" * 501, code=2)
    assert "whole network" in peer("halt").stdout
    assert peer("resume", "--json").json["lifted"] == 3


@pytest.mark.integration
def test_scope_with_star_prefix_selects_a_region_not_a_member_of_the_same_name(
    tmp_path: Path,
) -> None:

    peer = PeerCli(tmp_path)
    create_args = ("network", "create", "share", "--cluster", "lab.eu", "--steward", "kay")
    peer(*create_args, "--no-passphrase")
    for name in ("core", "eu"):
        peer("join", "share", "--name", name)
        peer("member", "admit", name)
    result = peer("halt", "*.eu", "--reason", "the grid")
    assert "peer resume '*.eu'" in result.stdout
    assert peer("network", "show", "--json").json["halts"][0]["scope"] == "eu"
    assert peer("tick", "--as", "core", "--json").json["state"] == "paused"
    assert peer("resume", "*.eu", "--json").json["lifted"] == 1
    assert (
        peer("charter", "goal", "add", "x", "We want x.", "--scope", "*.eu", "--json").json["scope"]
        == "eu"
    )
    assert peer("tick", "--as", "core", "--json").json["state"] == "idle"
    for identity in ("kay", "core"):
        show = ("charter", "show", "--scope", "*.eu", "--as", identity, "--json")
        assert peer(*show).json["goals"][0]["id"] == "x"
    assert peer("halt", "eu", "--json").json["scope"] == "eu@lab.eu"
    assert "region" in peer("halt", "*.us", code=3).stderr


@pytest.mark.integration
def test_concurrent_admissions_and_goal_change_all_take_effect(peer: PeerCli) -> None:
    """SIGN-1."""
    names = ["ann", "bo", "cy"]
    for name in names:
        peer("join", str(peer.share), "--name", name)
    with ThreadPoolExecutor() as pool:
        jobs = [("member", "admit", name) for name in names] + [
            ("charter", "goal", "add", "dry", "Stay dry.")
        ]
        list(pool.map(lambda args: peer(*args), jobs))
    overview = peer("network", "show", "--json").json
    assert {*names} <= {row["name"] for row in overview["members"] if row["active"]}
    assert [goal["id"] for goal in overview["goals"]] == ["dry"]


@pytest.mark.integration
def test_peers_that_have_not_confirmed_a_halt_are_listed(peer: PeerCli) -> None:
    """This includes a halt signed while the shared folder was unavailable (HALT-11, HALT-12)."""
    away = peer.base / "away"
    peer.share.rename(away)
    assert "the shared folder is unavailable" in peer("halt", "--reason", "drill").stdout
    assert "halted" in peer("send", "--as", "core", "scout", "x", code=6).stderr
    away.rename(peer.share)
    peer("tick", "--as", "core")
    [row] = peer("network", "show", "--json").json["halts"]
    assert (row["confirmed"], row["missing"]) == (["core"], ["librarian", "scout"])
    assert "not confirmed yet by librarian, scout" in peer("network", "show").stdout
    peer("resume")
    peer("join", str(peer.share), "--name", "kay")
    peer("member", "admit", "kay", "--steward")
    peer("tick", "--as", "kay")
    peer("halt")
    assert "not confirmed yet by core, librarian, scout" in peer("status", "--as", "kay").stdout


@pytest.mark.costly
@pytest.mark.parametrize("scope", [(), ("core",)])
def test_halt_is_in_effect_before_a_hung_folder_is_touched(
    peer: PeerCli, monkeypatch: pytest.MonkeyPatch, scope: tuple[str, ...]
) -> None:
    """HALT-11."""
    orders_at_first_read = []
    is_back = Event()

    def hang(*_: object) -> bytes:
        orders_at_first_read.append(len([*peer.home.glob("stewards/*/documents/*order*")]))
        is_back.wait()
        raise ShareUnavailableError("the drive is gone")

    with monkeypatch.context() as patch:
        patch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
        patch.setattr("peer.home.shared_folder.DEFAULT_TIMEOUT_S", 0.1)
        patch.setattr(FolderShare, "read", hang)
        assert "for the peers of this machine" in peer("halt", *scope).stdout
        is_back.set()
    assert orders_at_first_read == [1]
    assert "halted" in peer("send", "--as", "core", "scout", "x", code=6).stderr
    peer("resume")
    peer("send", "--as", "core", "scout", "x")


@pytest.mark.costly
def test_network_show_gives_same_result_for_stewards_and_peers(peer: PeerCli) -> None:
    overview = peer("network", "show", "--json").json
    assert overview.items() >= {"cluster": "lab", "roster": 4, "halts": []}.items()
    assert [row["name"] for row in overview["members"]] == ["core", "librarian", "scout"]
    assert [row["name"] for row in overview["stewards"]] == ["kay"]
    del overview["waiting"]  # Only a steward's home lists applicants.
    assert peer("network", "show", "--as", "core", "--json").json == overview
    assert overview["root"] in peer("network", "show").stdout
    (peer.home / "stewards").rename(peer.base / "stewards")
    assert peer("network", "show", "--json").json == overview, "any peer can show it"


def test_signing_removes_only_own_leftover_temporary_files(tmp_path: Path) -> None:
    peer = make_network(tmp_path)
    folders = [peer.share / folder for folder in ("charter", "orders")]
    for folder in folders:
        (folder / ".kay.abcdefghijklmnop").write_bytes(b'{"sig')
        (folder / ".core.abcdefghijklmnop").write_bytes(b'{"sig')
        (folder / ".kayak.abcdefghijklmnop").write_bytes(b'{"sig')
    (folders[0] / ".kay.folder").mkdir()
    peer("halt", "librarian")
    for folder in folders:
        remaining = {path.name for path in folder.glob(".*")} - {".kay.folder"}
        assert remaining == {".core.abcdefghijklmnop", ".kayak.abcdefghijklmnop"}
    assert "halted" in peer("tick", "--as", "librarian").stdout
