"""The log of a database: made long at once by who commits often, and nothing else changes."""

from __future__ import annotations

import os
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest

from peer.storage import create_home, open_home, open_home_in
from peer.storage.paths import DATABASE_FILE

MIB = 1024 * 1024
OFTEN = 50


def test_what_is_committed_into_a_long_log_survives_a_crash(tmp_path: Path) -> None:
    path = str(tmp_path / DATABASE_FILE)
    create_home(path, os.urandom).close()
    with closing(open_home(path)) as home, closing(open_home(path)) as other:
        for number in range(OFTEN):
            assert number > 10 or os.path.getsize(f"{path}-wal") < MIB, "a command pays nothing"
            for who, name in ((home, "mine"), (other, "theirs")):
                with who.transaction():
                    who.state.put(f"{name}:{number}", number)
        assert os.path.getsize(f"{path}-wal") == 4 * MIB
        left = shutil.copytree(tmp_path, tmp_path / "left", ignore=shutil.ignore_patterns("*-shm"))
    with closing(open_home_in(str(left))) as found:
        found.db.check_integrity()
        assert (
            len(found.state.list_suffixes("mine:"))
            == len(found.state.list_suffixes("theirs:"))
            == OFTEN
        )


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no limit of a file's size")
def test_without_room_for_a_long_log_it_grows_as_before(tmp_path: Path) -> None:
    import resource

    path = str(tmp_path / DATABASE_FILE)
    create_home(path, os.urandom).close()
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    with closing(open_home(path)) as home:
        resource.setrlimit(resource.RLIMIT_FSIZE, (MIB, before[1]))
        try:
            for number in range(OFTEN):
                with home.transaction():
                    home.state.put(f"mine:{number}", number)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, before)
        assert os.path.getsize(f"{path}-wal") < MIB, "what room there was is given back"
        assert len(home.state.list_suffixes("mine:")) == OFTEN


@pytest.mark.skipif(sys.platform == "win32", reason="Windows moves no open file")
def test_the_log_of_a_database_that_took_its_place_is_left_alone(tmp_path: Path) -> None:
    folder = tmp_path / "core"
    folder.mkdir()
    path = str(folder / DATABASE_FILE)
    with closing(create_home(path, os.urandom)) as damaged:
        folder.rename(tmp_path / "aside")
        folder.mkdir()
        with closing(create_home(path, os.urandom)):
            size = os.path.getsize(f"{path}-wal")
            for number in range(OFTEN):
                with damaged.transaction():
                    damaged.state.put("mine", number)
            assert os.path.getsize(f"{path}-wal") == size
