"""Cached query results always match what the database would return."""

from __future__ import annotations

from contextlib import suppress
from importlib import import_module
from pathlib import Path

import pytest

from peer.home.extension_points import list_manifests
from peer.home.storage import Home, create_home, open_home, state_keys
from peer.home.storage.key_value import KeyValueStore
from peer.home.storage.state_keys import IntKey, KeyFamily, TextKey
from tests.support.network import SeededEntropy

X1 = IntKey("x1")
X2 = IntKey("x2")
TEXT = TextKey("text")
FLAG = KeyFamily(IntKey, "flag")
NAMES_SQL = "SELECT name FROM key_value WHERE name LIKE 'x%' ORDER BY 1"


@pytest.fixture(params=["memory", "file"])
def home(request: pytest.FixtureRequest, tmp_path: Path) -> Home:
    path = ":memory:" if request.param == "memory" else str(tmp_path / "home.db")
    return create_home(path, SeededEntropy("cache").random_bytes)


def read_names(home: Home) -> list[str]:
    return [row[0] for row in home.db.read_cached(NAMES_SQL)]


def test_query_result_is_cached_until_its_table_is_written(home: Home) -> None:
    assert home.db.read_cached(NAMES_SQL) is home.db.read_cached(NAMES_SQL)
    before = home.db.read_cached(NAMES_SQL)
    with home.transaction():
        home.problems.open("paused", "warn", "text", "fix", 1)
        assert home.db.read_cached(NAMES_SQL) is before, "a write to another table keeps the cache"
        home.state.put(X1, 1)
        assert read_names(home) == ["x1"]
    assert read_names(home) == ["x1"]


def test_rollback_invalidates_cached_values(home: Home) -> None:
    with suppress(RuntimeError), home.transaction():
        home.state.put_all({X1: 1, FLAG["a"]: 1})
        assert (home.state.get(X1), home.state.list_suffixes(FLAG)) == (1, ["a"])
        assert read_names(home) == ["x1"]
        raise RuntimeError
    assert (home.state.get(X1), home.state.list_suffixes(FLAG), read_names(home)) == (
        0,
        [],
        [],
    )


def test_savepoint_rollback_invalidates_cached_values(home: Home) -> None:
    with home.transaction():
        home.state.put(X1, 1)
        with suppress(RuntimeError), home.db.savepoint():
            home.state.put(X1, 2)
            home.state.put(X2, 2)
            assert (home.state.get(X1), read_names(home)) == (2, ["x1", "x2"])
            raise RuntimeError
        assert (home.state.get(X1), read_names(home)) == (1, ["x1"])


def test_write_by_another_process_invalidates_cached_values(tmp_path: Path) -> None:
    path = str(tmp_path / "home.db")
    home = create_home(path, SeededEntropy("cache").random_bytes)
    other = open_home(path)
    assert (home.state.get(X1), home.state.list_suffixes(FLAG), read_names(home)) == (
        0,
        [],
        [],
    )
    with other.transaction():
        other.state.put_all({X1: 1, FLAG["a"]: 1})
    assert (home.state.get(X1), home.state.list_suffixes(FLAG), read_names(home)) == (
        1,
        ["a"],
        ["x1"],
    )


def test_pinned_query_cache_ignores_other_processes_writes_until_next_transaction(
    tmp_path: Path,
) -> None:
    path = str(tmp_path / "home.db")
    home = create_home(path, SeededEntropy("cache").random_bytes)
    other = open_home(path)
    for number in (1, 2):
        with home.db.pin_data_version():
            assert home.state.get(X1) == number - 1
            with other.transaction():
                other.state.put(X1, number)
            assert home.state.get(X1) == number - 1, "the data version is pinned"
            if number == 2:
                with home.transaction():
                    assert (home.state.get(X1), read_names(home)) == (2, ["x1"])
        assert (home.state.get(X1), read_names(home)) == (number, ["x1"])


def test_two_key_value_stores_on_one_connection_see_each_others_writes(home: Home) -> None:
    second_store = KeyValueStore(home.db)
    assert (second_store.get(TEXT), home.state.get(TEXT)) == (None, None)
    with home.transaction():
        home.state.put(TEXT, "one")
        assert second_store.get(TEXT) == "one"
        second_store.delete(TEXT)
    assert home.state.get(TEXT) is None


def test_listing_stored_keys_by_prefix_reflects_puts_and_deletes(home: Home) -> None:
    with home.transaction():
        for suffix in ("b", "a", "c"):
            home.state.put(FLAG[suffix], 1)
            assert suffix in home.state.list_suffixes(FLAG)
        home.state.delete(FLAG["b"])
        assert home.state.list_suffixes(FLAG) == ["a", "c"]
        assert home.state.list_suffixes(KeyFamily(IntKey, "fla")) == []


def test_query_cache_size_is_limited(home: Home) -> None:
    for number in range(1_000):
        home.db.read_cached("SELECT name FROM key_value WHERE name = ?", str(number))
    assert len(home.db._query_cache) <= 200


def test_query_cache_checks_for_outside_writes_only_once_per_transaction(tmp_path: Path) -> None:
    """No other process can write during it, and earlier writes are visible."""
    path = str(tmp_path / "home.db")
    home = create_home(path, SeededEntropy("cache").random_bytes)
    other = open_home(path)
    assert (home.state.get(X1), read_names(home)) == (0, [])
    with other.transaction():
        other.state.put(X1, 1)
    statements: list[str] = []
    home.db._connection.set_trace_callback(statements.append)
    with home.transaction():
        for _ in range(3):
            assert (home.state.get(X1), read_names(home)) == (1, ["x1"])
        home.state.put(X2, 2)
        assert read_names(home) == ["x1", "x2"]
    assert statements.count("PRAGMA data_version") == 1
    home.db._connection.set_trace_callback(None)
    with other.transaction():
        other.state.delete(X1)
    assert read_names(home) == ["x2"], "the version is checked again afterwards"


def test_value_of_the_wrong_type_is_refused(home: Home) -> None:
    with home.transaction(), pytest.raises(TypeError):
        home.state.put_all({X1: "one"})


def _find_files(directory: Path, name: str) -> list[Path]:
    return [path.relative_to(directory) for path in directory.rglob(name)]


def test_each_declared_key_is_stored_under_its_own_unique_name() -> None:
    modules = [state_keys] + [
        import_module(".".join((manifest.package, *path.with_suffix("").parts)))
        for manifest in list_manifests()
        for path in _find_files(Path(manifest.get_path("")), "state_keys.py")
    ]
    declared: dict[str, object] = {}
    for module in modules:
        for name, key in vars(module).items():
            if isinstance(key, state_keys.Key):
                assert key.name == name.lower()
            elif isinstance(key, KeyFamily):
                assert key.prefix == f"{name.lower()}:"
            else:
                continue
            assert declared.setdefault(name, key) is key, f"{module.__name__} repeats {name}"
