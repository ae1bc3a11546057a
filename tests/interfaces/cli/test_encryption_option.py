"""The choice of encryption when a network is created (CRYPT-1)."""

from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("command", ["init --every never --as", "network create --steward"])
@pytest.mark.parametrize("encrypted", [True, False])
def test_new_network_is_encrypted_unless_disabled(
    tmp_path: Path, command: str, encrypted: bool
) -> None:
    peer = PeerCli(tmp_path)
    options = [] if encrypted else ["--no-encryption"]
    peer(*command.split(), "kay", str(peer.share), "--cluster", "lab", "--no-passphrase", *options)
    assert peer("network", "show", "--json").json["encrypted"] == encrypted
    peer("send", "all", "planted text")
    (page,) = peer.share.rglob("*.page")
    assert (b"planted text" in page.read_bytes()) != encrypted
