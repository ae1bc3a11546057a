"""The JSON fields and exit codes that other programs rely on.

Fields may be added. Removing one or changing its meaning needs a new major version.
"""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.support.peer_cli import PeerCli, make_network
from tests.support.processes import ChildProcess

ID = re.compile("[a-z2-7]{26}")
TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")
# A regular expression, a type, a set of values, None, `[shape]`, a dict or a tuple of alternatives.
Shape = Any


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def matches_shape(value: object, shape: Shape) -> bool:
    """Return whether a value matches a shape. A dict may have additional keys."""
    if isinstance(shape, tuple):
        return any(matches_shape(value, part) for part in shape)
    if isinstance(shape, dict):
        return isinstance(value, dict) and all(
            name in value and matches_shape(value[name], part) for name, part in shape.items()
        )
    if isinstance(shape, list):
        return isinstance(value, list) and all(matches_shape(part, shape[0]) for part in value)
    if isinstance(shape, set):
        return value in shape
    if isinstance(shape, re.Pattern):
        return isinstance(value, str) and shape.fullmatch(value) is not None
    return value is None if shape is None else type(value) is shape


SENT = {"ids": [ID], "to": [str], "state": {"queued", "delivered", "held"}}
STATES = {"alive", "late", "suspect", "dead", "halted", "revoked", "unknown"}
TICK = {
    "peer": str,
    "seq": int,
    "received": int,
    "processed": int,
    "quarantined": int,
    "delivered": int,
    "published": int,
    "state": {"idle", "busy", "paused"},
    "peers": [{"name": str, "state": STATES, "last_seen_s": (int, None)}],
    "problems": [str],
}
MESSAGE = {
    "id": ID,
    "from": str,
    "kind": str,
    "text": str,
    "at": TIME,
    "thread": ID,
    "read": bool,
    "auto": bool,
    "encrypted": bool,
}
STEPS = {
    "queued",
    "delivered",
    "received",
    "processed",
    "acknowledged",
    "read",
    "answered",
    "quarantined",
}
TRACE = {
    "id": ID,
    "from": str,
    "to": str,
    "events": [{"at": TIME, "what": STEPS, "where": str}],
}
MEMBER = {
    "name": str,
    "state": STATES,
    "last_seen_s": (int, None),
    "lifecycle": {"warm", "busy", "idle", "paused"},
    "reputation": float,
}
REFUSED = {"file": str, "author": (str, None), "rule": str, "reason": str, "at": TIME}


@pytest.mark.costly
def test_send_tick_inbox_and_trace_json_match_contract(peer: PeerCli) -> None:
    sent = peer("send", "--as", "core", "librarian", "why?", "--kind", "question", "--json").json
    assert matches_shape(sent, SENT), sent
    assert (sent["to"], sent["state"]) == (["librarian"], "delivered")
    (item,) = sent["ids"]
    tick = peer("tick", "--as", "librarian", "--json").json
    assert matches_shape(tick, TICK), tick
    assert (tick["peer"], tick["received"], tick["processed"]) == ("librarian", 1, 1)
    assert {row["name"] for row in tick["peers"]} == {"core", "scout"}
    (message,) = peer("inbox", "--as", "librarian", "--json").json
    assert matches_shape(message, MESSAGE), message
    assert (message["id"], message["from"], message["read"]) == (item, "core", False)
    peer("message", "reply", "--as", "librarian", item, "because")
    for command in ("tick", "tick"):
        peer(command, "--as", "core")
    trace = peer("message", "trace", "--as", "core", item, "--json").json
    assert matches_shape(trace, TRACE), trace
    stages = {event["what"] for event in trace["events"]}
    assert stages == {"queued", "delivered", "acknowledged", "processed", "answered"}
    recipient_trace = peer("message", "trace", "--as", "librarian", item, "--json").json
    assert matches_shape(recipient_trace, TRACE), recipient_trace
    assert [row["what"] for row in recipient_trace["events"][:2]] == ["received", "processed"]
    assert {"read", "answered"} <= {row["what"] for row in recipient_trace["events"]}


def test_send_json_reports_queued_when_shared_folder_is_missing(peer: PeerCli) -> None:
    peer.share.rename(peer.base / "away")
    sent = peer("send", "--as", "core", "librarian", "hello", "--json").json
    assert matches_shape(sent, SENT), sent
    assert sent["state"] == "queued"


def test_peers_and_quarantine_json_match_contract(peer: PeerCli) -> None:
    members = peer("member", "list", "--as", "core", "--json").json
    assert matches_shape(members, [MEMBER]), members
    assert [row["name"] for row in members] == ["librarian", "scout", "core"]
    peer("send", "--as", "scout", "core", "hello")
    for page in (peer.share / "peers" / "core" / "inbox").glob("scout.*"):
        page.write_bytes(b"nonsense")
    for _ in range(2):  # A possibly incomplete file is checked twice.
        peer("tick", "--as", "core")
    refused = peer("message", "quarantine", "list", "--as", "core", "--json").json
    assert refused
    assert matches_shape(refused, [REFUSED]), refused


@pytest.mark.integration
def test_each_error_class_has_its_documented_exit_code(peer: PeerCli) -> None:
    """0 success, 1 failure, 2 usage, 3 not found, 4 timeout, 5 shared folder, 6 human needed."""
    peer("status", "--as", "core")
    sent = peer("send", "--as", "core", "scout", "hello").stdout.strip()
    peer("message", "erase", sent, "--as", "core", code=1)
    peer("send", "--as", "core", code=2)
    peer("send", "--as", "core", "nobody", "hello", code=3)
    peer("message", "show", "--as", "core", "zzzzzzzz", code=3)
    waiting = ("send", "--as", "core", "scout", "hello", "--json", "--timeout", "0.1", "--wait")
    for stage in ("received", "answer"):
        peer(*waiting, stage, code=4)
    peer("join", str(peer.share), "--name", "late")
    peer("tick", "--as", "late", code=6)
    peer("send", "--as", "late", "core", "hello", code=6)
    (peer.share / "NETWORK.json").unlink()
    peer("inbox", "--as", "core")  # Any peer restores a missing marker.
    peer.share.rename(peer.base / "away")
    peer("tick", "--as", "core", code=5)


@pytest.mark.integration
def test_send_wait_answer_returns_when_answer_arrives(peer: PeerCli) -> None:
    peer("knowledge", "add", "--as", "librarian", "copper conducts", "--topic", "metal")
    peer.tick_all(2)  # If the insight arrived after the question, core would quote it as well.
    question = ("send", "--as", "core", "librarian", "what conducts?", "--kind", "question")
    with ChildProcess(
        peer.build_argv(*question, "--topic", "metal", "--wait", "answer"),
        env=peer.environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as waiting:
        assert waiting.stdout is not None
        item = waiting.stdout.readline().strip()
        peer("tick", "--as", "librarian")  # Its match does not end the wait.
        peer("message", "reply", "--as", "librarian", item, "silver")
        _, stderr = waiting.communicate(timeout=60)
    assert waiting.returncode == 0, stderr
    assert re.search(r"answered.*librarian", stderr)
    replies = peer("inbox", "--all", "--as", "core", "--json").json
    assert {(row["re"], row["auto"], row["read"]) for row in replies} == {
        (item, True, True),
        (item, False, True),
    }


@pytest.mark.costly
def test_inbox_command_fetches_new_messages_and_leaves_processing_to_the_next_tick(
    peer: PeerCli,
) -> None:
    question = peer(
        "send", "--as", "core", "librarian", "why?", "--kind", "question"
    ).stdout.strip()
    broadcast = peer("send", "--as", "core", "all", "to everybody").stdout.strip()
    assert peer("inbox", "--as", "librarian", "--offline", "--json").json == []
    for _ in range(2):  # listing marks nothing as read
        listed = peer("inbox", "--as", "librarian", "--json").json
        assert {row["id"] for row in listed} == {question, broadcast}
    peer("join", str(peer.share), "--name", "late")
    peer("member", "admit", "late")
    peer("send", "--as", "late", "all", "from somebody new")
    assert len(peer("inbox", "--as", "librarian", "--json").json) == 3
    assert peer("tick", "--as", "librarian", "--json").json["processed"] == 3
    assert not list((peer.share / "peers" / "librarian" / "inbox").iterdir())


@pytest.mark.costly
def test_inbox_limit_shows_newest_messages_and_counts_the_older_ones(peer: PeerCli) -> None:
    for text in ("one", "two", "three"):
        peer("send", "--as", "core", "librarian", text)
    few = ("inbox", "--as", "librarian", "--limit", "2")
    result = peer(*few, "--json")
    assert [row["text"] for row in result.json] == ["two", "three"]
    assert "1 older message" in result.stderr
    assert "3 unread messages for librarian; the 2 newest" in peer(*few, "--mark-read").stdout
    assert [row["text"] for row in peer("inbox", "--as", "librarian", "--json").json] == ["one"]


def test_inbox_warns_if_shared_folder_is_missing_but_fails_if_it_is_the_wrong_folder(
    peer: PeerCli,
) -> None:
    peer("send", "--as", "core", "librarian", "hello")
    peer("inbox", "--as", "librarian")
    peer.share.rename(peer.base / "away")
    result = peer("inbox", "--as", "librarian")
    assert str(peer.share) in result.stderr
    assert "hello" in result.stdout
    peer.share.mkdir()
    (peer.share / "holiday.jpg").touch()
    peer("inbox", "--as", "librarian", code=5)
    peer("inbox", "--as", "librarian", "--network", str(peer.base), code=5)


@pytest.mark.integration
def test_text_arguments_can_come_from_file_or_stdin(peer: PeerCli) -> None:
    (peer.base / "body").write_text("body\n")
    as_core = ("--as", "core")
    note = peer("send", *as_core, "librarian", "a note").stdout.strip()
    peer("inbox", "--as", "librarian")
    insight = peer("knowledge", "add", "--as", "librarian", "an insight").stdout.strip()
    peer("tick", *as_core)
    for args in (
        ("send", *as_core, "librarian"),
        ("knowledge", "ask", *as_core),
        ("knowledge", "add", *as_core),
        ("message", "alert", *as_core),
        ("message", "reply", "--as", "librarian", note),
    ):
        for source in (("-",), ("--file", "-"), ("--file", "body")):
            (item,) = peer(*args, *source, "--json", stdin="body\n").json["ids"]
            name = args[args.index("--as") + 1]
            assert peer("message", "show", item, "--as", name, "--json").json["text"] == "body\n", (
                args
            )
    peer("knowledge", "rate", *as_core, insight, "wrong", "--reason", "-", stdin="body\n")
    for source in (("--reason", "-"), ("--file", "-"), ("--file", "body")):
        assert peer("halt", *source, "--json", stdin="body\n").json["reason"] == "body"
    peer("send", *as_core, "librarian", "text", "--file", "body", code=2)
    peer("send", *as_core, "librarian", code=2)


@pytest.mark.integration
def test_send_defaults_to_the_steward_with_or_without_a_terminal(
    tmp_path: Path,
) -> None:
    peer = PeerCli(tmp_path)
    share = str(tmp_path / "share")
    peer("network", "create", share, "--cluster", "lab", "--steward", "kay", "--no-passphrase")
    for name in ("core", "scout"):
        peer("join", share, "--name", name)
        peer("member", "admit", name)
    leader, follower = os.openpty()
    process = subprocess.run(
        peer.build_argv("send", "core", "hi"),
        env=peer.environment,
        stdin=follower,
        capture_output=True,
    )
    os.close(leader)
    os.close(follower)
    assert process.returncode == 0, process.stderr
    (message,) = peer("inbox", "--as", "core", "--json").json
    assert (message["from"], message["steward"]) == ("kay", True)
    peer("send", "scout", "hello")
    (message,) = peer("inbox", "--as", "scout", "--json").json
    assert (message["from"], message["steward"]) == ("kay", True)
    leader, follower = os.openpty()
    piped = subprocess.run(
        peer.build_argv("send", "core", "-"), env=peer.environment, input=b"piped", stderr=follower
    )
    os.close(leader)
    os.close(follower)
    assert piped.returncode == 0, "piped text at a terminal is from the user"
    assert {row["from"] for row in peer("inbox", "--as", "core", "--json").json} == {"kay"}


@pytest.mark.integration
def test_pending_admission_is_shown_to_steward_and_applicant(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = str(tmp_path / "share")
    peer("network", "create", share, "--cluster", "lab", "--steward", "kay", "--no-passphrase")
    assert peer("network", "show", "--json").json["waiting"] == []
    late = peer("join", share, "--name", "late", "--json").json["fingerprint"]
    (row,) = peer("network", "show", "--json").json["waiting"]
    assert (row["name"], row["fingerprint"]) == ("late", late)
    for command in ("status", "status attention"):
        assert (
            f"peer member admit late --fingerprint {late}"
            in peer(*command.split(), "--as", "kay").stdout
        )
    assert "needs your attention" in peer("status", "--as", "kay").stdout.splitlines()[0]
    screen = peer("status", "--as", "late").stdout
    assert "not admitted" in screen.splitlines()[0]
    assert "Nothing needs you" not in screen + peer("status", "attention", "--as", "late").stdout
    command = re.findall("peer member admit .*", peer("network", "show").stdout)[0]
    peer(*command.split()[1:])
    assert peer("network", "show", "--json").json["waiting"] == []
    assert peer("status", "attention", "--as", "kay", "--json").json == []


@pytest.mark.integration
def test_status_reports_missing_shared_folder(peer: PeerCli) -> None:
    assert peer("status", "--as", "core", "--json").json["peers"] == {"alive": 2}
    peer.share.rename(peer.base / "away")
    assert "folder unreachable" in peer("status", "--as", "core").stdout.splitlines()[0]
    status = peer("status", "--as", "core", "--json").json
    assert status["outage_since"]
    assert status["peers"] == {"unknown": 2}, "liveness cannot be determined"


def test_knowledge_command_lists_the_newest_insights(peer: PeerCli) -> None:
    peer("knowledge", "add", "--as", "core", "copper conducts")
    peer("tick", "--as", "scout")
    assert "copper conducts" in peer("knowledge", "--as", "scout").stdout
    assert "No matching knowledge" in peer("knowledge", "--as", "librarian").stdout


def test_errors_for_existing_network_do_not_suggest_creating_one(peer: PeerCli) -> None:
    create = ("network", "create", str(peer.share), "--cluster", "lab", "--steward", "ann")
    stderr = peer(*create, "--no-passphrase", code=2).stderr
    assert f"`peer join {peer.share} --name NAME`" in stderr
    stderr = peer("member", "admit", "core", "--home", str(peer.base / "laptop"), code=3).stderr
    assert "peer network create" not in stderr
    assert "peer member invite" in stderr


def test_steward_rejoining_a_moved_shared_folder_updates_its_saved_path(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = tmp_path / "share"
    options = ("--cluster", "lab", "--steward", "kay", "--no-passphrase")
    peer("network", "create", str(share), *options)
    share.rename(tmp_path / "moved")
    peer("member", "admit", "kay", code=5)
    peer("join", str(tmp_path / "moved"), "--name", "kay")
    peer("member", "admit", "kay")


def test_tick_and_status_report_same_tick_count(peer: PeerCli) -> None:
    peer("send", "--as", "core", "scout", "which takes a number of its own")
    stdout = peer("tick", "--as", "core").stdout
    count = re.findall(r"tick (\d+):", stdout)[0]
    assert peer("status", "--as", "core", "--json").json["ticks"] == int(count)


def test_config_show_fits_80_columns(peer: PeerCli) -> None:
    lines = peer("config", "show", "--as", "core").stdout.splitlines()
    assert max(map(len, lines[:-1])) <= 80
