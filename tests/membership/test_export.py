"""A peer moves to another machine: no message is lost or doubled, and the old home knows it."""

from __future__ import annotations

import stat
import zipfile
from pathlib import Path

import pytest

from peer.core.context import Context
from peer.delivery import key_state
from peer.membership.export import import_peer
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError
from tests.support import homes
from tests.support.network import Killed, make_insight
from tests.support.network import make_network as in_memory
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def inbox(peer: PeerCli, *where: str) -> list[str]:
    return sorted(message["text"] for message in peer("inbox", "--json", *where).json)


def test_a_peer_moves_with_its_messages(peer: PeerCli, tmp_path: Path) -> None:
    """MOVE-1: what was under way in either direction arrives once."""
    file = str(tmp_path / "core.peer")
    there = str(tmp_path / "there")
    peer("send", "--as", "librarian", "core", "read before")
    peer("tick", "--as", "core")
    peer("send", "--as", "librarian", "core", "under way")
    peer("send", "--as", "core", "librarian", "sent before")
    said = peer("export", file, "--as", "core")
    assert "stopped here" in said.stdout
    assert stat.S_IMODE(Path(file).stat().st_mode) == 0o600
    here = ["--home", there, "--as", "core"]
    peer("import", file, "--home", there)
    peer("tick", *here)
    peer("send", "librarian", "sent after", *here)
    for _ in range(2):
        peer("tick", "--as", "librarian")
        peer("tick", *here)
    assert inbox(peer, *here) == ["read before", "under way"]
    assert inbox(peer, "--as", "librarian") == ["sent after", "sent before"]
    assert peer("outbox", "--json", *here).json == []
    assert peer("attention", "--json", *here).json == []
    assert peer("attention", "--json", "--as", "librarian").json == []


def test_the_old_home_knows_that_it_has_moved(peer: PeerCli, tmp_path: Path) -> None:
    """MOVE-2: it numbers nothing any more; what it holds can still be read."""
    peer("send", "--as", "librarian", "core", "hello")
    peer("tick", "--as", "core")
    before = {path: path.read_bytes() for path in peer.share.rglob("*") if path.is_file()}
    peer("export", str(tmp_path / "core.peer"), "--as", "core")
    for words in (["tick"], ["send", "librarian", "no"], ["share", "no"], ["leave"]):
        said = peer(*words, "--as", "core", code=6)
        assert "has moved" in said.stderr
    assert inbox(peer, "--as", "core") == ["hello"]
    assert "moved" in peer("status", "--as", "core").stdout
    assert "exported" in peer("doctor", "--as", "core").stdout
    after = {path: path.read_bytes() for path in peer.share.rglob("*") if path.is_file()}
    assert after == before


def test_a_lost_file_is_exported_again_and_a_change_of_mind_is_a_repair(
    peer: PeerCli, tmp_path: Path
) -> None:
    """MOVE-3."""
    file = tmp_path / "core.peer"
    peer("export", str(file), "--as", "core")
    assert "exists already" in peer("export", str(file), "--as", "core", code=2).stderr
    file.unlink()
    peer("export", str(file), "--as", "core")
    peer("repair", "--as", "core")
    peer("tick", "--as", "core")
    peer("send", "--as", "core", "librarian", "I stayed")
    there = str(tmp_path / "there")
    peer("import", str(file), "--home", there)
    said = peer("tick", "--home", there, "--as", "core", code=6)
    assert "repair" in said.stderr  # the copy is a twin now, and learns it before it signs anything
    peer("tick", "--as", "librarian")
    assert inbox(peer, "--as", "librarian") == ["I stayed"]


def test_a_peer_moves_back(peer: PeerCli, tmp_path: Path) -> None:
    """MOVE-1: into the home that it had left; what stood there is set aside."""
    out, back, there = (str(tmp_path / name) for name in ("out", "back", "there"))
    peer("export", out, "--as", "core")
    peer("import", out, "--home", there)
    peer("send", "librarian", "from there", "--home", there, "--as", "core")
    peer("export", back, "--home", there, "--as", "core")
    peer("import", back)
    peer("tick", "--as", "core")
    peer("tick", "--as", "librarian")
    assert inbox(peer, "--as", "librarian") == ["from there"]
    assert (peer.get_peer_dir("core") / "home.db.moved-1").exists()


def test_an_import_that_dies_can_be_done_again(
    peer: PeerCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """MOVE-1: back to where it moved from, with what it learned meanwhile."""
    file, there, back = (str(tmp_path / name) for name in ("file", "there", "back"))
    peer("export", file, "--as", "core")
    peer("import", file, "--home", there)
    peer("send", "librarian", "from there", "--home", there, "--as", "core")
    peer("export", back, "--home", there, "--as", "core")

    def die(*arguments: object) -> None:
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr("peer.membership.export.write_private", die)
        with pytest.raises(Killed):
            import_peer(str(peer.home), back, None)
    peer("import", back)
    assert peer("tick", "--as", "core", "--json").json["state"] == "idle"
    peer("tick", "--as", "librarian")
    assert inbox(peer, "--as", "librarian") == ["from there"]


def test_the_share_may_be_elsewhere(peer: PeerCli, tmp_path: Path) -> None:
    file, there, mount = (str(tmp_path / name) for name in ("file", "there", "mount"))
    peer("export", file, "--as", "core")
    peer.share.rename(mount)
    peer("import", file, "--home", there, "--network", mount)
    assert peer("tick", "--home", there, "--as", "core", "--json").json["state"] == "idle"


def test_nobody_is_overwritten(peer: PeerCli, tmp_path: Path) -> None:
    file = str(tmp_path / "core.peer")
    there = str(tmp_path / "there")
    peer("export", file, "--as", "core")
    peer("import", file, "--home", there)
    said = peer("import", file, "--home", there, code=2)
    assert "lives in" in said.stderr
    peer("tick", "--home", there, "--as", "core")


def test_what_is_no_export_is_refused(peer: PeerCli, tmp_path: Path) -> None:
    there = str(tmp_path / "there")
    file = tmp_path / "file"
    assert "cannot be read" in peer("import", str(file), "--home", there, code=2).stderr
    file.write_bytes(b"nonsense")
    assert "peer export" in peer("import", str(file), "--home", there, code=2).stderr
    with zipfile.ZipFile(file, "w") as archive:
        archive.writestr("../../etc/passwd", b"x")
    assert "peer export" in peer("import", str(file), "--home", there, code=2).stderr
    with zipfile.ZipFile(file, "w") as archive:
        for name in ("identity.json", "key", "home.db"):
            archive.writestr(name, b"{}")
    assert "peer export" in peer("import", str(file), "--home", there, code=2).stderr
    for name, network in (("../../escaped", "ab" * 32), ("core", "../" * 20)):
        said = {"name": name, "cluster": "lab", "network": network, "share": "/", "key": "x"}
        with zipfile.ZipFile(file, "w") as archive:
            archive.writestr("identity.json", canonical.encode(said))
            archive.writestr("key", b"{}")
            archive.writestr("home.db", b"")
        assert "peer export" in peer("import", str(file), "--home", there, code=2).stderr
    peer("status", "--home", there, code=3)
    assert not (tmp_path / "there").exists()


def test_a_send_that_began_before_the_export_takes_no_number_after_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """MOVE-1: the home is asked again where the number is taken."""
    network = in_memory()
    asked = key_state.require_not_paused

    def ask_and_move(peer: Context) -> None:
        asked(peer)
        homes.set_value(peer, "moved", 1)

    monkeypatch.setattr(key_state, "check_paused", ask_and_move)
    files = network.list_files()
    for to in ("scout", "all"):
        homes.set_value(network.peers["core"], "moved", None)
        with pytest.raises(HumanNeededError, match="has moved"):
            network.send("core", to, make_insight("no"))
    assert network.list_files() == files
    assert network.count_queued_items("core", "scout") == 0
