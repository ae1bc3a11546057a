"""`peer network inspect` prints the files that a member may read, and no others."""

from __future__ import annotations

from base64 import b64decode
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.costly
def test_only_author_and_recipient_can_inspect_a_message_and_its_attachment(peer: PeerCli) -> None:
    file = peer.base / "plan.txt"
    file.write_bytes(b"the plan")
    peer("send", "scout", "see this", "--attach", str(file), "--as", "core")
    [page] = map(str, peer.share.glob("peers/scout/inbox/*.page"))
    [blob] = map(str, peer.share.glob("peers/core/blobs/*"))
    for name in ("core", "scout"):
        assert (
            peer("network", "inspect", page, "--as", name).json["items"][0]["body"]["text"]
            == "see this"
        )
    for path in (page, blob):
        assert peer("network", "inspect", path, "--as", "librarian", code=1).stdout == ""
    peer("tick", "--as", "scout")
    assert peer("network", "inspect", blob, "--as", "scout").stdout == "the plan"
    assert (
        b64decode(peer("network", "inspect", blob, "--as", "core", "--json").json["base64"])
        == b"the plan"
    )
    Path(blob).write_bytes(b"damaged")
    assert peer("network", "inspect", blob, "--as", "scout", code=1).stdout == ""


@pytest.mark.costly
def test_inspect_decrypts_the_fields_of_heartbeats_and_charters(peer: PeerCli) -> None:
    peer("charter", "goal", "add", "grow", "Grow.")
    [charter] = peer.share.glob("charter/2.charter.*")
    decrypted = peer("network", "inspect", str(charter), "--as", "core").json["decrypted"]
    assert decrypted["goals"][0]["text"] == "Grow."
    peer("charter", "goal", "retire", "grow", "--reason", "It would start a turn.")
    agent = ("research", str(peer.base / "research"), "--role", "Reads", "--run", "true")
    peer("agent", "add", *agent, "--yes", "--as", "scout")
    peer("tick", "--all")
    heartbeat = peer("network", "inspect", "peers/research/heartbeat.json", "--as", "core").json
    assert heartbeat["decrypted"]["agent"]["role"] == "Reads"


@pytest.mark.parametrize(
    ("path", "code"),
    [("../home", 2), ("/etc/passwd", 2), ("..", 2), ("peers/core/none", 3)],
)
def test_inspect_refuses_a_path_that_is_not_a_shared_file(
    peer: PeerCli, path: str, code: int
) -> None:
    peer("network", "inspect", path, "--as", "core", code=code)


def test_agent_cannot_inspect_files(peer: PeerCli) -> None:
    peer("network", "inspect", "NETWORK.json", "--as", "core", env={"PEER_AGENT": "1"}, code=6)


def test_inspect_lists_directories(peer: PeerCli) -> None:
    for path in ([], ["."], [str(peer.share)]):
        listed = peer("network", "inspect", *path, "--as", "core", "--json").json
        assert {"NETWORK.json", "peers/"} <= set(listed)
    assert "peers/core/" in peer("network", "inspect", "peers/", "--as", "core").stdout.splitlines()
