"""Attachments and encrypted messages on the command line."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.costly
def test_attachment_is_delivered_saved_and_removed_from_shared_folder(peer: PeerCli) -> None:
    """ATT-2, ATT-3."""
    data = os.urandom(300_000)
    (peer.base / "figures.csv").write_bytes(data)
    sent = peer("send", "--as", "core", "librarian", "see", "--attach", "figures.csv", "--json")
    (id_,) = sent.json["ids"]
    assert sent.json["state"] == "delivered"
    peer.tick_all(2)
    (row,) = peer("inbox", "--as", "librarian", "--json").json
    assert [(row["name"], row["size"]) for row in row["attachments"]] == [("figures.csv", 300_000)]
    listing = peer("inbox", "--as", "librarian").stdout
    assert "+ figures.csv  293.0 KiB" in listing
    assert f"peer message show {id_[:8]} --save ." in listing
    saved = peer("message", "show", "--as", "librarian", id_[:8], "--save", ".", "--json").json
    assert saved["id"] == id_
    assert [row["path"] for row in saved["saved"]] == [str(peer.base / "figures-2.csv")]
    assert (peer.base / "figures-2.csv").read_bytes() == data
    output = peer("message", "show", "--as", "core", id_[:8], "--save", ".").stdout
    assert str(peer.base / "figures-3.csv") in output
    assert list((peer.share / "peers/core/blobs").iterdir()) == []


@pytest.mark.integration
def test_encrypted_message_and_attachment_never_reach_shared_folder_in_plaintext(
    peer: PeerCli,
) -> None:
    """SEAL-4: both ends can read them, and the reply is encrypted too."""
    (peer.base / "plan.txt").write_text("behind the mirror\n" * 9_000)
    sent = peer(
        "send",
        "--as",
        "core",
        "librarian",
        "the vault",
        "--encrypt",
        "--attach",
        "plan.txt",
        "--json",
    )
    (id_,) = sent.json["ids"]
    waiting = peer("message", "trace", "--as", "core", "--json").json
    assert [(row["text"], row["encrypted"], row["kind"]) for row in waiting] == [
        ("the vault", True, "note")
    ]
    peer.tick_all(2)
    for name in ("core", "librarian"):
        row = peer("message", "show", "--as", name, id_, "--json").json
        assert (row["text"], row["encrypted"], row["understood"]) == ("the vault", True, True)
        assert [(row["name"], row["size"]) for row in row["attachments"]] == [("plan.txt", 162_000)]
    peer("message", "reply", "--as", "librarian", id_, "well hidden")
    peer.tick_all()
    thread = peer("message", "show", "--as", "core", id_, "--json").json["conversation"]
    assert [(row["text"], row["encrypted"]) for row in thread] == [
        ("the vault", True),
        ("well hidden", True),
    ]
    peer("message", "show", "--as", "librarian", id_, "--save", ".")
    assert (peer.base / "plan-2.txt").read_bytes() == (peer.base / "plan.txt").read_bytes()
    for file in peer.share.rglob("*"):
        if file.is_file():
            data = file.read_bytes()
            assert b"vault" not in data
            assert b"mirror" not in data
            assert b"plan.txt" not in data


@pytest.mark.parametrize(
    ("args", "code", "expected"),
    [
        (
            ("send", "librarian", "x", "--attach", "missing"),
            2,
            f"missing ({os.strerror(errno.ENOENT)})",
        ),
        (("send", "librarian", "x", "--attach", "."), 2, f". ({os.strerror(errno.EISDIR)})"),
        (("send", "all", "x", "--encrypt"), 2, "--encrypt"),
        (("send", "nobody", "x", "--attach", "file"), 3, "nobody"),
        (("message", "show", "aaaaaaaa", "--save", "."), 3, "aaaaaaaa"),
    ],
)
def test_invalid_attachment_or_encryption_arguments_are_rejected(
    peer: PeerCli, args: tuple[str, ...], code: int, expected: str
) -> None:
    (peer.base / "file").write_bytes(b"x")
    assert expected in peer(*args, "--as", "core", code=code).stderr
