"""What other programs rely on: the JSON of commands, member by member, and their exit codes.

More members may be there; none may go, or mean something else, without a new major version.
"""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.support.peer_cli import PeerCli, make_network

ID = re.compile("[a-z2-7]{26}")
TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ")
Shape = (
    Any  # a pattern, a type, a set of words, None, a list of one shape, a dict, or a tuple of any
)


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def fits(value: object, shape: Shape) -> bool:
    """Whether a value has a shape; a dict may have more members."""
    if isinstance(shape, tuple):
        return any(fits(value, one) for one in shape)
    if isinstance(shape, dict):
        return isinstance(value, dict) and all(
            name in value and fits(value[name], one) for name, one in shape.items()
        )
    if isinstance(shape, list):
        return isinstance(value, list) and all(fits(one, shape[0]) for one in value)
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


def test_a_message_on_its_way_has_the_promised_json(peer: PeerCli) -> None:
    sent = peer("send", "--as", "core", "librarian", "why?", "--kind", "question", "--json").json
    assert fits(sent, SENT), sent
    assert (sent["to"], sent["state"]) == (["librarian"], "delivered")
    (item,) = sent["ids"]
    tick = peer("tick", "--as", "librarian", "--json").json
    assert fits(tick, TICK), tick
    assert (tick["peer"], tick["received"], tick["processed"]) == ("librarian", 1, 1)
    assert {one["name"] for one in tick["peers"]} == {"core", "scout"}
    (message,) = peer("inbox", "--as", "librarian", "--json").json
    assert fits(message, MESSAGE), message
    assert (message["id"], message["from"], message["read"]) == (item, "core", False)
    peer("reply", "--as", "librarian", item, "because")
    for command in ("tick", "tick"):
        peer(command, "--as", "core")
    trace = peer("trace", "--as", "core", item, "--json").json
    assert fits(trace, TRACE), trace
    told = {event["what"] for event in trace["events"]}
    assert told == {"queued", "delivered", "acknowledged", "processed", "answered"}
    theirs = peer("trace", "--as", "librarian", item, "--json").json
    assert fits(theirs, TRACE), theirs
    assert [one["what"] for one in theirs["events"][:2]] == ["received", "processed"]
    assert {"read", "answered"} <= {one["what"] for one in theirs["events"]}


def test_what_cannot_be_delivered_is_queued(peer: PeerCli) -> None:
    peer.share.rename(peer.base / "away")
    sent = peer("send", "--as", "core", "librarian", "hello", "--json").json
    assert fits(sent, SENT), sent
    assert sent["state"] == "queued"


def test_members_and_refused_files_have_the_promised_json(peer: PeerCli) -> None:
    members = peer("peers", "--as", "core", "--json").json
    assert fits(members, [MEMBER]), members
    assert [one["name"] for one in members] == ["librarian", "scout"]
    peer("send", "--as", "scout", "core", "hello")
    for page in (peer.share / "peers" / "core" / "inbox").glob("scout.*"):
        page.write_bytes(b"nonsense")
    for _ in range(2):  # what may be half of a file gets a second look
        peer("tick", "--as", "core")
    refused = peer("quarantine", "list", "--as", "core", "--json").json
    assert refused
    assert fits(refused, [REFUSED]), refused


def test_exit_codes_say_what_is_wrong(peer: PeerCli) -> None:
    """0 done, 1 failed, 2 usage, 3 no such thing, 4 timed out, 5 the folder, 6 a person first."""
    peer("status", "--as", "core")
    sent = peer("send", "--as", "core", "scout", "hello").stdout.strip()
    peer("outbox", "cancel", sent, "--as", "core", code=1)
    peer("send", "--as", "core", code=2)
    peer("send", "--as", "core", "nobody", "hello", code=3)
    peer("read", "--as", "core", "zzzzzzzz", code=3)
    waiting = ("send", "--as", "core", "scout", "hello", "--json", "--timeout", "0.1", "--wait")
    for stage in ("received", "answer"):
        peer(*waiting, stage, code=4)
    peer("join", str(peer.share), "--name", "late")
    peer("tick", "--as", "late", code=6)
    peer("send", "--as", "late", "core", "hello", code=6)
    (peer.share / "NETWORK.json").unlink()
    peer("inbox", "--as", "core")  # whoever misses the marker puts it back
    peer.share.rename(peer.base / "away")
    peer("tick", "--as", "core", code=5)


def test_an_answer_can_be_waited_for(peer: PeerCli) -> None:
    peer("share", "--as", "librarian", "copper conducts", "--topic", "metal")
    question = ("send", "--as", "core", "librarian", "what conducts?", "--kind", "question")
    with subprocess.Popen(
        peer.build_argv(*question, "--topic", "metal", "--wait", "answer"),
        env=peer.environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as waiting:
        assert waiting.stdout is not None
        item = waiting.stdout.readline().strip()
        peer("tick", "--as", "librarian")
        _, said = waiting.communicate(timeout=60)
    assert (waiting.returncode, "answered by librarian" in said) == (0, True), said
    (answer,) = peer("inbox", "--as", "core", "--json").json
    assert (answer["re"], answer["auto"]) == (item, True)


def test_the_inbox_takes_in_what_has_arrived_and_a_tick_acts_on_it(peer: PeerCli) -> None:
    """TICK-8."""
    asked = peer("send", "--as", "core", "librarian", "why?", "--kind", "question").stdout.strip()
    told = peer("send", "--as", "core", "all", "to everybody").stdout.strip()
    assert peer("inbox", "--as", "librarian", "--offline", "--json").json == []
    for _ in range(2):  # listing marks nothing as read
        listed = peer("inbox", "--as", "librarian", "--json").json
        assert {one["id"] for one in listed} == {asked, told}
    peer("join", str(peer.share), "--name", "late")
    peer("admit", "late")
    peer("send", "--as", "late", "all", "from somebody new")
    assert len(peer("inbox", "--as", "librarian", "--json").json) == 3
    assert peer("tick", "--as", "librarian", "--json").json["processed"] == 3
    assert not list((peer.share / "peers" / "librarian" / "inbox").iterdir())


def test_the_inbox_shows_the_newest_and_how_many_more_there_are(peer: PeerCli) -> None:
    for text in ("one", "two", "three"):
        peer("send", "--as", "core", "librarian", text)
    few = ("inbox", "--as", "librarian", "--limit", "2")
    said = peer(*few, "--json")
    assert [one["text"] for one in said.json] == ["two", "three"]
    assert "1 older message" in said.stderr
    assert "3 unread messages for librarian; the 2 newest" in peer(*few, "--mark-read").stdout
    assert [one["text"] for one in peer("inbox", "--as", "librarian", "--json").json] == ["one"]


def test_an_inbox_without_its_folder_shows_the_home_and_of_another_network_nothing(
    peer: PeerCli,
) -> None:
    peer("send", "--as", "core", "librarian", "hello")
    peer("inbox", "--as", "librarian")
    peer.share.rename(peer.base / "away")
    said = peer("inbox", "--as", "librarian")
    assert "cannot be reached" in said.stderr
    assert "hello" in said.stdout
    peer.share.mkdir()
    (peer.share / "holiday.jpg").touch()
    peer("inbox", "--as", "librarian", code=5)
    peer("inbox", "--as", "librarian", "--network", str(peer.base), code=5)


def test_every_text_can_come_from_a_file_or_from_stdin(peer: PeerCli) -> None:
    (peer.base / "said").write_text("said\n")
    me = ("--as", "core")
    note = peer("send", *me, "librarian", "a note").stdout.strip()
    peer("inbox", "--as", "librarian")
    claim = peer("share", "--as", "librarian", "a claim").stdout.strip()
    peer("tick", *me)
    for words in (
        ("send", *me, "librarian"),
        ("ask", *me),
        ("share", *me),
        ("announce", *me),
        ("alert", *me),
        ("reply", "--as", "librarian", note),
    ):
        for how in (("-",), ("--file", "-"), ("--file", "said")):
            (item,) = peer(*words, *how, "--json", stdin="said\n").json["ids"]
            who = words[words.index("--as") + 1]
            assert peer("read", item, "--as", who, "--json").json["text"] == "said\n", words
    peer("knowledge", "dispute", *me, claim, "--because", "-", stdin="said\n")
    for how in (("--because", "-"), ("--file", "-"), ("--file", "said")):
        assert peer("halt", *how, "--json", stdin="said\n").json["because"] == "said"
    peer("send", *me, "librarian", "text", "--file", "said", code=2)
    peer("send", *me, "librarian", code=2)


def test_a_person_at_a_terminal_is_the_own_mailbox_and_a_program_is_not(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = str(tmp_path / "share")
    peer("network", "create", share, "--cluster", "lab", "--steward", "kay", "--no-passphrase")
    for name in ("core", "scout"):
        peer("join", share, "--name", name)
        peer("admit", name)
    near, far = os.openpty()
    done = subprocess.run(
        peer.build_argv("send", "core", "hi"), env=peer.environment, stdin=far, capture_output=True
    )
    os.close(near)
    os.close(far)
    assert done.returncode == 0, done.stderr
    (message,) = peer("inbox", "--as", "core", "--json").json
    assert (message["from"], message["steward"]) == ("kay", True)
    assert "core, kay, scout" in peer("send", "core", "hello", code=2).stderr
    near, far = os.openpty()
    piped = subprocess.run(
        peer.build_argv("send", "core", "-"), env=peer.environment, input=b"piped", stderr=far
    )
    os.close(near)
    os.close(far)
    assert piped.returncode == 0, "what is piped in a terminal comes from the same person"
    assert {one["from"] for one in peer("inbox", "--as", "core", "--json").json} == {"kay"}


def test_who_waits_to_be_admitted_is_told_to_the_steward_and_told_so(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = str(tmp_path / "share")
    peer("network", "create", share, "--cluster", "lab", "--steward", "kay", "--no-passphrase")
    assert peer("admit", "--json").json == []
    late = peer("join", share, "--name", "late", "--json").json["fingerprint"]
    (row,) = peer("admit", "--json").json
    assert (row["name"], row["fingerprint"]) == ("late", late)
    for command in ("status", "attention"):
        assert f"peer admit late --fingerprint {late}" in peer(command, "--as", "kay").stdout
    assert "needs you" in peer("status", "--as", "kay").stdout.splitlines()[0]
    mine = peer("status", "--as", "late").stdout
    assert "not admitted" in mine.splitlines()[0]
    assert "Nothing needs you" not in mine + peer("attention", "--as", "late").stdout
    command = re.findall("peer admit .*", peer("admit").stdout)[0]
    peer(*command.split()[1:])
    assert "Nobody waits" in peer("admit").stdout
    assert peer("attention", "--as", "kay", "--json").json == []


def test_status_looks_whether_its_folder_is_there(peer: PeerCli) -> None:
    assert peer("status", "--as", "core", "--json").json["peers"] == {"alive": 2}
    peer.share.rename(peer.base / "away")
    assert "folder unreachable" in peer("status", "--as", "core").stdout.splitlines()[0]
    found = peer("status", "--as", "core", "--json").json
    assert found["away_since"]
    assert found["peers"] == {"unknown": 2}, "nobody knows whether they live"


def test_what_is_known_without_a_topic_is_counted(peer: PeerCli) -> None:
    peer("share", "--as", "core", "copper conducts")
    peer("tick", "--as", "scout")
    assert "1 insight without a topic" in peer("knowledge", "--as", "scout").stdout
    assert "Nothing known" in peer("knowledge", "--as", "librarian").stdout


def test_a_command_that_people_guess_leads_to_the_right_one(peer: PeerCli) -> None:
    for word, command in {
        "create": "init",
        "setup": "init",
        "ls": "inbox",
        "whoami": "status",
        "list": "peers",
        "add": "join",
        "remove": "leave",
        "stop": "halt",
    }.items():
        assert f"`peer {command}" in peer(word, code=2).stderr


def test_who_is_at_the_wrong_place_is_not_told_to_found_a_network(peer: PeerCli) -> None:
    found = ("network", "create", str(peer.share), "--cluster", "lab", "--steward", "ann")
    said = peer(*found, "--no-passphrase", code=2).stderr
    assert f"`peer join {peer.share} --name NAME`" in said
    said = peer("admit", "core", "--home", str(peer.base / "laptop"), code=3).stderr
    assert "peer network create" not in said
    assert "peer steward create" in said


def test_a_steward_follows_the_drive_with_the_own_mailbox(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = tmp_path / "share"
    found = ("--cluster", "lab", "--steward", "kay", "--no-passphrase")
    peer("network", "create", str(share), *found)
    share.rename(tmp_path / "moved")
    peer("admit", code=5)
    peer("join", str(tmp_path / "moved"), "--name", "kay")
    peer("admit")


def test_ticks_are_counted_alike_everywhere(peer: PeerCli) -> None:
    peer("send", "--as", "core", "scout", "which takes a number of its own")
    said = peer("tick", "--as", "core").stdout
    count = re.findall(r"tick (\d+):", said)[0]
    assert f"{count} ticks in all" in peer("status", "--as", "core").stdout


def test_settings_fit_a_small_terminal(peer: PeerCli) -> None:
    lines = peer("config", "show", "--as", "core").stdout.splitlines()
    assert max(map(len, lines[:-1])) <= 80
