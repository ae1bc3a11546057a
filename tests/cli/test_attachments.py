"""Files and encrypted messages as a user types them."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from soma_protocol import canonical
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def typist(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def test_a_file_there_and_back(typist: PeerCli) -> None:
    """ATT-2, ATT-3: sent, listed, saved; nothing stays on the share."""
    data = os.urandom(300_000)
    (typist.base / "figures.csv").write_bytes(data)
    sent = typist("send", "--as", "core", "librarian", "see", "--attach", "figures.csv", "--json")
    (id_,) = sent.json["ids"]
    assert sent.json["state"] == "delivered"
    typist.tick_all(2)
    (row,) = typist("inbox", "--as", "librarian", "--json").json
    assert [(one["name"], one["size"]) for one in row["attachments"]] == [("figures.csv", 300_000)]
    shown = typist("inbox", "--as", "librarian").stdout
    assert "+ figures.csv  293.0 KiB" in shown
    assert f"peer save {id_[:8]}" in shown
    saved = typist("save", "--as", "librarian", id_[:8], "--to", ".", "--json").json
    assert saved["id"] == id_
    assert [one["path"] for one in saved["saved"]] == [str(typist.base / "figures-2.csv")]
    assert (typist.base / "figures-2.csv").read_bytes() == data
    assert typist("save", "--as", "core", id_[:8]).stdout.startswith(
        str(typist.base / "figures-3.csv")
    )
    assert list((typist.share / "peers/core/blobs").iterdir()) == []


def test_a_encrypted_message_with_a_file(typist: PeerCli) -> None:
    """SEAL-4, SEAL-8: `--encrypt`, as its reader and its writer see it; an answer is encrypted."""
    (typist.base / "plan.txt").write_text("behind the mirror\n" * 9_000)
    sent = typist(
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
    waiting = typist("outbox", "--as", "core", "--json").json
    assert [(row["text"], row["encrypted"], row["kind"]) for row in waiting] == [
        ("the vault", True, "note")
    ]
    typist.tick_all(2)
    for name in ("core", "librarian"):
        row = typist("read", "--as", name, id_, "--json").json
        assert (row["text"], row["encrypted"], row["understood"]) == ("the vault", True, True)
        assert [(one["name"], one["size"]) for one in row["attachments"]] == [("plan.txt", 162_000)]
    typist("reply", "--as", "librarian", id_, "well hidden")
    typist.tick_all()
    thread = typist("thread", "--as", "core", id_, "--json").json
    assert [(row["text"], row["encrypted"]) for row in thread] == [
        ("the vault", True),
        ("well hidden", True),
    ]
    assert "encrypted" in typist("thread", "--as", "core", id_).stdout
    typist("save", "--as", "librarian", id_, "--name", "plan.txt")
    assert (typist.base / "plan-2.txt").read_bytes() == (typist.base / "plan.txt").read_bytes()
    for file in typist.share.rglob("*"):
        if file.is_file():
            data = file.read_bytes()
            assert b"vault" not in data
            assert b"mirror" not in data
            assert b"plan.txt" not in data


def test_what_a_third_peer_makes_of_it(typist: PeerCli) -> None:
    """SEAL-5: nothing; and it says so."""
    typist("send", "--as", "core", "librarian", "the vault", "--encrypt")
    key = next((typist.home / "peers").glob("librarian.*")) / "key"
    typist.tick_all()
    key.write_bytes(canonical.encode({"seed": canonical.encode_base64(bytes(32))}))
    shown = typist("inbox", "--as", "librarian").stdout
    assert "encrypted for somebody else" in shown
    (row,) = typist("inbox", "--as", "librarian", "--json").json
    assert (row["kind"], row["encrypted"], row["understood"], row["text"]) == (
        "encrypted",
        True,
        False,
        "",
    )


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        (("send", "librarian", "x", "--attach", "missing"), 2, "check --attach"),
        (("send", "librarian", "x", "--attach", "."), 2, "cannot be read"),
        (("send", "all", "x", "--encrypt"), 2, "cannot be encrypted"),
        (("send", "nobody", "x", "--attach", "file"), 3, "no peer nobody"),
        (("save", "aaaaaaaa"), 3, "no item"),
    ],
)
def test_what_cannot_be_meant(
    typist: PeerCli, words: tuple[str, ...], code: int, said: str
) -> None:
    (typist.base / "file").write_bytes(b"x")
    assert said in typist(*words, "--as", "core", code=code).stderr


def test_without_a_encryption_key_a_steward_is_asked(typist: PeerCli) -> None:
    """SEAL-6, SEAL-9: exit 6 says whom to ask for what, and that mends it."""
    from peer.core import keys
    from peer.core.clock import SystemClock, SystemEntropy
    from peer.core.shared_folder import open_share
    from peer.stewards.signing import SigningSession, load_current_roster
    from peer.stewards.store import FolderArchive
    from peer.storage.paths import select_identity
    from soma_protocol.governance.documents import MemberKey, Roster

    folder, identity = select_identity(str(typist.home), "stewards", None, None)
    share = open_share(str(typist.share), "kay")
    signing = SigningSession(
        home=str(typist.home),
        identity=identity,
        archive=FolderArchive(folder),
        share=share,
        clock=SystemClock(),
        entropy=SystemEntropy(),
        unlock=lambda: keys.load_key(folder),
    )
    now = load_current_roster(signing)
    assert isinstance(now.body, Roster)
    from dataclasses import replace

    members = tuple(
        replace(m, keys=tuple(MemberKey(key=k.key) for k in m.keys)) for m in now.body.members
    )
    signing.sign(replace(now.body, version=now.number + 1, prev=now.digest, members=members))
    said = typist("send", "--as", "core", "librarian", "x", "--encrypt", code=6)
    assert "peer admit librarian" in said.stderr
    typist("admit", "librarian")
    typist("send", "--as", "core", "librarian", "x", "--encrypt")


def test_attachments_and_former_keys_move_along(typist: PeerCli) -> None:
    """MOVE-1, ATT-3: what is under way keeps its files, and what was encrypted can be opened."""
    (typist.base / "plan.txt").write_text("behind the mirror")
    typist("send", "--as", "librarian", "core", "old", "--encrypt", "--attach", "plan.txt")
    typist("tick", "--as", "core")
    (row,) = typist("inbox", "--as", "core", "--json").json
    typist("send", "--as", "core", "librarian", "under way", "--attach", "plan.txt")
    folder = typist.get_peer_dir("core")
    former = folder / "key.1"
    former.write_bytes((folder / "key").read_bytes())
    former.chmod(0o600)
    typist("export", "moved.peer", "--as", "core")
    here = ["--home", str(typist.base / "there"), "--as", "core"]
    typist("import", "moved.peer", *here[:2])
    (there,) = (typist.base / "there/peers").iterdir()
    assert (there / "key.1").read_bytes() == former.read_bytes()
    assert (there / "key.1").stat().st_mode & 0o777 == 0o600
    assert {f.name for f in (there / "blobs").iterdir()} == {
        f.name for f in (folder / "blobs").iterdir()
    }
    for file in (typist.share / "peers/core/blobs").iterdir():
        file.unlink()
    typist("tick", *here)
    typist("tick", "--as", "librarian")
    (message,) = typist("inbox", "--as", "librarian", "--json").json
    assert message["text"] == "under way"
    (saved,) = typist("save", row["id"], "--json", *here).json["saved"]
    assert Path(saved["path"]).read_text() == "behind the mirror"
