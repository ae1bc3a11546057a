"""Tests for moving a peer to another machine with `peer member export` and `peer member import`."""

from __future__ import annotations

import errno
import os
import stat
import zipfile
from pathlib import Path

import pytest

from peer.core.local_peer import LocalPeer
from peer.delivery import key_state
from peer.membership.export import import_peer
from peer.storage import state_keys
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError
from tests.support import homes
from tests.support.network import Killed, make_insight
from tests.support.network import make_network as make_memory_network
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def list_inbox(peer: PeerCli, *options: str) -> list[str]:
    """Return the sorted texts in a peer's inbox."""
    return sorted(message["text"] for message in peer("inbox", "--json", *options).json)


@pytest.mark.integration
def test_messages_in_flight_arrive_once_after_export_and_import(
    peer: PeerCli, tmp_path: Path
) -> None:
    """MOVE-1."""
    file = str(tmp_path / "core.peer")
    new_home = str(tmp_path / "there")
    peer("send", "--as", "librarian", "core", "read before")
    peer("tick", "--as", "core")
    peer("send", "--as", "librarian", "core", "under way")
    peer("send", "--as", "core", "librarian", "sent before")
    result = peer("member", "export", file, "--as", "core")
    assert "peer member import " in result.stdout
    assert stat.S_IMODE(Path(file).stat().st_mode) == 0o600
    new_home_args = ["--home", new_home, "--as", "core"]
    peer("member", "import", file, "--home", new_home)
    peer("tick", *new_home_args)
    peer("send", "librarian", "sent after", *new_home_args)
    for _ in range(2):
        peer("tick", "--as", "librarian")
        peer("tick", *new_home_args)
    assert list_inbox(peer, *new_home_args) == ["read before", "under way"]
    assert list_inbox(peer, "--as", "librarian") == ["sent after", "sent before"]
    assert peer("message", "outbox", "--json", *new_home_args).json == []
    assert peer("status", "attention", "--json", *new_home_args).json == []
    assert peer("status", "attention", "--json", "--as", "librarian").json == []


@pytest.mark.integration
def test_exported_home_refuses_writes_but_stays_readable(peer: PeerCli, tmp_path: Path) -> None:
    """MOVE-2."""
    peer("send", "--as", "librarian", "core", "hello")
    peer("tick", "--as", "core")
    before = {path: path.read_bytes() for path in peer.share.rglob("*") if path.is_file()}
    peer("member", "export", str(tmp_path / "core.peer"), "--as", "core")
    for args in (
        ["tick"],
        ["send", "librarian", "no"],
        ["knowledge", "add", "no"],
        ["member", "leave"],
    ):
        result = peer(*args, "--as", "core", code=6)
        assert "`peer member export --as core`" in result.stderr
    assert list_inbox(peer, "--as", "core") == ["hello"]
    assert "moved" in peer("status", "--as", "core").stdout
    assert "exported" in peer("doctor", "--as", "core").stdout
    after = {path: path.read_bytes() for path in peer.share.rglob("*") if path.is_file()}
    assert after == before


@pytest.mark.integration
def test_export_can_be_repeated_or_undone_by_repair(peer: PeerCli, tmp_path: Path) -> None:
    """MOVE-3."""
    file = tmp_path / "core.peer"
    peer("member", "export", str(file), "--as", "core")
    exported = file.read_bytes()
    assert str(file) in peer("member", "export", str(file), "--as", "core", code=2).stderr
    assert file.read_bytes() == exported
    file.unlink()
    peer("member", "export", str(file), "--as", "core")
    peer("member", "repair", "--as", "core")
    peer("tick", "--as", "core")
    peer("send", "--as", "core", "librarian", "I stayed")
    new_home = str(tmp_path / "there")
    peer("member", "import", str(file), "--home", new_home)
    result = peer("tick", "--home", new_home, "--as", "core", code=6)
    # The copy is now a clone and detects that before it signs anything.
    assert "repair" in result.stderr
    peer("tick", "--as", "librarian")
    assert list_inbox(peer, "--as", "librarian") == ["I stayed"]


@pytest.mark.integration
def test_peer_can_be_imported_back_into_its_original_home(peer: PeerCli, tmp_path: Path) -> None:
    """MOVE-1."""
    out, back, new_home = (str(tmp_path / name) for name in ("out", "back", "there"))
    peer("member", "export", out, "--as", "core")
    peer("member", "import", out, "--home", new_home)
    peer("send", "librarian", "from there", "--home", new_home, "--as", "core")
    peer("member", "export", back, "--home", new_home, "--as", "core")
    peer("member", "import", back)
    peer("tick", "--as", "core")
    peer("tick", "--as", "librarian")
    assert list_inbox(peer, "--as", "librarian") == ["from there"]
    assert (peer.get_peer_dir("core") / "home.db.moved-1").exists()


@pytest.mark.integration
def test_import_can_be_retried_after_crash(
    peer: PeerCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """MOVE-1."""
    file, new_home, back = (str(tmp_path / name) for name in ("file", "there", "back"))
    peer("member", "export", file, "--as", "core")
    peer("member", "import", file, "--home", new_home)
    peer("send", "librarian", "from there", "--home", new_home, "--as", "core")
    peer("member", "export", back, "--home", new_home, "--as", "core")

    def crash(*arguments: object) -> None:
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr("peer.membership.export.write_private", crash)
        with pytest.raises(Killed):
            import_peer(str(peer.home), back, None)
    peer("member", "import", back)
    assert peer("tick", "--as", "core", "--json").json["state"] == "idle"
    peer("tick", "--as", "librarian")
    assert list_inbox(peer, "--as", "librarian") == ["from there"]


@pytest.mark.integration
def test_import_accepts_different_shared_folder_path(peer: PeerCli, tmp_path: Path) -> None:
    file, new_home, mount = (str(tmp_path / name) for name in ("file", "there", "mount"))
    peer("member", "export", file, "--as", "core")
    peer.share.rename(mount)
    peer("member", "import", file, "--home", new_home, "--network", mount)
    assert peer("tick", "--home", new_home, "--as", "core", "--json").json["state"] == "idle"


@pytest.mark.integration
def test_import_refuses_to_overwrite_active_peer(peer: PeerCli, tmp_path: Path) -> None:
    file = str(tmp_path / "core.peer")
    new_home = str(tmp_path / "there")
    peer("member", "export", file, "--as", "core")
    peer("member", "import", file, "--home", new_home)
    result = peer("member", "import", file, "--home", new_home, code=2)
    assert "`--home DIR`" in result.stderr
    peer("tick", "--home", new_home, "--as", "core")


def test_import_rejects_malformed_or_malicious_archive(peer: PeerCli, tmp_path: Path) -> None:
    new_home = str(tmp_path / "there")
    file = tmp_path / "file"
    assert (
        os.strerror(errno.ENOENT)
        in peer("member", "import", str(file), "--home", new_home, code=2).stderr
    )
    file.write_bytes(b"nonsense")
    assert (
        "peer member export"
        in peer("member", "import", str(file), "--home", new_home, code=2).stderr
    )
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("../../etc/passwd", b"x")
    assert (
        "peer member export"
        in peer("member", "import", str(file), "--home", new_home, code=2).stderr
    )
    with zipfile.ZipFile(file, "w") as archive:
        for name in ("identity.json", "key", "home.db"):
            archive.writestr(name, b"{}")
    assert (
        "peer member export"
        in peer("member", "import", str(file), "--home", new_home, code=2).stderr
    )
    for name, network in (("../../escaped", "ab" * 32), ("core", "../" * 20)):
        identity = {"name": name, "cluster": "lab", "network": network, "share": "/", "key": "x"}
        with zipfile.ZipFile(file, "w") as archive:
            archive.writestr("identity.json", canonical.encode({"format": 1, "identity": identity}))
            archive.writestr("key", b"{}")
            archive.writestr("home.db", b"")
        assert (
            "peer member export"
            in peer("member", "import", str(file), "--home", new_home, code=2).stderr
        )
    peer("status", "--home", new_home, code=3)
    assert not (tmp_path / "there").exists()


def test_send_racing_with_peer_export_is_refused_and_writes_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """MOVE-1."""
    network = make_memory_network()
    real_check = key_state.require_not_paused

    def check_then_move(peer: LocalPeer) -> None:
        real_check(peer)
        homes.set_value(peer, state_keys.EXPORTED_AT, 1)

    monkeypatch.setattr(key_state, "require_not_paused", check_then_move)
    files = network.list_files()
    for audience in ("scout", "all"):
        homes.set_value(network.peers["core"], state_keys.EXPORTED_AT, None)
        with pytest.raises(HumanNeededError, match=r"`peer member export\b"):
            network.send("core", audience, make_insight("no"))
    assert network.list_files() == files
    assert network.count_queued_items("core", "scout") == 0
