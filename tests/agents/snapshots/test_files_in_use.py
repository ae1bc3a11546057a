"""An undo leaves alone the files that are in use, and keeps a SQLite database consistent."""

from __future__ import annotations

import mmap
import os
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, chdir, closing, contextmanager
from pathlib import Path

import pytest

from peer.agents.snapshots import capture, in_use, scan, undo
from peer.platform import open_files
from peer.platform.untrusted_trees import OpenDirectory
from soma_protocol.errors import SomaError
from tests.support.processes import ChildProcess
from tests.support.undoing import Clerk, Killed, clerk

__all__ = ["clerk"]

pytestmark = [pytest.mark.integration, pytest.mark.posix]

REPRICE = "UPDATE product SET price = 0"
only_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and leases")


@contextmanager
def run_shop(path: Path, script: str = "") -> Iterator[ChildProcess]:
    """Keep a database open in another process, after running a script."""
    code = (
        "import sqlite3, sys; db = sqlite3.connect(sys.argv[1], isolation_level=None);"
        "db.executescript(sys.argv[2]); print(flush=True); sys.stdin.read(); db.close()"
    )
    command = [sys.executable, "-S", "-c", code, str(path), script]
    with ChildProcess(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as shop:
        assert shop.stdout is not None
        assert shop.stdout.readline()
        yield shop
        shop.communicate()


def build_schema(mode: str) -> str:
    return (
        f"PRAGMA journal_mode = {mode}; CREATE TABLE product (price, picture);"
        + "INSERT INTO product VALUES (10, zeroblob(4000));" * 20
    )


def execute(path: Path, script: str) -> None:
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.executescript(script)


def crash(path: Path, script: str) -> None:
    with run_shop(path, script) as shop:
        shop.kill()
        shop.wait()


def sum_prices(path: Path) -> int:
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return int(connection.execute("SELECT sum(price) FROM product").fetchone()[0])


def read_bytes(folder: Path) -> dict[str, bytes]:
    return {str(path): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def refuse_undo(clerk: Clerk, folder: Path | None = None) -> str:
    before = read_bytes(folder or clerk.directory)
    error = clerk.laptop("agent", "undo", "clerk", "--yes", code=1).stderr
    assert read_bytes(folder or clerk.directory) == before
    return error


@pytest.mark.parametrize("mode", ["WAL", "DELETE"])
def test_open_database_is_undone_and_redone_only_after_its_program_ends(
    clerk: Clerk, mode: str
) -> None:
    """SNAPSHOT-8, SNAPSHOT-9."""
    path = clerk.directory / "shop.db"
    with run_shop(path, build_schema(mode)) as shop:
        clerk.take_turn({"note": "n"}, lambda: execute(path, REPRICE))
        error = refuse_undo(clerk)
        assert "shop.db" in error
        assert str(shop.pid) in error
    clerk.undo()
    assert sum_prices(path) == 200
    with run_shop(path, "SELECT * FROM product"):
        refuse_undo(clerk)
    clerk.undo()
    assert sum_prices(path) == 0


def test_database_that_a_turn_has_only_read_blocks_no_undo(clerk: Clerk) -> None:
    path = clerk.directory / "shop.db"
    execute(path, build_schema("WAL"))
    with ExitStack() as stack:
        clerk.take_turn(
            {"note": "n"}, lambda: stack.enter_context(run_shop(path, "SELECT * FROM product"))
        )
        assert [file["path"] for file in clerk.undo()["files"]] == ["note"]


def test_later_log_of_a_crashed_program_is_a_conflict(clerk: Clerk) -> None:
    """SNAPSHOT-9."""
    path = clerk.directory / "shop.db"
    execute(path, build_schema("WAL"))
    clerk.take_turn({}, lambda: execute(path, REPRICE))
    crash(path, "INSERT INTO product VALUES (1, '')")
    assert "shop.db" in refuse_undo(clerk)
    assert sum_prices(path) == 1


def test_snapshot_with_an_unfinished_transaction_is_left_but_never_restored(clerk: Clerk) -> None:
    """SNAPSHOT-9."""
    path = clerk.directory / "shop.db"
    execute(path, build_schema("DELETE"))
    clerk.take_turn({}, lambda: crash(path, f"PRAGMA cache_size = 1; BEGIN; {REPRICE}"))
    clerk.undo()
    assert not path.with_name("shop.db-journal").exists()
    assert sum_prices(path) == 200
    refuse_undo(clerk)


def test_database_that_was_written_during_its_snapshot_is_not_restored(
    clerk: Clerk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SNAPSHOT-9."""
    path = clerk.directory / "shop.db"
    execute(path, build_schema("DELETE"))
    scripts = ["INSERT INTO product VALUES (1, zeroblob(9000))"]

    def write_once(name: str, content: bytes) -> str:
        if name == path.name and scripts:
            execute(path, scripts.pop())
        return scan.find_database(name, content)

    monkeypatch.setattr(capture, "find_database", write_once)
    clerk.take_turn({}, lambda: execute(path, REPRICE))
    refuse_undo(clerk)


def test_database_that_a_turn_has_damaged_is_restored(clerk: Clerk) -> None:
    path = clerk.directory / "shop.db"
    execute(path, build_schema("WAL"))
    clerk.take_turn({}, lambda: os.truncate(path, 50))
    clerk.undo()
    assert sum_prices(path) == 200


def test_log_of_a_database_without_a_snapshot_is_left_alone(
    clerk: Clerk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SNAPSHOT-9."""
    path = clerk.directory / "shop.db"
    execute(path, build_schema("WAL"))
    execute(path, "CREATE TABLE photo AS SELECT zeroblob(2000000)")
    monkeypatch.setattr("peer.agents.snapshots.scan.MAX_FILE_BYTES", 1_000_000)
    clerk.take_turn({"note": "n"}, lambda: crash(path, REPRICE))
    plan = clerk.undo()
    assert ([file["path"] for file in plan["files"]], plan["skipped"]) == (["note"], ["shop.db"])


@pytest.mark.parametrize(("script", "total"), [("", 0), ("UPDATE product SET price = 1", 20)])
def test_interrupted_undo_puts_a_log_back_only_beside_its_own_database(
    clerk: Clerk, monkeypatch: pytest.MonkeyPatch, script: str, total: int
) -> None:
    """SNAPSHOT-4, SNAPSHOT-9."""

    def die(*_: object) -> None:
        raise Killed

    path = clerk.directory / "shop.db"
    execute(path, build_schema("WAL"))
    clerk.take_turn({}, lambda: crash(path, REPRICE))
    with monkeypatch.context() as patch, clerk.laptop.open("clerk") as agent:
        patch.setattr(undo, "save_changes", die)
        with pytest.raises(Killed):
            undo.apply_undo(agent, undo.plan_undo(agent, None))
    execute(path, script)
    clerk.laptop("tick")
    assert sum_prices(path) == total


@only_linux
def test_open_mapped_or_deleted_file_and_working_directory_block_an_undo(clerk: Clerk) -> None:
    """SNAPSHOT-8."""
    folder = clerk.laptop.base / "accounts"
    folder.mkdir()
    (folder / "old").write_text("1\n")
    clerk.write_folders = [str(folder)]

    def rearrange() -> None:
        (folder / "old").unlink()
        (folder / "new").mkdir()
        (folder / "new/log").write_text("1\n")

    with (folder / "old").open("a"):
        clerk.take_turn({"note": "n"}, rearrange)
        assert "accounts/old" in refuse_undo(clerk, folder)
    with (folder / "new/log").open("r+b") as file:
        mapping = mmap.mmap(file.fileno(), 0)
    with mapping:
        assert "accounts/new/log" in refuse_undo(clerk, folder)
    with chdir(folder / "new"), clerk.laptop.open("clerk") as agent, pytest.raises(SomaError):
        undo.plan_undo(agent, None)
    assert len(clerk.undo()["files"]) == 3


@pytest.mark.parametrize("is_network", [pytest.param(False, marks=only_linux), True])
def test_program_that_the_process_list_hides_blocks_an_undo(
    clerk: Clerk, monkeypatch: pytest.MonkeyPatch, *, is_network: bool
) -> None:
    """SNAPSHOT-8."""
    monkeypatch.setattr(open_files, "list_pids", list)
    monkeypatch.setattr(in_use, "is_network_filesystem", lambda _: is_network)
    path = clerk.directory / "shop.db"
    with run_shop(path, build_schema("WAL")):
        clerk.take_turn({}, lambda: execute(path, REPRICE))
        refuse_undo(clerk)
    assert clerk.undo()["unchecked"] == (["shop.db"] if is_network else [])


@only_linux
def test_file_that_is_opened_during_an_undo_stops_it(
    clerk: Clerk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SNAPSHOT-8."""
    (clerk.directory / "log").write_text("1\n")
    clerk.take_turn({"log": "2\n", "note": "n"})
    remove = OpenDirectory.remove
    with ExitStack() as stack:

        def open_log(directory: OpenDirectory, name: str) -> None:
            stack.enter_context((clerk.directory / "log").open("a"))
            remove(directory, name)

        monkeypatch.setattr(OpenDirectory, "remove", open_log)
        refuse_undo(clerk)
