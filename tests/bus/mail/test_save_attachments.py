"""Tests for sanitizing attachment names and saving attachments as files."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.bus.mail.attachments import AttachmentSource
from peer.bus.mail.save_attachments import sanitize_filename, save_attachments
from peer.home.storage.mail.blobs import MemoryBlobStore
from soma_protocol.errors import NotFoundError, ShareError, UsageError
from soma_registry import blobs
from tests.support import homes
from tests.support.network import Network, make_network

SANITIZED_NAMES = {
    "report.pdf": "report.pdf",
    "zwei Wörter.tar.gz": "zwei Wörter.tar.gz",
    "日本語.txt": "日本語.txt",
    "../../etc/passwd": "passwd",
    "/etc/passwd": "passwd",
    "..\\..\\evil.exe": "evil.exe",
    "C:\\x\\y.txt": "y.txt",
    ".bashrc": "bashrc",
    "...": "attachment",
    "": "attachment",
    "a/": "attachment",
    " padded . ": "padded",
    "nul": "_nul",
    "CON.txt": "_CON.txt",
    "com1.x.y": "_com1.x.y",
    "COM¹.txt": "_COM¹.txt",
    "conin$": "_conin$",
    "-rf": "_-rf",
    "~": "_~",
    "console": "console",
    'a:b|c?*<>"': "a_b_c_____",
    "exe\u202efdp.scr": "exefdp.scr",
    "zero\u200bwidth\ufeff": "zerowidth",
    "line\nbreak\x7f\x9b": "linebreak",
    "x" * 400 + ".pdf": "x" * 146 + ".pdf",
    "ä" * 200: "ä" * 75,
    "a." + "x" * 300: "a." + "x" * 148,
}


@pytest.mark.parametrize("name", SANITIZED_NAMES)
def test_sanitize_filename_neutralizes_paths_devices_and_invisible_characters(name: str) -> None:
    """ATT-1."""
    assert sanitize_filename(name) == SANITIZED_NAMES[name]


@pytest.mark.costly
@given(st.text(max_size=300))
def test_sanitize_filename_is_idempotent_and_yields_one_visible_file_name(name: str) -> None:
    """ATT-1."""
    safe_name = sanitize_filename(name)
    assert safe_name == os.path.basename(safe_name)
    assert not set(safe_name) & set('/\\<>:"|?*')
    assert safe_name[0] not in ". "
    assert safe_name[-1] not in ". "
    assert safe_name.isprintable() or not safe_name.isascii()
    assert 0 < len(safe_name.encode()) <= 200
    assert sanitize_filename(safe_name) == safe_name


def send_files(network: Network, *names: str, to: str = "scout") -> str:
    """Send a message with attachments of these names and return its id."""
    files = [
        AttachmentSource(name, lambda index=index: [b"content %d" % index])  # type: ignore[misc]
        for index, name in enumerate(names)
    ]
    message_id = network.send("core", to, "files", files=files).ids[0]
    network.tick("scout")
    return message_id


def test_saving_attachment_numbers_its_name_instead_of_overwriting(tmp_path: Path) -> None:
    """ATT-1."""
    network = make_network()
    scout = network.peers["scout"]
    message_id = send_files(network, "a.txt", "b", "../a.txt")
    (tmp_path / "a.txt").symlink_to(tmp_path / "elsewhere")
    (tmp_path / "b").mkdir()
    saved = save_attachments(scout, homes.get_message(scout, message_id), str(tmp_path))
    assert [os.path.basename(file.path) for file in saved] == ["a-2.txt", "b-2", "a-3.txt"]
    assert [Path(file.path).read_bytes() for file in saved] == [
        b"content %d" % index for index in range(3)
    ]
    assert not (tmp_path / "elsewhere").exists()
    assert Path(saved[0].path).stat().st_mode & 0o777 == 0o600


def test_save_fails_if_folder_is_missing_or_all_numbered_names_are_taken(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    network = make_network()
    scout = network.peers["scout"]
    message = homes.get_message(scout, send_files(network, "a"))
    with pytest.raises(UsageError, match="not a folder"):
        save_attachments(scout, message, str(tmp_path / "missing"))
    monkeypatch.setattr("peer.bus.mail.save_attachments.MAX_NAME_ATTEMPTS", 3)
    for _ in range(3):
        save_attachments(scout, message, str(tmp_path))
    with pytest.raises(UsageError, match="has 3 files"):
        save_attachments(scout, message, str(tmp_path))


def test_saving_attachments_of_a_message_that_has_none_raises_not_found(tmp_path: Path) -> None:
    network = make_network()
    message_id = network.send("core", "scout", "bare").ids[0]
    network.tick("scout")
    with pytest.raises(NotFoundError, match="no attachment"):
        save_attachments(
            network.peers["scout"],
            homes.get_message(network.peers["scout"], message_id),
            str(tmp_path),
        )


def test_published_attachment_is_downloaded_on_save_and_rejected_if_modified(
    tmp_path: Path,
) -> None:
    """ATT-5, ATT-1."""
    network = make_network()
    scout = network.peers["scout"]
    message = homes.get_message(scout, send_files(network, "a", to="all"))
    assert [file.size for file in save_attachments(scout, message, str(tmp_path))] == [9]
    assert isinstance(scout.blobs, MemoryBlobStore)
    (name,) = scout.blobs.files
    scout.blobs.files.clear()
    network.memory.write(blobs.blob_path("core", name), bytes(9 + 16))
    with pytest.raises(ShareError, match="damaged"):
        save_attachments(scout, message, str(tmp_path))
    network.memory.write(blobs.blob_path("core", name), bytes(99))
    with pytest.raises(ShareError, match=r"\bcore\b"):
        save_attachments(scout, message, str(tmp_path))
    assert len(list(tmp_path.iterdir())) == 1


def test_saving_attachment_deleted_from_home_raises_not_found(tmp_path: Path) -> None:
    """AGE-6."""
    network = make_network()
    core = network.peers["core"]
    message_id = send_files(network, "a")
    assert isinstance(core.blobs, MemoryBlobStore)
    core.blobs.files.clear()
    with pytest.raises(NotFoundError, match="no longer stored"):
        save_attachments(core, homes.get_message(core, message_id), str(tmp_path))
