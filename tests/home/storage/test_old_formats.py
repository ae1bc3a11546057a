"""The files of earlier releases are refused and left unchanged."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.home.storage.paths import START_AGAIN_REMEDY, OldHomeError
from peer.interfaces.locator import Locator
from peer.membership import repair
from peer.membership.stewards.create_network import check_not_a_network
from peer.membership.stewards.steward_keys import restore_steward
from peer.trust.governance.verify_documents import verify_network_marker
from soma_protocol.errors import WrongShareError
from soma_registry import layout
from tests.support.network import make_network

OLD_FILES = {
    "identity.json": b'{"cluster":"lab","key":"k","name":"kay","network":"abababab","share":"/"}',
    "key": b"{}",
    "home.db": b"",
    "home.db-wal": b"SQLite would delete this file",
}
OLD_MARKER = b'{"cluster":"lab","root":{"head":{"signed":{"of":"soma/root/1"}}}}'


def write_old_identity(parent: Path) -> Path:
    folder = parent / "kay.lab.abababab"
    folder.mkdir(parents=True)
    for name, data in OLD_FILES.items():
        (folder / name).write_bytes(data)
    return folder


@pytest.mark.parametrize("role", ["peers", "stewards"])
def test_old_home_is_refused_and_unchanged(tmp_path: Path, role: str) -> None:
    folder = write_old_identity(tmp_path / role)
    with pytest.raises(OldHomeError):
        _ = Locator(home=str(tmp_path), environment={}).home
    assert {file.name: file.read_bytes() for file in folder.iterdir()} == OLD_FILES


def test_old_backup_is_refused_before_a_home_is_created(tmp_path: Path) -> None:
    home = tmp_path / "new"
    with pytest.raises(OldHomeError):
        restore_steward(str(home), str(write_old_identity(tmp_path)), None)
    assert not home.exists()


def test_new_network_is_refused_in_an_old_shared_folder(tmp_path: Path) -> None:
    (tmp_path / "NETWORK.json").write_bytes(OLD_MARKER)
    with pytest.raises(WrongShareError):
        check_not_a_network(str(tmp_path))


@pytest.mark.parametrize("network", [None, "ab" * 32])
def test_old_marker_tells_only_a_newcomer_to_start_again(network: str | None) -> None:
    with pytest.raises(WrongShareError) as raised:
        verify_network_marker(OLD_MARKER, network)
    assert (START_AGAIN_REMEDY in str(raised.value)) == (network is None)


def test_selecting_an_old_shared_folder_gives_the_advice(tmp_path: Path) -> None:
    (tmp_path / "NETWORK.json").write_bytes(OLD_MARKER)
    with pytest.raises(WrongShareError) as raised:
        Locator(home=str(tmp_path / "home"), network=str(tmp_path), environment={}).identity()
    assert START_AGAIN_REMEDY in str(raised.value)


@pytest.mark.integration
def test_forged_old_marker_does_not_prevent_the_repair_of_a_remote() -> None:
    peer = make_network("core").peers["core"]
    marker = peer.share.read(layout.MARKER, layout.MARKER_BYTES_MAX)
    peer.share.write(layout.MARKER, OLD_MARKER)
    repair._restore_marker(peer, may_replace_network=False)
    assert peer.share.read(layout.MARKER, layout.MARKER_BYTES_MAX) == marker


def test_refusal_of_an_old_home_names_the_commit_that_can_export_it(tmp_path: Path) -> None:
    write_old_identity(tmp_path / "peers")
    with pytest.raises(OldHomeError) as raised:
        _ = Locator(home=str(tmp_path), environment={}).home
    assert "3cdb655e7" in raised.value.remedy
