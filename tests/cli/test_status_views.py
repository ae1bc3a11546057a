"""What a person looks at: status, heartbeats, both sides of a message, as they are typed."""

from __future__ import annotations

import os
import re
import select
import signal
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from peer.core.clock import SystemClock
from peer.core.context import open_peer
from peer.storage.paths import select_identity
from peer.tick.phases import run_tick
from soma_protocol import peer_documents
from soma_protocol.peer_documents import verify_heartbeat, verify_receipt
from tests.support import homes
from tests.support.peer_cli import PeerCli, make_network, run_on_terminal

FIVE = ("core", "librarian", "scout", "smith", "warden")


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def fits(screen: str, columns: int = 80, lines: int = 23) -> bool:
    shown = screen.splitlines()
    return len(shown) <= lines and max(map(len, shown)) <= columns


# ---------------------------------------------------------------------------------- status


def test_a_status_of_five_peers_with_troubles_fits_a_small_terminal(peer: PeerCli) -> None:
    for name in FIVE[3:]:
        peer("join", str(peer.share), "--name", name)
        peer("admit", name)
    for _ in range(2):
        peer("tick", "--all")
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    with core.home.transaction():
        for number in range(6):
            homes.open_notice(
                core,
                f"trouble:{number}",
                "human" if number % 2 else "warn",
                f"trouble {number} with a long story " + "x" * 100,
                "run `peer repair --as it` on its own machine, " * 3,
                number,
            )
        homes.pause_peer(core, "heartbeat 99 is signed by my key in my epoch, " * 3)
    core.home.close()
    peer.env["PEER_NAME"] = "core"
    screen = run_on_terminal(peer, ["status"], columns=80)
    assert "paused: heartbeat 99" in screen
    assert fits(screen.replace(str(peer.share), "/mnt/drive/net")), screen
    assert "4 alive" not in screen  # each stands in its own row
    for name in FIVE[1:]:
        assert re.search(rf"^  {name} +alive", screen, re.MULTILINE)
    assert "! trouble 1" in screen
    assert "→ run `peer repair --as it`" in screen
    assert "more: `peer attention`" in screen
    assert screen.index("trouble 1") < screen.index("trouble 3")
    assert len(peer("status", "--as", "core", "--json").json["concerns"]) == 6


@pytest.mark.parametrize("screen", ["status", "attention"])
def test_what_is_meant_to_be_copied_is_never_cut_or_broken(peer: PeerCli, screen: str) -> None:
    command = "`peer admit core --rekey --fingerprint hfjwz-xhum-qyyl-s2yr-ecvr-cjq2`"
    path = f"`peer repair {'x' * 100}`"
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    with core.home.transaction():
        for key, text, mend in (
            ("key", "a new key waits " * 8, f"a steward, who has compared it: {command} and so on"),
            ("path", "damaged", f"do {path}"),
            ("text", f"it says in a line of its own that one should {command} soon", "look"),
        ):
            homes.open_notice(core, key, "human", text, mend, 1)
        homes.pause_peer(core, f"a reason that takes some of the room first: {command}; ok")
    core.home.close()
    peer.env["PEER_NAME"] = "core"
    words = [screen]
    piped = peer(*words).stdout
    assert "…" not in piped
    for one in ("a new key waits " * 8).strip(), path:
        assert sum(one in line for line in piped.splitlines()) == 1
    assert sum(command in line for line in piped.splitlines()) == (
        2 if screen == "attention" else 3
    )
    for columns in (50, 80, 132):
        shown = run_on_terminal(peer, words, columns=columns)
        assert shown.count(command) == shown.count("`peer admit") >= 1, shown
        assert path in shown
        if screen != "attention":
            below = shown[shown.index("! a new key") :]
            long = [line for line in below.splitlines() if len(line.rstrip()) > columns]
            assert all(line.strip().startswith("`") for line in long), long


def test_a_wide_terminal_is_used(peer: PeerCli) -> None:
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    homes.open_notice(core, "long", "warn", "word " * 24, "word " * 24, 1)
    core.home.close()
    assert "…" in run_on_terminal(peer, ["status", "--as", "core"], columns=80)
    wide = run_on_terminal(peer, ["status", "--as", "core"], columns=132)
    assert wide.count(("word " * 24).strip()) == 2


def test_a_status_tells_how_the_last_tick_ended_and_when_the_next_is(peer: PeerCli) -> None:
    peer("tick", "--as", "core")
    found = peer("status", "--as", "core", "--json").json
    assert (found["last_tick_result"], found["last_tick_fault"]) == ("ok", None)
    assert 0 < found["next_tick_s"] <= 6 * 3600 + 60
    peer.share.rename(peer.base / "away")
    peer("tick", "--as", "core", code=5)
    found = peer("status", "--as", "core", "--json").json
    assert found["last_tick_result"] == "failed"
    assert "drive mounted" in found["last_tick_fault"]
    assert found["last_tick_s"] < 60
    screen = peer("status", "--as", "core").stdout
    assert ": failed;" in screen
    assert "drive mounted" in screen


def test_a_tick_that_was_killed_is_not_taken_for_ended(peer: PeerCli) -> None:
    peer("tick", "--as", "core")
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    began = core.clock.wall_ms() + 1_000
    homes.set_value(core, "tick_began", began)
    core.home.close()
    found = peer("status", "--as", "core", "--json").json
    assert found["last_tick_result"] == "unfinished"
    assert "has not ended" in peer("status", "--as", "core").stdout


class TwoDaysAgo(SystemClock):
    """What this machine showed then."""

    def wall_ms(self) -> int:
        return super().wall_ms() - 2 * 86_400_000


def test_a_beat_that_nothing_ran_is_overdue(peer: PeerCli) -> None:
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None), clock=TwoDaysAgo())
    run_tick(core)
    core.home.close()
    screen = peer("status", "--as", "core").stdout
    assert "was due" in screen
    assert "not scheduled" in screen


def test_before_the_first_tick_a_status_says_what_to_do(peer: PeerCli) -> None:
    peer("join", str(peer.share), "--name", "newcomer")
    said = peer("status", "--as", "newcomer")
    assert "never" in said.stdout
    assert "`peer tick --as newcomer`" in said.stdout
    assert "never synced" in peer("heartbeat", "--as", "newcomer").stdout


# ------------------------------------------------------------------------------- heartbeat


def test_a_heartbeat_says_when_the_last_and_the_next_beat_are(peer: PeerCli) -> None:
    peer("tick", "--all")
    mine = peer("heartbeat", "--as", "core", "--json").json
    assert (mine["name"], mine["source"], mine["seq"], mine["lifecycle"]) == (
        "core",
        "home",
        3,
        "idle",
    )
    assert mine["last_tick_s"] < 60
    assert 0 < mine["next_tick_s"] <= 6 * 3600 + 60
    other = peer("heartbeat", "--as", "core", "librarian", "--json").json
    assert (other["source"], other["state"], other["fault"]) == ("share", "alive", None)
    assert {head["of"] for head in other["heads"]} >= {"soma/root/1", "soma/roster/1"}
    seen = peer("heartbeat", "--as", "librarian", "core", "--json").json
    assert abs(seen["next_tick_s"] - mine["next_tick_s"]) < 60, "what others go by is what I show"
    assert mine["next_tick_s"] > 6 * 3600 - 60
    text = peer("heartbeat", "--as", "core", "librarian").stdout
    assert "next tick" in text
    assert "root 1" in text
    peer("heartbeat", "--as", "core", "nobody", code=3)


def test_where_the_share_is_away_a_heartbeat_is_what_was_heard(peer: PeerCli) -> None:
    os.rename(peer.share, f"{peer.share}.away")
    said = peer("heartbeat", "--as", "core", "librarian", "--json")
    assert said.json["source"] == "remembered"
    assert said.json["seq"] == 1  # core ticked before librarian
    assert said.json["software"] is None
    assert said.stderr.startswith("peer: ")
    assert "as your last tick saw it" in peer("heartbeat", "--as", "core", "librarian").stdout
    assert peer("heartbeat", "--as", "core").stdout


def test_a_forged_heartbeat_is_not_believed(peer: PeerCli) -> None:
    scout = open_peer(*select_identity(str(peer.home), "peers", "scout", None))
    path = peer.share / "peers" / "librarian" / "heartbeat.json"
    beat = verify_heartbeat(path.read_bytes(), scout.identity.network, "librarian@lab")
    forged = replace(beat, key=scout.signer.key, seq=99, lifecycle="left")
    path.write_bytes(peer_documents.sign_peer_document(forged, scout.signer))
    scout.home.close()
    said = peer("heartbeat", "--as", "core", "librarian", "--json").json
    assert (said["source"], said["seq"]) == ("remembered", 1)
    assert "not librarian's" in said["fault"]


# ----------------------------------------------------------------------------------- trace


def whats(rows: list[dict[str, str]]) -> list[str]:
    return [row["what"] for row in rows]


def test_a_trace_has_both_sides_and_what_lies_on_the_share(peer: PeerCli) -> None:
    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    found = peer("trace", "--as", "core", item, "--json").json
    assert found["state"] == "delivered"
    assert found["other_sides"] == [{"peer": "librarian", "events": []}]
    assert whats(found["share"]["facts"]) == ["placed", "waits"]
    peer("tick", "--as", "librarian")
    found = peer("trace", "--as", "core", item, "--json").json
    assert whats(found["events"]) == ["queued", "delivered"]
    assert whats(found["other_sides"][0]["events"]) == ["received", "processed"]
    assert whats(found["share"]["facts"]) == ["processed"]
    text = peer("trace", "--as", "core", item).stdout
    assert "librarian says" in text
    assert "received and processed" in text
    peer("tick", "--as", "core")
    peer("read", "--as", "librarian", item)
    found = peer("trace", "--as", "core", item, "--json").json
    assert found["state"] == "processed"
    assert "read" not in whats(found["other_sides"][0]["events"])
    theirs = peer("trace", "--as", "librarian", item, "--json").json
    assert theirs["state"] == "read"
    assert theirs["other_sides"][0]["peer"] == "core"
    assert whats(theirs["other_sides"][0]["events"])[0] == "queued"
    assert whats(theirs["share"]["facts"]) == ["processed"]


def test_a_trace_sees_that_a_page_was_taken_away(peer: PeerCli) -> None:
    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    for page in (peer.share / "peers" / "librarian" / "inbox").glob("core.*"):
        page.unlink()
    facts = peer("trace", "--as", "core", item, "--json").json["share"]["facts"]
    assert whats(facts) == ["missing", "waits"]
    assert "puts it there again" in facts[0]["text"]


def test_a_trace_without_the_share_tells_what_the_home_knows(peer: PeerCli) -> None:
    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    assert peer("trace", "--as", "core", item, "--offline", "--json").json["share"] is None
    os.rename(peer.share, f"{peer.share}.away")
    found = peer("trace", "--as", "core", item, "--json").json
    assert whats(found["events"]) == ["queued", "delivered"]
    assert found["share"]["fault"]
    assert "cannot be looked at" in peer("trace", "--as", "core", item).stdout


def test_a_trace_of_an_expired_message_does_not_wait_for_anything(peer: PeerCli) -> None:
    item = peer("send", "--as", "core", "librarian", "hello", "--expires", "1m").stdout.strip()
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    homes.make_overdue(core, item)
    core.home.close()
    peer("tick", "--as", "core")
    found = peer("trace", "--as", "core", item, "--json").json
    assert found["state"] == "expired"
    assert whats(found["events"]) == ["queued", "expired"]
    assert whats(found["share"]["facts"]) == ["gone"]
    assert "next tick" not in peer("trace", "--as", "core", item).stdout
    told = "1 message to librarian expired before librarian had received it"
    assert told in peer("status", "--as", "core").stdout
    put_away = peer("outbox", "cancel", item, "--as", "core").stdout
    assert "expired" in put_away
    assert "removed" in put_away
    found = peer("trace", "--as", "core", item, "--json").json
    assert found["state"] == "cancelled"
    assert whats(found["events"]) == ["queued", "expired", "cancelled"]
    assert found["share"]["facts"] == []
    assert "expired before" not in peer("status", "--as", "core").stdout


def test_a_trace_tells_what_was_taken_back_from_what_never_was(peer: PeerCli) -> None:
    peer.share.rename(peer.base / "away")
    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    assert peer("outbox", "cancel", item, "--as", "core", "--json").json["id"] == item
    (peer.base / "away").rename(peer.share)
    found = peer("trace", "--as", "core", item, "--json").json
    assert (found["state"], whats(found["events"])) == ("cancelled", ["queued", "cancelled"])
    for words in (
        ["read", item],
        ["outbox", "cancel", item],
        ["send", "scout", "x", "--reply-to", item],
    ):
        assert "taken back" in peer(*words, "--as", "core", code=3).stderr
    assert "lists what there is" in peer("trace", "zzzzzz", "--as", "core", code=3).stderr
    peer("tick", "--as", "core")
    assert peer("outbox", "--as", "core", "--json").json == []
    assert "hello" not in peer("search", "hello", "--as", "core").stdout


def test_a_receipt_under_a_strange_key_is_not_believed(peer: PeerCli) -> None:
    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    peer("tick", "--as", "librarian")
    scout = open_peer(*select_identity(str(peer.home), "peers", "scout", None))
    path = peer.share / "peers" / "librarian" / "receipts" / "lab" / "core.json"
    true = verify_receipt(path.read_bytes(), scout.identity.network, "librarian@lab", "core@lab")
    path.write_bytes(
        peer_documents.sign_peer_document(replace(true, key=scout.signer.key), scout.signer)
    )
    scout.home.close()
    *_, fact = peer("trace", "--as", "core", item, "--json").json["share"]["facts"]
    assert fact["what"] == "refused"
    assert "not its reader's" in fact["text"]
    path.write_bytes(b"nonsense")
    *_, fact = peer("trace", "--as", "core", item, "--json").json["share"]["facts"]
    assert fact["what"] == "refused"


def test_a_trace_of_something_published_has_every_side(peer: PeerCli) -> None:
    item = peer("share", "--as", "core", "renames are slow", "--topic", "nfs", "--json").json[
        "ids"
    ][0]
    peer("tick", "--all")
    peer("tick", "--all")
    found = peer("trace", "--as", "core", item, "--json").json
    assert [side["peer"] for side in found["other_sides"]] == ["librarian", "scout"]
    assert all("received" in whats(side["events"]) for side in found["other_sides"])
    assert found["share"]["facts"] == []


# ---------------------------------------------------------------------------------- watching


def test_watching_draws_the_status_again_until_it_is_interrupted(peer: PeerCli) -> None:
    import pty

    os.rename(peer.share, f"{peer.share}.away")  # the home is all that it needs
    controller, terminal = pty.openpty()
    process = subprocess.Popen(
        peer.build_argv("status", "--watch", "--as", "core"),
        stdin=terminal,
        stdout=terminal,
        stderr=subprocess.PIPE,
        cwd=peer.base,
        env=peer.environment | {"TERM": "xterm", "LINES": "24"},
    )
    assert process.stderr is not None
    try:
        seen = _read_until(controller, b"core@lab", 2)  # it is drawn again
        assert seen.startswith(b"\x1b[?1049h"), "a screen of its own"
        process.send_signal(signal.SIGINT)
        _read_until(controller, b"\x1b[?1049l", 1)  # and what was there before is back
        assert process.wait(30) == 0
        with process.stderr as said:
            assert said.read() == b""
    finally:
        process.kill()
        process.wait()
        os.close(terminal)
        os.close(controller)


def test_only_a_terminal_can_be_watched(peer: PeerCli) -> None:
    assert "leave it out" in peer("status", "--watch", "--as", "core", code=2).stderr


def _read_until(descriptor: int, what: bytes, times: int) -> bytes:
    """What a terminal shows until it has shown something so often."""
    seen = b""
    while seen.count(what) < times:
        ready, _, _ = select.select([descriptor], [], [], 30)
        assert ready, f"nothing more after {seen!r}"
        seen += os.read(descriptor, 65536)
    return seen
