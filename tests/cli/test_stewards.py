"""Stewards' commands as they are typed: founding, passphrases, admitting, halting."""

from __future__ import annotations

import os
import pty
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network

CREATE = ("--cluster", "lab", "--steward", "kay")


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def at_terminal(
    peer: PeerCli, words: tuple[str, ...], answers: list[tuple[str, str]]
) -> tuple[int, str]:
    """Run a command at a terminal of its own; give each answer once its question was asked."""
    leader, follower = pty.openpty()
    process = subprocess.Popen(
        peer.build_argv(*words),
        stdin=follower,
        stdout=follower,
        stderr=follower,
        close_fds=True,
        env=peer.environment | {"TERM": "xterm"},
        cwd=peer.base,
        start_new_session=True,
    )
    os.close(follower)
    said = ""
    waiting = list(answers)
    end = time.monotonic() + 30
    try:
        while time.monotonic() < end:
            try:
                data = os.read(leader, 4096)
            except OSError:  # Linux says EIO where the other end is closed
                break
            if not data:
                break
            said += data.decode()
            if waiting and waiting[0][0] in said:
                os.write(leader, waiting.pop(0)[1].encode() + b"\n")
    finally:
        os.close(leader)
    return process.wait(10), said


def test_a_new_key_wants_a_word_about_its_passphrase(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = str(peer.share)
    said = peer("network", "create", share, *CREATE, code=2)
    assert "--passphrase-file" in said.stderr
    assert "--no-passphrase" in said.stderr
    empty = tmp_path / "empty"
    missing = tmp_path / "missing"
    empty.write_text("\n")
    peer("network", "create", share, *CREATE, "--passphrase-file", str(empty), code=2)
    peer("network", "create", share, *CREATE, "--passphrase-file", str(missing), code=2)
    peer("network", "create", share, *CREATE, "--no-passphrase", "--passphrase-file", "x", code=2)
    assert not peer.share.exists()
    assert not peer.home.exists()


def test_a_encrypted_key_opens_with_its_passphrase_only(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = str(peer.share)
    right = tmp_path / "right"
    wrong = tmp_path / "wrong"
    right.write_text("correct horse\n")
    wrong.write_text("battery staple\n")
    created = peer("network", "create", share, *CREATE, "--passphrase-file", str(right), "--json")
    assert created.json["encrypted"] is True
    peer("join", share, "--name", "core")
    assert "--passphrase-file" in peer("admit", "core", code=6).stderr, (
        "nobody is asked without a terminal"
    )
    assert (
        "wrong passphrase" in peer("admit", "core", "--passphrase-file", str(wrong), code=6).stderr
    )
    assert peer("admit", "core", "--passphrase-file", str(right), "--json").json["changed"] is True
    assert peer("network", "show", "--json").json["members"][0]["name"] == "core", "needs no key"


def test_at_a_terminal_the_passphrase_is_asked_for(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    code, said = at_terminal(
        peer,
        ("network", "create", str(peer.share), *CREATE),
        [("New passphrase", "correct horse"), ("Repeat", "correct horse")],
    )
    assert code == 0, said
    assert "correct horse" not in said
    peer("join", str(peer.share), "--name", "core")
    words = ("admit", "core")
    code, said = at_terminal(peer, words, [("Passphrase of kay", "correct horse")])
    assert code == 0, said
    assert "is now a member" in said


def test_a_folder_that_holds_something_is_not_made_a_network(peer: PeerCli) -> None:
    said = peer("network", "create", str(peer.share), *CREATE, "--no-passphrase", code=2)
    assert "network already" in said.stderr or "not empty" in said.stderr
    peer("network", "create", "nats://127.0.0.1", *CREATE, "--no-passphrase", code=2)
    for name in ("Kay", "con", "all", "-kay", "x" * 33):
        who = ("--cluster", "lab", f"--steward={name}", "--no-passphrase")
        peer("network", "create", "new", *who, code=2)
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


def test_only_a_key_of_this_home_is_admitted_unseen(peer: PeerCli) -> None:
    other = PeerCli(peer.base, {"PEER_HOME": str(peer.base / "other")})
    shown = other("join", str(peer.share), "--name", "guest", "--json").json["fingerprint"]
    said = peer("admit", "guest", code=6)
    assert shown in said.stderr, "exit 6 with the card's fingerprint"
    another = "abcde-fghi-jklm-nopqr-stuv-wxyz"
    assert another in peer("admit", "guest", "--fingerprint", another, code=6).stderr
    code, text = at_terminal(peer, ("admit", "guest"), [("read out", "n")])
    assert code == 6, text
    assert peer("network", "show", "--json").json["roster"] == 4
    code, text = at_terminal(peer, ("admit", "guest"), [("read out", "y")])
    assert code == 0, text
    again = peer("admit", "guest", "--fingerprint", shown.upper().replace("-", ""), "--json").json
    assert (again["changed"], again["fingerprint"]) == (False, shown)
    assert "peer join" in peer("admit", "stranger", code=3).stderr
    peer("admit", "../x", code=2)


def test_who_joined_first_keeps_the_name_until_its_home_is_lost(peer: PeerCli) -> None:
    """JOIN-5: a card that a steward may have read is not replaced behind his back."""
    first, second = (PeerCli(peer.base, {"PEER_HOME": str(peer.base / who)}) for who in ("a", "b"))
    words = ("join", str(peer.share), "--name", "guest")
    shown = first(*words, "--json").json["fingerprint"]
    said = second(*words, code=2).stderr
    assert "another name" in said
    assert shown in peer("admit", "guest", code=6).stderr
    assert first(*words, "--json").json["fingerprint"] == shown, "joining again is harmless"
    peer("admit", "guest", "--fingerprint", shown)
    assert "guest is a member already" in second(*words, code=2).stderr
    command = second(*words, "--rekey", "--json").json["admit"]
    assert command.startswith("peer admit guest --rekey --fingerprint ")
    assert command in peer("admit", "guest", "--rekey", code=6).stderr
    assert command in peer("admit", *command.split()[2:3], *command.split()[4:], code=2).stderr
    peer(*command.split()[1:])
    second("tick", "--as", "guest")


def test_a_name_that_looks_like_another_one_is_told(peer: PeerCli) -> None:
    """Beside what is signed, and at a terminal somebody has to say yes."""
    peer("join", str(peer.share), "--name", "c0re")
    code, said = at_terminal(peer, ("admit", "c0re"), [("all the same", "n")])
    assert code == 6, said
    assert "c0re looks like core" in peer("admit", "c0re").stderr
    peer("join", str(peer.share), "--name", "corner")
    assert "looks like" not in peer("admit", "corner").stderr


def test_a_steward_needs_the_home_with_his_key(peer: PeerCli) -> None:
    other = PeerCli(peer.base, {"PEER_HOME": str(peer.base / "other")})
    other("admit", "core", code=3)
    other("join", str(peer.share), "--name", "guest")
    other("halt", code=3)
    # PEER_NAME names a peer; it does not hide the steward.
    peer("admit", "core", env={"PEER_NAME": "librarian"})
    peer("admit", "core", "--as", "librarian", code=3)


def test_a_halt_stops_and_a_resume_lets_go(peer: PeerCli) -> None:
    halted = peer("halt", "core", "--because", "it loops", "--json").json
    assert (halted["scope"], halted["because"]) == ("core@lab", "it loops")
    peer("send", "--as", "librarian", "core", "wake up")
    said = peer("tick", "--as", "core", "--json")
    assert (said.json["state"], said.json["received"], said.json["processed"]) == ("paused", 1, 0)
    assert "halted" in peer("send", "--as", "core", "librarian", "x", code=6).stderr
    assert "it loops" in peer("status", "--as", "core").stdout
    assert peer("network", "show", "--json").json["halts"][0]["because"] == "it loops"
    assert "it loops" in peer("network", "show").stdout
    peer("tick", "--as", "librarian")
    rows = {row["name"]: row["state"] for row in peer("peers", "--as", "librarian", "--json").json}
    assert rows["core"] == "halted"
    assert peer("resume", "--json").json["lifted"] == 1
    report = peer("tick", "--as", "core", "--json").json
    assert (report["state"], report["processed"]) == ("idle", 1)
    peer("resume", code=3)


def test_halts_have_scopes(peer: PeerCli) -> None:
    assert peer("halt", "--json").json["scope"] == "*"
    assert peer("halt", "lab", "--json").json["scope"] == "lab"
    peer("halt", "nobody", code=3)
    peer("halt", "--because", "two\nlines", code=2)
    peer("halt", "--because", "x" * 501, code=2)
    assert "whole network" in peer("halt").stdout
    assert "3 halts lifted" in peer("resume").stdout


def test_a_region_is_named_with_a_star(tmp_path: Path) -> None:
    """Orders, goals, charters and resumes, as `delegate` and `revoke` have it; a member never."""
    peer = PeerCli(tmp_path)
    found = ("network", "create", "share", "--cluster", "lab.eu", "--steward", "kay")
    peer(*found, "--no-passphrase")
    for name in ("core", "eu"):
        peer("join", "share", "--name", name)
        peer("admit", name)
    said = peer("halt", "*.eu", "--because", "the grid")
    assert "peer resume '*.eu'" in said.stdout
    assert peer("network", "show", "--json").json["halts"][0]["scope"] == "eu"
    assert peer("tick", "--as", "core", "--json").json["state"] == "paused"
    assert peer("resume", "*.eu", "--json").json["lifted"] == 1
    assert peer("goal", "add", "x", "We want x.", "--scope", "*.eu", "--json").json["scope"] == "eu"
    assert peer("tick", "--as", "core", "--json").json["state"] == "idle"
    for who in ("kay", "core"):
        show = ("charter", "show", "--scope", "*.eu", "--as", who, "--json")
        assert peer(*show).json["goals"][0]["id"] == "x"
    assert peer("halt", "eu", "--json").json["scope"] == "eu@lab.eu"
    assert "region" in peer("halt", "*.us", code=3).stderr


def test_whoever_is_told_a_member_is_one_also_when_many_are_admitted_at_once(peer: PeerCli) -> None:
    """SIGN-1, and so with goals: exit 0 means that it holds."""
    names = ["ann", "bo", "cy"]
    for name in names:
        peer("join", str(peer.share), "--name", name)
    with ThreadPoolExecutor() as pool:
        jobs = [("admit", name) for name in names] + [("goal", "add", "dry", "Stay dry.")]
        list(pool.map(lambda words: peer(*words), jobs))
    shown = peer("network", "show", "--json").json
    assert {*names} <= {row["name"] for row in shown["members"] if row["active"]}
    assert [goal["id"] for goal in shown["goals"]] == ["dry"]


def test_who_has_not_heard_a_halt_is_named(peer: PeerCli) -> None:
    """HALT-11, HALT-12: also a halt that was ordered while the folder was away."""
    away = peer.base / "away"
    peer.share.rename(away)
    assert "the shared folder is away" in peer("halt", "--because", "drill").stdout
    assert "halted" in peer("send", "--as", "core", "scout", "x", code=6).stderr
    away.rename(peer.share)
    peer("tick", "--as", "core")
    [row] = peer("network", "show", "--json").json["halts"]
    assert (row["confirmed"], row["missing"]) == (["core"], ["librarian", "scout"])
    assert "not confirmed yet by librarian, scout" in peer("network", "show").stdout
    peer("resume")
    peer("join", str(peer.share), "--name", "kay")
    peer("admit", "kay", "--steward")
    peer("tick", "--as", "kay")
    peer("halt")
    assert "not confirmed yet by core, librarian, scout" in peer("status", "--as", "kay").stdout


def test_audit_tells_on_asking_all_that_a_document_says(peer: PeerCli) -> None:
    said = [one for row in peer("audit", "--json").json["history"] for one in row["details"]]
    assert said
    below = [one for one in peer("audit", "--details").stdout.splitlines() if one.startswith(" ")]
    assert [one.split() for one in below] == [one.split() for one in said]


def test_audit_tells_what_somebody_deleted(peer: PeerCli) -> None:
    peer("audit")
    peer("halt")
    [order] = (peer.share / "orders").iterdir()
    order.unlink()
    assert f"orders/{order.name} is in force and missing" in peer("audit", code=1).stdout
    peer("tick", "--as", "core")
    peer("audit")


def test_the_network_is_shown_by_stewards_and_by_peers(peer: PeerCli) -> None:
    shown = peer("network", "show", "--json").json
    assert shown.items() >= {"cluster": "lab", "roster": 4, "halts": []}.items()
    assert [row["name"] for row in shown["members"]] == ["core", "librarian", "scout"]
    assert [row["name"] for row in shown["stewards"]] == ["kay"]
    del shown["waiting"]  # only a steward's home looks for who waits
    assert peer("network", "show", "--as", "core", "--json").json == shown
    assert shown["root"] in peer("network", "show").stdout
    (peer.home / "stewards").rename(peer.base / "stewards")
    assert peer("network", "show", "--json").json == shown, "any of the peers can tell"


def test_what_a_death_left_half_written_goes_when_a_steward_signs_again(tmp_path: Path) -> None:
    """LAYOUT-10: his own temporaries, and nothing of anybody else."""
    peer = make_network(tmp_path)
    folders = [peer.share / folder for folder in ("charter", "orders")]
    for folder in folders:
        (folder / ".kay.abcdefghijklmnop").write_bytes(b'{"sig')
        (folder / ".core.abcdefghijklmnop").write_bytes(b'{"sig')
        (folder / ".kayak.abcdefghijklmnop").write_bytes(b'{"sig')
    (folders[0] / ".kay.folder").mkdir()
    peer("halt", "librarian")
    for folder in folders:
        left = {path.name for path in folder.glob(".*")} - {".kay.folder"}
        assert left == {".core.abcdefghijklmnop", ".kayak.abcdefghijklmnop"}
    assert "halted" in peer("tick", "--as", "librarian").stdout
