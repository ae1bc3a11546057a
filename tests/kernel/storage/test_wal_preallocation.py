"""A process that commits often preallocates SQLite's write-ahead log, without changing any data."""

from __future__ import annotations

import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from peer.kernel.storage import create_home, open_home, open_home_in, state_keys
from peer.kernel.storage.paths import DATABASE_FILE

MIB = 1024 * 1024
FIRST = state_keys.KeyFamily(state_keys.IntKey, "first")
SECOND = state_keys.KeyFamily(state_keys.IntKey, "second")
MANY_COMMITS = 50


def test_commits_to_a_preallocated_write_ahead_log_survive_a_crash(tmp_path: Path) -> None:
    path = str(tmp_path / DATABASE_FILE)
    create_home(path, os.urandom).close()
    with closing(open_home(path)) as home, closing(open_home(path)) as other:
        for number in range(MANY_COMMITS):
            assert number > 10 or os.path.getsize(f"{path}-wal") < MIB, "too early"
            for writer, family in ((home, FIRST), (other, SECOND)):
                with writer.transaction():
                    writer.state.put(family[str(number)], number)
        assert os.path.getsize(f"{path}-wal") == 4 * MIB
        crashed_copy = shutil.copytree(
            tmp_path, tmp_path / "left", ignore=shutil.ignore_patterns("*-shm")
        )
    with closing(open_home_in(str(crashed_copy))) as recovered:
        recovered.db.check_integrity()
        assert (
            len(recovered.state.list_suffixes(FIRST))
            == len(recovered.state.list_suffixes(SECOND))
            == MANY_COMMITS
        )


@pytest.mark.posix
def test_write_ahead_log_grows_normally_if_there_is_no_space_to_preallocate(tmp_path: Path) -> None:
    import resource

    path = str(tmp_path / DATABASE_FILE)
    create_home(path, os.urandom).close()
    previous_limit = resource.getrlimit(resource.RLIMIT_FSIZE)
    with closing(open_home(path)) as home:
        resource.setrlimit(resource.RLIMIT_FSIZE, (MIB, previous_limit[1]))
        try:
            for number in range(MANY_COMMITS):
                with home.transaction():
                    home.state.put(FIRST[str(number)], number)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, previous_limit)
        assert os.path.getsize(f"{path}-wal") < MIB, "the partial preallocation must be undone"
        assert len(home.state.list_suffixes(FIRST)) == MANY_COMMITS


@pytest.mark.posix
def test_preallocating_write_ahead_log_does_not_touch_that_of_a_replacement_database(
    tmp_path: Path,
) -> None:
    folder = tmp_path / "core"
    folder.mkdir()
    path = str(folder / DATABASE_FILE)
    with closing(create_home(path, os.urandom)) as damaged:
        folder.rename(tmp_path / "aside")
        folder.mkdir()
        with closing(create_home(path, os.urandom)):
            size = os.path.getsize(f"{path}-wal")
            for number in range(MANY_COMMITS):
                with damaged.transaction():
                    damaged.state.put(state_keys.TICK, number)
            assert os.path.getsize(f"{path}-wal") == size
