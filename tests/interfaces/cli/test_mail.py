"""The message commands: send, inbox, read, reply, thread, outbox and trace."""

from __future__ import annotations

import os
import subprocess
import threading
from pathlib import Path

import pytest

from peer.bus.mail import mailbox, replies
from peer.bus.mail.send import send_items
from peer.home.local_peer import open_peer
from peer.home.storage import open_home_in
from peer.home.storage.paths import select_identity
from soma_protocol.errors import SomaError, TimedOutError
from soma_protocol.messages import Note
from tests.support import homes
from tests.support.peer_cli import PeerCli, make_network
from tests.support.processes import ChildProcess


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.costly
def test_send_reports_delivered_normally_and_queued_while_the_shared_folder_is_missing(
    peer: PeerCli,
) -> None:
    sent = peer("send", "--as", "core", "librarian", "hello", "--json").json
    assert sent["to"] == ["librarian"]
    assert sent["state"] == "delivered"
    assert len(sent["ids"]) == 1
    peer.share.rename(peer.base / "away")
    queued = peer("send", "--as", "core", "librarian", "later", "--json").json
    assert queued["state"] == "queued", "a known shared folder may be unavailable"
    result = peer("send", "--as", "core", "librarian", "later still")
    assert "queued" in result.stderr
    (peer.base / "away").rename(peer.share)
    peer.tick_all()
    texts = [row["text"] for row in peer("inbox", "--as", "librarian", "--json").json]
    assert texts == ["hello", "later", "later still"]


def test_send_creates_one_message_per_recipient(peer: PeerCli) -> None:
    sent = peer("send", "--as", "core", "librarian, scout", "hello", "--json").json
    assert (len(set(sent["ids"])), sent["to"]) == (2, ["librarian", "scout"])
    peer("send", "--as", "core", "librarian,", "x", code=2)
    peer("send", "--as", "core", "all,scout", "x", code=2)


@pytest.mark.costly
def test_broadcast_reaches_every_other_inbox_unchanged(peer: PeerCli) -> None:
    for kind in ("note", "question", "alert"):
        sent = peer("send", "--as", "core", "all", f"a {kind}", "--kind", kind, "--json").json
        assert sent["to"] == ["all"]
    peer("knowledge", "add", "--as", "core", "copper conducts", "--topic", "metal")
    peer.tick_all()
    for name in ("librarian", "scout"):
        rows = peer("inbox", "--as", name, "--json").json
        assert [(row["kind"], row["text"]) for row in rows] == [
            ("note", "a note"),
            ("question", "a question"),
            ("alert", "a alert"),
        ]
    assert peer("inbox", "--as", "core", "--json").json == []


def test_send_to_unknown_recipient_queues_nothing(peer: PeerCli) -> None:
    for name in ("nobody", "librarian,nobody", "librarian@elsewhere"):
        peer("send", "--as", "core", name, "x", code=3)
    peer("send", "--as", "core", "../x", "x", code=2)
    assert peer("message", "trace", "--as", "core", "--json").json == []


@pytest.mark.costly
def test_message_text_that_looks_like_an_option_or_file_reference_is_sent_literally(
    peer: PeerCli,
) -> None:
    (peer.base / "text").write_text("from a file\n")
    peer("send", "--as", "core", "librarian", "@text")
    peer("send", "--as", "core", "librarian", "--file", "text")
    peer("send", "--as", "core", "librarian", "--file", "-", stdin="from stdin")
    peer("send", "--as", "core", "librarian", "-", stdin="typed")
    peer("send", "--as", "core", "librarian", "--", "--json")
    peer.tick_all()
    texts = [row["text"] for row in peer("inbox", "--as", "librarian", "--json").json]
    assert texts == ["@text", "from a file\n", "from stdin", "typed", "--json"]


@pytest.mark.costly
def test_messages_are_marked_read_only_by_the_read_command_or_mark_read_option(
    peer: PeerCli,
) -> None:
    for text in ("one", "two", "three"):
        peer("send", "--as", "core", "librarian", text)
    peer.tick_all()
    as_librarian = ("--as", "librarian")
    rows = peer("inbox", *as_librarian, "--json").json
    assert peer("inbox", *as_librarian, "--json").json == rows
    listing = peer("inbox", *as_librarian).stdout
    assert [row["id"][:8] in listing for row in rows] == [True] * 3
    peer("message", "trace", *as_librarian, rows[0]["id"])
    assert len(peer("inbox", *as_librarian, "--json").json) == 3
    assert "one" in peer("message", "show", *as_librarian, rows[0]["id"][:6]).stdout
    assert [row["text"] for row in peer("inbox", *as_librarian, "--json").json] == ["two", "three"]
    listed = peer("inbox", *as_librarian, "--mark-read", "--json").json
    assert [row["text"] for row in listed] == ["two", "three"]
    assert peer("inbox", *as_librarian, "--json").json == []
    assert rows[-1]["id"][:8] not in peer("inbox", *as_librarian).stdout
    all_rows = peer("inbox", *as_librarian, "--all", "--json").json
    assert [(row["text"], row["read"]) for row in all_rows] == [
        ("one", True),
        ("two", True),
        ("three", True),
    ]


@pytest.mark.integration
def test_mark_read_marks_nothing_if_stdout_fails(peer: PeerCli) -> None:
    peer("send", "--as", "core", "librarian", "hello")
    peer.tick_all()
    args = peer.build_argv("inbox", "--as", "librarian", "--mark-read")
    with open("/dev/full", "wb") as full:
        process = subprocess.run(args, stdout=full, stderr=subprocess.PIPE, env=peer.environment)
    assert process.returncode == 1
    assert b"Traceback" not in process.stderr
    assert len(peer("inbox", "--as", "librarian", "--json").json) == 1


@pytest.mark.costly
def test_reply_reaches_sender_in_same_thread(peer: PeerCli) -> None:
    question = peer(
        *("send", "--as", "core", "librarian", "what conducts?", "--kind", "question"),
        *("--priority", "4", "--json"),
    ).json["ids"][0]
    peer.tick_all()
    (row,) = peer("inbox", "--as", "librarian", "--json").json
    assert (row["kind"], row["priority"]) == ("question", 4)
    replied = peer("message", "reply", "--as", "librarian", question[:5], "copper", "--json").json
    assert replied["to"] == ["core"]
    assert peer("inbox", "--as", "librarian", "--json").json == [], (
        "replying marks the message as read"
    )
    peer.tick_all()
    (answer,) = peer("inbox", "--as", "core", "--json").json
    assert answer.items() >= {"kind": "answer", "thread": question, "re": question}.items()
    follow_up = peer(
        "send", "--as", "core", "scout", "listen", "--reply-to", answer["id"][:8], "--json"
    ).json["ids"][0]
    thread = peer("message", "show", "--as", "core", question, "--json").json["conversation"]
    assert [row["id"] for row in thread] == [question, answer["id"], follow_up]
    assert [
        row["id"]
        for row in peer("message", "show", "--as", "core", follow_up, "--json").json["conversation"]
    ] == [row["id"] for row in thread]
    assert peer("message", "show", "--as", "core", follow_up).stdout.count("  | ") == 3
    note = peer("message", "reply", "--as", "core", answer["id"], "thank you", "--json").json[
        "ids"
    ][0]
    assert peer("message", "show", "--as", "core", note, "--json").json["kind"] == "note"
    assert "--reply-to" in peer("message", "reply", "--as", "core", note, "me again", code=2).stderr


@pytest.mark.parametrize("blank", ["", "\n", " \t\n\n"])
def test_blank_text_is_rejected_from_argument_and_stdin(peer: PeerCli, blank: str) -> None:
    for args in (["send", "librarian"], ["knowledge", "add"], ["message", "reply", "zzzz"]):
        assert "empty" in peer(*args, "--file", "-", "--as", "core", stdin=blank, code=2).stderr
        assert "empty" in peer(*args, blank, "--as", "core", code=2).stderr
    peer("send", "librarian", " x\n", "--as", "core")
    assert [row["text"] for row in peer("message", "trace", "--as", "core", "--json").json] == [
        " x\n"
    ]


def test_id_prefix_needs_at_least_four_characters(peer: PeerCli) -> None:
    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    assert peer("message", "show", "--as", "core", item[:4], "--json").json["id"] == item
    peer("message", "show", "--as", "core", item[:3], code=2)
    peer("message", "show", "--as", "core", "zzzzzzzz", code=3)
    peer("message", "trace", "--as", "core", "zzzzzzzz", code=3)
    peer("message", "show", "--as", "core", "zzzzzzzz", code=3)
    peer("message", "reply", "--as", "core", "zzzzzzzz", "x", code=3)


@pytest.mark.costly
def test_message_leaves_the_outbox_when_it_is_cancelled_or_acknowledged(peer: PeerCli) -> None:
    peer.share.rename(peer.base / "away")
    queued = peer("send", "--as", "core", "librarian", "first").stdout.strip()
    unwanted = peer("send", "--as", "core", "librarian", "second").stdout.strip()
    rows = peer("message", "trace", "--as", "core", "--json").json
    assert [(row["id"], row["state"]) for row in rows] == [(queued, "queued"), (unwanted, "queued")]
    cancelled = peer("message", "erase", unwanted[:6], "--as", "core", "--json").json
    assert cancelled == {"id": unwanted, "previous_state": "queued", "state": "cancelled"}
    peer("message", "erase", unwanted, "--as", "core", code=3)
    (peer.base / "away").rename(peer.share)
    peer("tick", "--as", "core")
    (row,) = peer("message", "trace", "--as", "core", "--json").json
    assert (row["state"], row["to"]) == ("delivered", "librarian")
    assert "delivered" in peer("message", "trace", "--as", "core").stdout
    assert (
        f"--reply-to {queued[:8]}"
        in peer("message", "erase", queued, "--as", "core", code=1).stderr
    )
    peer.tick_all()
    peer("tick", "--as", "core")
    assert peer("message", "trace", "--as", "core", "--json").json == []
    assert queued[:8] not in peer("message", "trace", "--as", "core").stdout
    texts = [row["text"] for row in peer("inbox", "--as", "librarian", "--all", "--json").json]
    assert texts == ["first"]


@pytest.mark.costly
def test_trace_events_differ_for_sender_and_recipient_and_never_tell_sender_of_reading(
    peer: PeerCli,
) -> None:
    def list_events(name: str, item: str) -> list[str]:
        return [
            event["what"]
            for event in peer("message", "trace", "--as", name, item, "--json").json["events"]
        ]

    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    assert list_events("core", item) == ["queued", "delivered"]
    peer("tick", "--as", "librarian")
    assert list_events("librarian", item) == ["received", "processed"]
    peer("tick", "--as", "core")
    assert list_events("core", item) == ["queued", "delivered", "acknowledged", "processed"]
    peer("message", "show", "--as", "librarian", item)
    assert list_events("librarian", item) == ["received", "processed", "read"]
    assert "read" not in list_events("core", item)
    trace = peer("message", "trace", "--as", "core", item[:7], "--json").json
    assert (trace["id"], trace["from"], trace["to"]) == (item, "core", "librarian")
    event_keys = {"at", "what", "where", "session", "reason"}
    assert all(event.keys() == event_keys for event in trace["events"])
    assert "acknowledged" in peer("message", "trace", "--as", "core", item).stdout


@pytest.mark.integration
def test_send_wait_returns_when_recipient_has_processed(peer: PeerCli) -> None:
    args = ("send", "--as", "core", "librarian", "hello", "--wait", "processed", "--timeout", "600")
    process = ChildProcess(
        peer.build_argv(*args, "--json"), stdout=subprocess.PIPE, env=peer.environment
    )
    assert process.stdout is not None
    assert b'"delivered"' in process.stdout.readline(), "the ID is printed before waiting"
    peer("tick", "--as", "librarian")
    assert process.wait(60) == 0
    process.stdout.close()


def test_send_wait_timeout_leaves_message_in_outbox(peer: PeerCli) -> None:
    args = ("send", "--as", "core", "librarian", "hello", "--wait", "received", "--timeout", "0.1")
    result = peer(*args, "--json", code=4)
    assert "peer message trace" in result.stderr
    assert result.json["state"] == "delivered"
    assert len(peer("message", "trace", "--as", "core", "--json").json) == 1
    assert (
        "--wait" in peer("send", "--as", "core", "all", "x", "--wait", "processed", code=2).stderr
    )


@pytest.mark.costly
def test_control_characters_in_message_are_escaped(peer: PeerCli) -> None:
    hostile = "red \x1b[31m, back \x08\r, C1 \x9b2J, turned \u202e\n  fake00  warden  note"
    peer("send", "--as", "core", "librarian", hostile)
    peer.tick_all()
    item = peer("inbox", "--as", "librarian", "--json").json[0]
    assert item["text"] == hostile, "JSON keeps what was written"
    raw = peer("inbox", "--as", "librarian", "--json").stdout
    printed = (
        peer("inbox", "--as", "librarian").stdout
        + peer("message", "show", "--as", "librarian", item["id"]).stdout
    )
    for text in (raw, printed):
        assert not set("\x1b\x08\r\x9b\u202e") & set(text)
    for line in printed.splitlines():
        assert "fake00" not in line or line.startswith("  | "), "it cannot look like a listing"
    header = next(line for line in printed.splitlines() if item["id"][:8] in line)
    assert all(field in header for field in ("core", "note", "admitted"))


@pytest.mark.integration
def test_message_from_previous_holder_of_reused_name_is_marked_compromised(peer: PeerCli) -> None:
    peer("send", "--as", "scout", "librarian", "from the first scout")
    peer.tick_all()
    other = PeerCli(peer.base, {"PEER_HOME": str(peer.base / "other")})
    fingerprint = other("join", str(peer.share), "--name", "scout", "--rekey", "--json").json[
        "fingerprint"
    ]
    peer("member", "admit", "scout", "--fingerprint", fingerprint, code=2)
    peer("member", "admit", "scout", "--reuse", "--fingerprint", fingerprint)
    peer("tick", "--as", "librarian")
    (row,) = peer("inbox", "--as", "librarian", "--json").json
    assert row["trust"] == "compromised"


def test_trace_and_wait_report_a_message_that_the_recipient_rejected(peer: PeerCli) -> None:
    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    homes.mark_pages_refused(core, "PAGE-3")
    events = peer("message", "trace", "--as", "core", item, "--json").json["events"]
    assert [event["what"] for event in events] == ["queued", "delivered", "quarantined"]
    assert "PAGE-3" in events[-1]["where"]
    with pytest.raises(SomaError, match="PAGE-3"):
        replies.wait_for_stage(core, [item], "received", 1, lambda seconds: None)
    core.home.close()


def test_reply_of_a_third_member_is_not_the_answer(peer: PeerCli) -> None:
    question = peer(
        "send", "--as", "core", "librarian", "ship?", "--kind", "question"
    ).stdout.strip()
    scout = open_peer(*select_identity(str(peer.home), "peers", "scout", None))
    send_items(scout, ["core"], [Note(text="yes")], re=question, thread=question)
    scout.home.close()
    peer("tick", "--as", "core")
    assert [row["from"] for row in peer("inbox", "--as", "core", "--json").json] == ["scout"]
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    with pytest.raises(TimedOutError):
        replies.wait_for_stage(core, [question], "answer", 0, lambda seconds: None)
    core.home.close()


def test_insight_that_arrives_does_not_end_the_wait_for_an_answer(peer: PeerCli) -> None:
    peer("knowledge", "add", "--as", "scout", "copper conducts", "--topic", "metal")
    peer("tick", "--as", "scout")
    question = ("send", "--as", "core", "librarian", "what conducts?", "--topic", "metal")
    result = peer(*question, "--wait", "answer", "--timeout", "0.2", "--json", code=4)
    assert result.json["answers"] == []
    peer("tick", "--as", "core")
    (quotation,) = peer("inbox", "--as", "core", "--json").json
    assert quotation["from"] == "core"
    events = peer("message", "trace", "--as", "core", quotation["re"], "--json").json["events"]
    assert "answered" not in [event["what"] for event in events]


@pytest.mark.integration
def test_concurrent_sends_are_all_delivered(peer: PeerCli) -> None:
    commands = [
        peer.build_argv("send", "--as", "core", "librarian", f"message {number}")
        for number in range(4)
    ]
    running = [
        ChildProcess(argv, env=peer.environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        for argv in commands
    ]
    for process in running:
        _, err = process.communicate(timeout=60)
        assert process.returncode == 0, err
    peer.tick_all()
    rows = peer("inbox", "--as", "librarian", "--json").json
    assert sorted(row["text"] for row in rows) == [f"message {number}" for number in range(4)]


def test_inbox_poll_times_out_on_hung_shared_folder(
    peer: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    release = threading.Event()
    monkeypatch.setattr("peer.bus.mail.mailbox.POLL_TIMEOUT_S", 0.05)
    monkeypatch.setattr(
        "soma_registry.steward_documents.fetch_marker", lambda share: release.wait(20) and b""
    )
    folder, identity = select_identity(str(peer.home), "peers", "core", None)
    home = open_home_in(folder)
    warning = mailbox.poll_for_changes(home, identity).warning
    home.close()
    release.set()
    assert warning is not None
    assert "not responding" in warning


def test_inbox_works_without_shared_folder_and_key(peer: PeerCli) -> None:
    peer("send", "--as", "core", "librarian", "hello")
    peer.tick_all()
    os.unlink(peer.get_peer_dir("librarian") / "key")
    peer.share.rename(peer.base / "away")
    result = peer("inbox", "--as", "librarian", "--json")
    assert [row["text"] for row in result.json] == ["hello"]
    assert str(peer.share) in result.stderr
    peer.share.mkdir()
    assert "empty" in peer("inbox", "--as", "librarian").stderr, (
        "an empty folder looks like an unmounted drive"
    )
