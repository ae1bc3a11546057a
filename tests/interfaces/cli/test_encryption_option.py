"""The choice of encryption when a network is created (CRYPT-1)."""

from pathlib import Path

import pytest

from peer.service.installation.network import NetworkChoice, disable_encryption, enter_network
from soma_protocol.errors import UsageError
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


def test_setup_can_be_repeated_without_encryption(tmp_path: Path) -> None:
    home, share = str(tmp_path / "home"), str(tmp_path / "share")
    enter_network(home, disable_encryption(home, NetworkChoice("create", share, "kay")), None)
    assert not disable_encryption(home, NetworkChoice("keep", share, "kay")).encrypted


def test_setup_cannot_disable_the_encryption_of_an_existing_network(tmp_path: Path) -> None:
    home, share = str(tmp_path / "home"), str(tmp_path / "share")
    enter_network(home, NetworkChoice("create", share, "kay"), None)
    with pytest.raises(UsageError):
        disable_encryption(home, NetworkChoice("keep", share, "kay"))
