"""The sample's minimal peer, as a separate process on a network of real peers."""

from __future__ import annotations

import json
import subprocess
import sys
from base64 import urlsafe_b64encode
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from soma_protocol import canonical
from soma_protocol.signing import Signer
from tests.support.peer_cli import ROOT, PeerCli

pytestmark = [pytest.mark.integration, pytest.mark.posix]
TEXT = 'hé 😀 "quoted" \\ \u2028\x7f\n\tend'  # JSON encoders escape these differently.
# An import of a module that is None in `sys.modules` fails.
LAUNCHER = """
import runpy, sys
sys.modules.update(dict.fromkeys(["peer", "soma_protocol", "soma_registry", "tests"]))
runpy.run_path(sys.argv.pop(1), run_name="__main__")
"""


@dataclass
class Network:
    """A network with the real peer `kay`, and the script's home for the peer `tiny`."""

    peer: PeerCli

    def run(self, *args: str, code: int = 0) -> list[Any]:
        """Run the script, check its exit code, and return its lines of JSON."""
        script, home = ROOT / "sample_network" / "minimal_peer.py", self.peer.base / "tiny"
        command = [sys.executable, "-I", "-c", LAUNCHER, str(script), str(home), *args]
        process = subprocess.run(command, capture_output=True, text=True, timeout=60)
        assert "Traceback" not in process.stderr, process.stderr
        assert process.returncode == code, process.stderr
        return [json.loads(line) for line in process.stdout.splitlines()]

    def join(self, root: str | None = None, code: int = 0) -> list[Any]:
        root = root or self.peer("network", "show", "--json").json["root"]
        return self.run("join", str(self.peer.share), "tiny", root, code=code)

    def receive(self) -> list[str]:
        return [item["body"]["text"] for item in self.run("receive")]

    def tick(self) -> str:
        """Tick `kay`, check that it has no complaint, and return the state that it sees."""
        report = self.peer("tick", "--as", "kay", "--json").json
        assert (report["quarantined"], report["problems"]) == (0, [])
        return str({entry["name"]: entry["state"] for entry in report["peers"]}["tiny"])

    def list_pages(self, name: str) -> list[Path]:
        return sorted(self.peer.share.glob(f"peers/{name}/inbox/*"))


def create_network(base: Path, *options: str) -> Network:
    peer = PeerCli(base, {"PEER_NAME": "kay"})
    arguments = ("--cluster=lab", "--steward=kay", "--no-passphrase", *options)
    peer("network", "create", str(peer.share), *arguments)
    return Network(peer)


def sign_with_another_key(data: bytes) -> bytes:
    """Return a page with a valid signature by a key that the roster does not list."""
    signer, page = Signer(bytes(32)), json.loads(data)
    page["signed"]["key"] = signer.key
    body = canonical.encode(page["signed"])
    signed_bytes = b"DSSEv1 11 soma/page/1 %d %b" % (len(body), body)
    signature = urlsafe_b64encode(signer.sign(signed_bytes)).decode().rstrip("=")
    return canonical.encode(page | {"signatures": [{"key": signer.key, "sig": signature}]})


@pytest.fixture
def network(tmp_path: Path) -> Network:
    network = create_network(tmp_path, "--no-encryption")
    [card] = network.join()
    network.run("heartbeat", code=1)
    network.peer("member", "admit", "tiny", "--fingerprint", card["fingerprint"])
    return network


def test_messages_and_replies_cross_in_both_directions_and_are_acknowledged(
    network: Network,
) -> None:
    peer = network.peer
    network.run("heartbeat")
    assert network.tick() == "alive"
    (peer.base / "prices.txt").write_text("12")
    (first_id,) = peer("send", "tiny", TEXT, "--attach", "prices.txt", "--json").json["ids"]
    [item] = network.run("receive")
    assert (item["id"], item["body"]["text"]) == (first_id, TEXT)
    assert (peer.base / "tiny" / "messages" / item["attachments"][0]["sha256"]).exists()

    [answer] = network.run("send", "kay", "answer", TEXT, first_id)
    network.list_pages("kay")[0].unlink()  # The script has to write this page again.
    [question] = network.run("send", "kay", "question", "why?")
    assert network.tick() == "alive"
    inbox = {entry["id"]: entry for entry in peer("inbox", "--json").json}
    assert [entry["text"] for entry in inbox.values()] == [TEXT, "why?"]
    assert inbox[answer["id"]]["thread"] == first_id
    peer("message", "reply", question["id"], "because")
    assert [item["re"] for item in network.run("receive")] == [question["id"]]
    network.run("send", "kay", "note", "thanks")

    assert network.tick() == "alive"
    network.run("heartbeat")
    assert network.list_pages("kay") == network.list_pages("tiny") == []
    assert len(peer("inbox", "--all", "--json").json) == 3
    events = peer("message", "trace", first_id, "--json").json["events"]
    assert {"acknowledged", "processed"} <= {event["what"] for event in events}


def test_repeated_and_reordered_pages_are_processed_once_and_in_order(network: Network) -> None:
    for text in ("first", "second"):
        network.peer("send", "tiny", text)
    pages = {path: path.read_bytes() for path in network.list_pages("tiny")}
    min(pages).unlink()
    assert network.receive() == []
    network.tick()
    assert network.receive() == ["first", "second"]

    for path, data in pages.items():
        path.write_bytes(data)
    assert network.receive() == []
    network.tick()
    assert network.list_pages("tiny") == []


def test_altered_and_forged_files_have_no_effect_and_the_genuine_page_arrives(
    network: Network,
) -> None:
    peer = network.peer
    peer("send", "tiny", "true")
    [path] = network.list_pages("tiny")
    genuine = path.read_bytes()
    # The stranger's own network admits the name kay, with another key.
    (peer.base / "other").mkdir()
    stranger = create_network(peer.base / "other", "--no-encryption").peer
    [roster] = stranger.share.glob("charter/*.roster.*")
    forged = json.loads(roster.read_bytes())
    forged["signed"] |= {"network": json.loads(genuine)["signed"]["network"], "version": 9}
    (peer.share / "charter" / "9.roster.00000000.json").write_text(json.dumps(forged))
    for data in (
        sign_with_another_key(genuine),
        genuine.replace(b'"true"', b'"lies"'),
        genuine.replace(b'"signed":{', b'"signed":{"a":1,'),
        b"[" * 100_000,
    ):
        path.write_bytes(data)
        assert network.receive() == []
    (peer.share / "charter" / "9.roster.00000000.json").unlink()
    network.tick()
    assert network.receive() == ["true"]


def test_altered_receipt_does_not_end_the_resending(network: Network) -> None:
    network.run("send", "kay", "note", "hello")
    network.tick()
    receipt = network.peer.share / "peers/kay/receipts/lab/tiny.json"
    receipt.write_bytes(receipt.read_bytes().replace(b'"signed":{', b'"signed":{"a":1,'))
    network.run("heartbeat")
    assert len(network.list_pages("kay")) == 1


def test_revoked_sender_stays_untrusted_after_the_stewards_files_are_deleted(
    network: Network,
) -> None:
    peer = network.peer
    peer("join", str(peer.share), "--name", "scout")
    peer("member", "admit", "scout")
    peer("send", "tiny", "trust me", "--as", "scout")
    earlier = set(peer.share.glob("charter/*"))
    peer("member", "revoke", "scout")
    for roster in set(peer.share.glob("charter/*.roster.*")) - earlier:
        roster.unlink()
    network.run("heartbeat")
    for revocation in set(peer.share.glob("charter/*")) - earlier:
        revocation.unlink()
    assert network.receive() == []


def test_halt_is_obeyed_and_confirmed_until_it_is_lifted(network: Network) -> None:
    network.peer("send", "tiny", "later")
    network.peer("halt", "tiny")
    assert network.receive() == []
    network.run("send", "kay", "note", "hello", code=1)
    assert network.tick() == "halted"
    [halt] = network.peer("network", "show", "--json").json["halts"]
    assert halt["confirmed"] == ["tiny"]
    network.peer("resume", "tiny")
    assert network.receive() == ["later"]


def test_script_stops_once_the_root_has_changed(network: Network) -> None:
    network.peer("send", "tiny", "hello")
    network.peer("steward", "rotate", "--until", "365d")
    assert network.run("receive", code=1) == []


def test_script_stops_under_a_charter_with_rules(network: Network) -> None:
    rule = '[[policy]]\neffect = "send"\nkind = "*"\nverdict = "forbidden"\n'
    (network.peer.base / "charter.toml").write_text(rule)
    network.peer("charter", "sign", "charter.toml")
    network.run("send", "kay", "note", "hello", code=1)
    assert network.list_pages("kay") == []


@pytest.mark.parametrize(("options", "root"), [((), None), (("--no-encryption",), "a" * 26)])
def test_joining_an_encrypted_network_or_another_root_is_refused(
    tmp_path: Path, options: tuple[str, ...], root: str | None
) -> None:
    create_network(tmp_path, *options).join(root, code=1)
    assert not list(tmp_path.rglob("tiny"))
