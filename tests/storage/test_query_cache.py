"""What a home holds of its own database: never anything else than what would be read."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest

from peer.storage import Home, create_home, open_home
from peer.storage.key_value import KeyValueStore
from tests.support.network import SeededEntropy

WAITING = "SELECT name FROM self WHERE name LIKE 'x%' ORDER BY 1"


@pytest.fixture(params=["memory", "file"])
def home(request: pytest.FixtureRequest, tmp_path: Path) -> Home:
    path = ":memory:" if request.param == "memory" else str(tmp_path / "home.db")
    return create_home(path, SeededEntropy("held").random_bytes)


def names(home: Home) -> list[str]:
    return [row[0] for row in home.db.read_cached(WAITING)]


def test_an_answer_is_held_until_its_table_is_written(home: Home) -> None:
    assert home.db.read_cached(WAITING) is home.db.read_cached(WAITING)
    before = home.db.read_cached(WAITING)
    with home.transaction():
        home.notices.open("some", "warn", "text", "mend", 1)
        assert home.db.read_cached(WAITING) is before, "another table"
        home.state.put("x1", 1)
        assert names(home) == ["x1"]
    assert names(home) == ["x1"]


def test_a_rollback_takes_back_what_is_held(home: Home) -> None:
    with suppress(RuntimeError), home.transaction():
        home.state.put_all({"x1": 1, "flag:a": 1})
        assert (home.state.get_int("x1"), home.state.list_suffixes("flag:")) == (1, ["a"])
        assert names(home) == ["x1"]
        raise RuntimeError
    assert (home.state.get_int("x1"), home.state.list_suffixes("flag:"), names(home)) == (0, [], [])


def test_a_part_that_fails_alone_takes_back_what_is_held(home: Home) -> None:
    with home.transaction():
        home.state.put("x1", 1)
        with suppress(RuntimeError), home.db.savepoint():
            home.state.put("x1", 2)
            home.state.put("x2", 2)
            assert (home.state.get_int("x1"), names(home)) == (2, ["x1", "x2"])
            raise RuntimeError
        assert (home.state.get_int("x1"), names(home)) == (1, ["x1"])


def test_another_process_is_heard(tmp_path: Path) -> None:
    path = str(tmp_path / "home.db")
    mine = create_home(path, SeededEntropy("held").random_bytes)
    other = open_home(path)
    assert (mine.state.get_int("x1"), mine.state.list_suffixes("flag:"), names(mine)) == (0, [], [])
    with other.transaction():
        other.state.put_all({"x1": 1, "flag:a": 1})
    assert (mine.state.get_int("x1"), mine.state.list_suffixes("flag:"), names(mine)) == (
        1,
        ["a"],
        ["x1"],
    )


def test_another_process_is_heard_after_a_glance_and_in_each_transaction(tmp_path: Path) -> None:
    path = str(tmp_path / "home.db")
    mine = create_home(path, SeededEntropy("held").random_bytes)
    other = open_home(path)
    for number in (1, 2):
        with mine.db.pin_data_version():
            assert mine.state.get_int("x1") == number - 1
            with other.transaction():
                other.state.put("x1", number)
            assert mine.state.get_int("x1") == number - 1, "one question is asked once"
            if number == 2:
                with mine.transaction():
                    assert (mine.state.get_int("x1"), names(mine)) == (2, ["x1"])
        assert (mine.state.get_int("x1"), names(mine)) == (number, ["x1"])


def test_two_stores_of_one_connection_agree(home: Home) -> None:
    twin = KeyValueStore(home.db)
    assert (twin.get_text("x1"), home.state.get_text("x1")) == (None, None)
    with home.transaction():
        home.state.put("x1", "one")
        assert twin.get_text("x1") == "one"
        twin.delete("x1")
    assert home.state.get_text("x1") is None


def test_flags_follow_what_is_put_and_forgotten(home: Home) -> None:
    with home.transaction():
        for word in ("b", "a", "c"):
            home.state.put(f"flag:{word}", 1)
            assert word in home.state.list_suffixes("flag:")
        home.state.delete("flag:b")
        assert home.state.list_suffixes("flag:") == ["a", "c"]
        assert home.state.list_suffixes("fla:") == []


def test_held_answers_are_bounded(home: Home) -> None:
    for number in range(1_000):
        home.db.read_cached("SELECT name FROM self WHERE name = ?", str(number))
    assert len(home.db._query_cache) <= 200


def test_a_transaction_asks_once_whether_others_wrote(tmp_path: Path) -> None:
    """Nobody else can write while it lasts; what they wrote before is seen in it."""
    path = str(tmp_path / "home.db")
    mine = create_home(path, SeededEntropy("held").random_bytes)
    other = open_home(path)
    assert (mine.state.get_int("x1"), names(mine)) == (0, [])
    with other.transaction():
        other.state.put("x1", 1)
    said: list[str] = []
    mine.db._connection.set_trace_callback(said.append)
    with mine.transaction():
        for _ in range(3):
            assert (mine.state.get_int("x1"), names(mine)) == (1, ["x1"])
        mine.state.put("x2", 2)
        assert names(mine) == ["x1", "x2"]
    assert said.count("PRAGMA data_version") == 1
    mine.db._connection.set_trace_callback(None)
    with other.transaction():
        other.state.delete("x1")
    assert names(mine) == ["x2"], "it is asked anew afterwards"
