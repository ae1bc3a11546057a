"""Interoperability with a JavaScript peer that shares no code with this implementation."""

from __future__ import annotations

import subprocess
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from peer.trust.governance.ticket_codes import parse_code
from tests.interop.node import NODE_MARKS, make_node_network, run_node
from tests.support.network import open_folder_peer
from tests.support.peer_cli import PeerCli

pytestmark = NODE_MARKS
TEXT = 'hé 😀 "quoted" \\ \u2028\n\tend'  # JSON encoders escape these differently.


def get_texts(result: Any) -> list[str]:
    return sorted(item["body"]["text"] for item in result["items"])


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_node_network(tmp_path)


def test_python_and_nodejs_peers_exchange_and_acknowledge_messages_in_both_directions(
    peer: PeerCli,
) -> None:
    (question_id,) = peer("send", "node", TEXT, "--as", "core", "--json").json["ids"]
    peer("knowledge", "add", "ours, for all", "--as", "core")
    assert get_texts(run_node(peer, "tick")) == [TEXT, "ours, for all"]
    sent = [
        run_node(peer, "send", "core", TEXT, question_id),
        run_node(peer, "send", "core", "second"),
    ]
    # The sender must restore this page.
    next(peer.share.glob("peers/core/inbox/node.*.1.page")).unlink()
    sent.append(run_node(peer, "send", "all", "theirs, for all"))
    assert sent[-1]["unreceipted"] == 2

    tick = peer("tick", "--as", "core", "--json").json
    assert (tick["quarantined"], tick["problems"]) == (0, [])
    assert {entry["name"]: entry["state"] for entry in tick["peers"]}["node"] == "alive"
    inbox = {entry["id"]: entry for entry in peer("inbox", "--as", "core", "--json").json}
    assert [inbox[entry["id"]]["text"] for entry in sent] == [TEXT, "second", "theirs, for all"]
    assert inbox[sent[0]["id"]]["thread"] == question_id
    events = peer("message", "trace", question_id, "--as", "core", "--json").json["events"]
    assert {"acknowledged", "processed"} <= {event["what"] for event in events}
    result = run_node(peer, "tick")
    assert (result["unreceipted"], result["refused"]) == (0, {})
    assert "core@lab" in result["heard"]


def test_nodejs_peer_rejects_forged_pages_and_revoked_keys(peer: PeerCli) -> None:
    for name in ("core", "librarian", "scout"):
        peer("send", "node", "true", "--as", name)
    for name, old, new in (
        ("core", b'"true"', b'"lies"'),
        ("librarian", b'"signed":{', b'"signed":{"a":1,'),
    ):
        [file] = peer.share.glob(f"peers/node/inbox/{name}.*.page")
        path = file.relative_to(peer.share).as_posix()
        author = open_folder_peer(peer.base, name)
        with closing(author.home):
            author.share.write(path, author.share.read(path, 10_000).replace(old, new))
    peer("member", "revoke", "scout")
    result = run_node(peer, "tick")
    assert result["items"] == []
    assert sorted(result["refused"].values()) == ["ENV-8", "HB-4", "PAGE-12", "PAGE-8"]


def test_nodejs_peer_obeys_halt_and_resume(peer: PeerCli) -> None:
    peer("send", "node", "later", "--as", "core")
    peer("halt", "node")
    assert get_texts(run_node(peer, "tick")) == []
    others = peer("tick", "--as", "core", "--json").json["peers"]
    assert {entry["name"]: entry["state"] for entry in others}["node"] == "halted"
    peer("resume", "node")
    assert get_texts(run_node(peer, "tick")) == ["later"]


def test_nodejs_reproduces_the_encryption_vectors() -> None:
    subprocess.run(["node", Path(__file__).with_name("check_vectors.mjs")], check=True)


def test_nodejs_peer_rejects_plain_and_damaged_files(peer: PeerCli) -> None:
    for name in ("core", "scout"):
        peer("send", "node", "true", "--as", name)
    plain, damaged = sorted(peer.share.glob("peers/node/inbox/*.page"))
    plain.write_text(
        peer("network", "inspect", str(plain), "--as", "core", "--json").stdout.strip()
    )
    damaged.write_bytes(damaged.read_bytes()[:-8] + bytes(8))
    result = run_node(peer, "tick")
    assert (result["items"], list(result["refused"].values())) == ([], ["CRYPT-5", "CRYPT-5"])


def test_nodejs_peer_holds_its_feed_during_a_rotation_and_then_reads_the_history(
    peer: PeerCli,
) -> None:
    peer("knowledge", "add", "before the rotation", "--as", "core")
    peer("charter", "goal", "add", "grow", "Grow.")
    rosters = set(peer.share.glob("charter/*.roster.*"))
    peer("member", "revoke", "scout")
    for roster in set(peer.share.glob("charter/*.roster.*")) - rosters:
        roster.unlink()
    run_node(peer, "send", "all", "after the rotation")
    assert not list(peer.share.glob("peers/node/outbox/feed/*"))
    peer("tick", "--as", "core")  # This restores the roster.
    result = run_node(peer, "tick")
    assert (result["goals"][0]["text"], set(result["refused"].values())) == ("Grow.", {"HB-4"})
    assert get_texts(result) == ["before the rotation"]
    [page] = map(str, peer.share.glob("peers/node/outbox/feed/*"))
    peer("network", "inspect", page, "--as", "core")
    peer("network", "inspect", page, "--as", "scout", code=1)


@pytest.mark.parametrize("options", [(), ("--no-encryption",)])
def test_nodejs_peer_joins_with_a_ticket(tmp_path: Path, options: tuple[str, ...]) -> None:
    peer = PeerCli(tmp_path)
    peer(
        "network",
        "create",
        str(peer.share),
        "--cluster=lab",
        "--steward=kay",
        "--no-passphrase",
        *options,
    )
    peer("send", "all", "history", "--as", "kay")
    code = parse_code(peer("member", "invite", "node", "--json").json["code"])
    expiry = (code.expires_ms // 60_000).to_bytes(4, "big")
    seed = sha256(b"soma/invitation/1" + code.secret + expiry).hexdigest()
    run_node(
        peer, "join", str(peer.share), "node", peer("network", "show", "--json").json["root"], seed
    )
    assert run_node(peer, "tick") == {"error": "TICK-7"}
    peer("tick", "--as", "kay")
    result = run_node(peer, "send", "kay", "joined")
    assert (get_texts(result), result["refused"]) == (["history"], {})
    assert "joined" in [entry["text"] for entry in peer("inbox", "--as", "kay", "--json").json]
