"""A peer in another language, which knows nothing but SPEC.md, lives beside ours."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.support.peer_cli import PeerCli, make_network

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("node"), reason="needs Node")]
TEXT = 'hé 😀 "quoted" \\ \u2028\n\tend'  # what writers of JSON spell in several ways


def node(peer: PeerCli, *words: str) -> Any:
    program = Path(__file__).with_name("peer.mjs")
    done = subprocess.run(["node", program, peer.base / "node", *words], capture_output=True)
    assert done.stdout, done.stderr.decode()
    return json.loads(done.stdout)


def texts(said: Any) -> list[str]:
    return sorted(item["body"]["text"] for item in said["items"])


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    """Our network, with `node` admitted."""
    peer = make_network(tmp_path)
    root = peer("network", "show", "--json").json["root"]
    card = node(peer, "join", str(peer.share), "node", root)
    assert node(peer, "tick") == {"error": "TICK-7"}
    peer("admit", "node", "--fingerprint", card["fingerprint"])
    return peer


def test_each_reads_and_receipts_what_the_other_writes(peer: PeerCli) -> None:
    (asked,) = peer("send", "node", TEXT, "--as", "core", "--json").json["ids"]
    peer("share", "ours, for all", "--as", "core")
    assert texts(node(peer, "tick")) == [TEXT, "ours, for all"]
    sent = [node(peer, "send", "core", TEXT, asked), node(peer, "send", "core", "second")]
    next(peer.share.glob("peers/core/inbox/node.*.1.page")).unlink()  # it is put back
    sent.append(node(peer, "send", "all", "theirs, for all"))
    assert sent[-1]["unreceipted"] == 2

    tick = peer("tick", "--as", "core", "--json").json
    assert (tick["quarantined"], tick["problems"]) == (0, [])
    assert {one["name"]: one["state"] for one in tick["peers"]}["node"] == "alive"
    inbox = {one["id"]: one for one in peer("inbox", "--as", "core", "--json").json}
    assert [inbox[one["id"]]["text"] for one in sent] == [TEXT, "second", "theirs, for all"]
    assert inbox[sent[0]["id"]]["thread"] == asked
    events = peer("trace", asked, "--as", "core", "--json").json["events"]
    assert {"acknowledged", "processed"} <= {event["what"] for event in events}
    said = node(peer, "tick")
    assert (said["unreceipted"], said["refused"]) == (0, {})
    assert "core@lab" in said["heard"]


def test_it_refuses_forgeries_and_keys_that_count_no_more(peer: PeerCli) -> None:
    for name in ("core", "librarian", "scout"):
        peer("send", "node", "true", "--as", name)
    item, header, _ = sorted(peer.share.glob("peers/node/inbox/*.page"))
    item.write_bytes(item.read_bytes().replace(b'"true"', b'"lies"'))
    header.write_bytes(header.read_bytes().replace(b'"signed":{', b'"signed":{"a":1,'))
    peer("revoke", "scout")
    said = node(peer, "tick")
    assert said["items"] == []
    assert sorted(said["refused"].values()) == ["ENV-8", "HB-4", "PAGE-12", "PAGE-8"]


def test_it_obeys_a_halt(peer: PeerCli) -> None:
    peer("send", "node", "later", "--as", "core")
    peer("halt", "node")
    assert texts(node(peer, "tick")) == []
    others = peer("tick", "--as", "core", "--json").json["peers"]
    assert {one["name"]: one["state"] for one in others}["node"] == "halted"
    peer("resume", "node")
    assert texts(node(peer, "tick")) == ["later"]
