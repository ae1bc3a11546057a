"""Interoperability with a JavaScript peer that was written from SPEC.md alone."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.support.peer_cli import PeerCli, make_network

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not shutil.which("node"), reason="needs Node"),
]
TEXT = 'hé 😀 "quoted" \\ \u2028\n\tend'  # JSON encoders escape these differently.


def run_node(peer: PeerCli, *args: str) -> Any:
    program = Path(__file__).with_name("peer.mjs")
    process = subprocess.run(["node", program, peer.base / "node", *args], capture_output=True)
    assert process.stdout, process.stderr.decode()
    return json.loads(process.stdout)


def get_texts(result: Any) -> list[str]:
    return sorted(item["body"]["text"] for item in result["items"])


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    """Create a network and admit the JavaScript peer as `node`."""
    peer = make_network(tmp_path)
    root = peer("network", "show", "--json").json["root"]
    card = run_node(peer, "join", str(peer.share), "node", root)
    assert run_node(peer, "tick") == {"error": "TICK-7"}
    peer("member", "admit", "node", "--fingerprint", card["fingerprint"])
    return peer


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
    item, header, _ = sorted(peer.share.glob("peers/node/inbox/*.page"))
    item.write_bytes(item.read_bytes().replace(b'"true"', b'"lies"'))
    header.write_bytes(header.read_bytes().replace(b'"signed":{', b'"signed":{"a":1,'))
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
