"""Exports of an agent's files, and the store that receives them."""

from __future__ import annotations

import os
import random
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from peer.agents.connections.secrets import save_secret
from peer.agents.snapshots import capture, scan, store, transfer
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import RuleError
from tests.support.agents.turn_helpers import rest
from tests.support.file_trees import read_files, write_files
from tests.support.turns import Team

pytestmark = [pytest.mark.integration, pytest.mark.posix]


class Mirror:
    """An agent, and a store that receives its exports."""

    def __init__(self, agent: LocalPeer, base: Path) -> None:
        self.agent = agent
        self.folder = str(agent.folder)
        self.directory = base / "clerk"
        self.copy = str(base / "copy")
        self.commit = ""
        self.pack = b""

    def update(self, max_bytes: int = 1 << 30) -> transfer.FileExport:
        export = transfer.export_files(self.agent, max_bytes, rescan=True)
        self.pack = transfer.pack_files(self.folder, export.commit, self.commit)
        transfer.unpack_files(self.copy, self.pack, export.commit)
        self.commit = export.commit
        for folder in (self.folder, self.copy):
            transfer.retain_exports(folder, [export.commit])
        return export

    def restore(self) -> dict[str, str]:
        target = self.directory.with_name(self.commit)
        for _ in range(2):
            transfer.restore_files(self.copy, self.commit, str(target))
        return read_files(target)


@pytest.fixture
def mirror(make_team: Callable[..., Team], tmp_path: Path) -> Mirror:
    return Mirror(make_team(clerk=rest)["clerk"], tmp_path)


def test_files_arrive_unchanged_whatever_their_names_and_git_settings_are(
    mirror: Mirror, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SNAPSHOT-2."""
    monkeypatch.setenv("GIT_OBJECT_DIRECTORY", "/missing")
    mirror.update()
    files = dict.fromkeys(['a "b"\\\n\t.txt', "-x", ":(top)*", "é/\udcff", "sub/a"], "1\r\n")
    files |= {".gitignore": "*", ".gitattributes": "* text eol=lf", "empty": ""}
    write_files(mirror.directory, files | {"sub/.git/config": "x"})
    assert set(mirror.update().omitted) == {"sub/.git"}
    assert mirror.restore() == files
    paths = ("sub/a", "sub", "none")
    contents = [dict(transfer.read_files(mirror.copy, mirror.commit)).get(path) for path in paths]
    assert contents == [b"1\r\n", None, None]
    monkeypatch.delattr(subprocess, "Popen")
    assert transfer.export_files(mirror.agent, 1 << 30, rescan=True).commit == mirror.commit


def test_export_names_the_secrets_links_and_large_files_that_it_omits(
    mirror: Mirror, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SNAPSHOT-2, SNAPSHOT-5."""
    monkeypatch.setattr(scan, "MAX_FILE_BYTES", 1_000)
    kept = {"NOTES.md": "n" * 600, "parcel": "https://a.test/?token=k3x9q2m7w4z8r5t1"}
    files = {"later": "made-up-7Qm2", "db": "plum-Tart-91"}
    files |= {"huge": "h" * 1_001, "large": "l" * 500}
    write_files(mirror.directory, kept | files | {"node_modules/a": "", "../outside/key": "key"})
    os.mkfifo(mirror.directory / "fifo")
    (mirror.directory / "link").symlink_to(tmp_path / "outside")
    (mirror.directory / "hard").hardlink_to(Path(mirror.agent.folder or "", "identity.json"))
    (tmp_path / "outside/notes").hardlink_to(mirror.directory / "NOTES.md")
    assert "later" not in mirror.update(1_000).omitted
    save_secret(mirror.agent, "SHOP", files["later"])
    assert "later" in mirror.update(1_000).omitted
    write_files(mirror.directory, {".env": f"DB_PASSWORD={files['db']}"})
    (tmp_path / "outside/env").hardlink_to(mirror.directory / ".env")
    others = {".env", "node_modules", "fifo", "link", "hard"}
    assert set(mirror.update(1_000).omitted) == others | files.keys()
    assert mirror.restore() == kept


def test_limits_on_count_depth_and_total_size_keep_the_earlier_files(
    mirror: Mirror, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SNAPSHOT-2."""
    for name, limit in (("MAX_ENTRIES", 10), ("MAX_DEPTH", 2), ("MAX_TOTAL_BYTES", 100)):
        monkeypatch.setattr(scan, name, limit)
    write_files(mirror.directory, {"old": "o" * 80})
    mirror.update()
    write_files(mirror.directory, {f"many/{number}": "" for number in range(10)})
    write_files(mirror.directory, {"new": "n" * 30, "a/b/c/d": "", "a/b/e": ""})
    assert set(mirror.update().omitted) == {"many", "new", "a/b/c"}
    assert set(mirror.restore()) == {"old", "a/b/e"}


def test_changed_line_makes_a_small_pack_and_the_stores_stay_small(
    mirror: Mirror, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "MAX_PACKS", 3)
    monkeypatch.setattr(capture, "MAX_KEPT_SNAPSHOTS", 4)
    text = random.Random(1).randbytes(50_000).hex("\n", 8)
    write_files(mirror.directory, {f"{number}.txt": str(number) for number in range(200)})
    for number in range(12):
        write_files(mirror.directory, {"book": f"{number}\n{text}"})
        mirror.update()
        assert number == 0 or len(mirror.pack) < 1_000
    assert mirror.restore() == read_files(mirror.directory)
    for folder in (mirror.folder, mirror.copy):
        assert sum(path.stat().st_size for path in Path(folder).rglob("*.pack")) < 250_000


def test_forged_and_incomplete_packs_are_refused_and_leave_nothing(
    mirror: Mirror, tmp_path: Path
) -> None:
    """SNAPSHOT-6."""
    forger, target = str(tmp_path / "forger"), tmp_path / "target"

    def add(kind: str, data: bytes) -> str:
        with store.open_store(forger) as forged:
            options = ("-w", "--stdin", "--literally", "-t", kind)
            return forged.run_git("hash-object", *options, data=data).decode().strip()

    blob = bytes.fromhex(add("blob", b"x"))
    inner = bytes.fromhex(add("tree", b"100644 config\0" + blob))
    entries = [b"40000 %b\0" % name + inner for name in (b"..", b".git", b".GIT.", b"git~1")]
    entries += [start + blob for start in (b"120000 a\0", b"160000 a\0", b"100644 ../a\0")]
    entries += [b"100644 /a\0" + blob, b"100644 a\0" + blob + b"40000 a\0" + inner]
    commits = [add("commit", f"tree {add('tree', entry)}\n\n".encode()) for entry in entries]
    packs = [(transfer.pack_files(forger, commit, ""), commit) for commit in commits]
    for name in "ab":
        write_files(mirror.directory, {name: name})
        mirror.update()
    complete = transfer.pack_files(mirror.folder, mirror.commit, "")
    assert transfer.pack_files(mirror.folder, mirror.commit, "1" * 40) == complete
    packs += [(pack, mirror.commit) for pack in (mirror.pack, complete[:-9], b"")]
    for pack, commit in [*packs, (complete, "--all"), (complete, "1" * 40)]:
        with pytest.raises(RuleError):
            transfer.unpack_files(str(target), pack, commit)
        assert not list(target.rglob("pack/*"))
