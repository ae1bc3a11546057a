"""Tests that each `FaultyShare` fault has its effect on exactly the selected calls."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from soma_protocol.errors import (
    MissingError,
    ShareDeniedError,
    ShareError,
    ShareFullError,
    ShareUnavailableError,
)
from soma_registry.interface import Share
from soma_registry.memory import MemoryShare
from tests.simulation.simulator.drive import Killed
from tests.support.faulty_share import (
    CONFLICT_SUFFIX,
    FAULT_NAMES,
    OPERATIONS,
    Call,
    Fault,
    FaultyShare,
)


@pytest.fixture
def memory() -> MemoryShare:
    memory = MemoryShare()
    memory.make_folder("p/a")
    memory.make_folder("p/b")
    memory.write("p/a/one", b"12345678")
    memory.write("p/b/one", b"abcdefgh")
    return memory


CALLS_BY_OPERATION: dict[str, Callable[[Share], object]] = {
    "read": lambda share: share.read("p/a/one", 99),
    "read_part": lambda share: share.read_range("p/a/one", 2, 4),
    "entries": lambda share: share.list_entries("p/a", 9),
    "names": lambda share: share.list_names("p/a", 9),
    "place": lambda share: share.write("p/a/two", b"abcd"),
    "place_file": lambda share: share.write_chunks("p/a/three", [b"ab", b"cd"]),
    "remove": lambda share: share.remove("p/a/one"),
    "make_folder": lambda share: share.make_folder("p/c"),
}
assert tuple(CALLS_BY_OPERATION) == OPERATIONS


def read_tree(share: Share, folder: str = "") -> dict[str, bytes | None]:
    """Return every path in a shared folder with its content, or None for a folder."""
    entries: dict[str, bytes | None] = {}
    for name, size in share.list_entries(folder, 99):
        path = f"{folder}/{name}".lstrip("/")
        entries[path] = None if size is None else share.read(path, 99)
        if size is None:
            entries |= read_tree(share, path)
    return entries


def test_fault_injecting_folder_without_faults_only_records_calls(memory: MemoryShare) -> None:
    share = FaultyShare(memory)
    for operate in CALLS_BY_OPERATION.values():
        operate(share)
    assert share.read_many(["p/b/one", "p/no"], 99)[0] == b"abcdefgh"
    assert share.calls == [
        *(("read", "p/a/one"), ("read_part", "p/a/one"), ("entries", "p/a"), ("names", "p/a")),
        *(("place", "p/a/two"), ("place_file", "p/a/three"), ("remove", "p/a/one")),
        *(("make_folder", "p/c"), ("read", "p/b/one"), ("read", "p/no")),
    ]
    assert share.injected == []


@pytest.mark.parametrize("op", OPERATIONS)
@pytest.mark.parametrize(
    ("name", "error"),
    [
        ("unavailable", ShareUnavailableError),
        ("denied", ShareDeniedError),
        ("missing", MissingError),
        ("full", ShareFullError),
    ],
)
def test_error_fault_raises_before_the_call_has_any_effect(
    memory: MemoryShare, op: str, name: str, error: type[ShareError]
) -> None:
    before = read_tree(memory)
    share = FaultyShare(memory, [Fault(name=name)])
    if name == "full" and op not in ("place", "place_file", "make_folder"):
        CALLS_BY_OPERATION[op](share)  # A full drive does not refuse this operation.
        assert share.injected == []
        return
    with pytest.raises(error, match=f"injected {name}"):
        CALLS_BY_OPERATION[op](share)
    assert read_tree(memory) == before
    CALLS_BY_OPERATION[op](share)
    assert [call.op for call, _ in share.injected] == [op]


class TestFaultSelection:
    def read_repeatedly(self, share: Share, path: str = "p/a/one", count: int = 6) -> str:
        """Read a path repeatedly and return "." for each success and "x" for each error."""
        answers = share.read_many([path] * count, 99)
        return "".join("x" if isinstance(answer, ShareError) else "." for answer in answers)

    @pytest.mark.parametrize(
        ("at", "times", "expected"),
        [
            (1, 1, "x....."),
            (3, 1, "..x..."),
            (2, 3, ".xxx.."),
            (4, -1, "...xxx"),
            (1, 0, "......"),
        ],
    )
    def test_injected_fault_starts_at_given_call_and_repeats_given_number_of_times(
        self, memory: MemoryShare, at: int, times: int, expected: str
    ) -> None:
        share = FaultyShare(memory, [Fault(name="unavailable", at=at, times=times)])
        assert self.read_repeatedly(share) == expected

    def test_fault_counts_only_calls_matching_its_operation_and_path(
        self, memory: MemoryShare
    ) -> None:
        share = FaultyShare(memory, [Fault(name="denied", op="read", path="p/b/*", at=2)])
        share.list_names("p/b", 9)
        assert self.read_repeatedly(share) == "......"
        assert self.read_repeatedly(share, "p/b/one") == ".x...."

    def test_first_listed_fault_applies_when_several_are_due(self, memory: MemoryShare) -> None:
        faults = [Fault(name="denied", at=2), Fault(name="unavailable", times=3)]
        share = FaultyShare(memory, faults)
        answers = share.read_many(["p/a/one"] * 4, 99)
        assert [type(answer) for answer in answers] == [
            *(ShareUnavailableError, ShareDeniedError, ShareUnavailableError, bytes)
        ]
        assert [fault.name for _, fault in share.injected] == [
            "unavailable",
            "denied",
            "unavailable",
        ]

    def test_same_injected_faults_give_identical_results(self, memory: MemoryShare) -> None:
        faults = [Fault(name="damaged", at=2), Fault(name="stale", at=3), Fault(name="hidden")]
        results = [
            [str(FaultyShare(memory, faults).read_many(["p/a/one"] * 5, 99)) for _ in range(2)]
        ]
        assert results[0][0] == results[0][1]


class TestWriting:
    def test_torn_write_stores_half_the_data_and_raises(self, memory: MemoryShare) -> None:
        share = FaultyShare(memory, [Fault(name="torn")])
        with pytest.raises(ShareUnavailableError):
            share.write("p/a/one", b"ABCDEFG")
        assert memory.read("p/a/one", 99) == b"ABC"

    def test_lost_write_reports_success_without_changing_anything(
        self, memory: MemoryShare
    ) -> None:
        before = read_tree(memory)
        share = FaultyShare(memory, [Fault(name="lost", times=-1)])
        for op in ("place", "remove", "make_folder"):
            CALLS_BY_OPERATION[op](share)
        assert read_tree(memory) == before
        assert len(share.injected) == 3

    def test_conflict_fault_keeps_replaced_content_as_conflict_copy(
        self, memory: MemoryShare
    ) -> None:
        share = FaultyShare(memory, [Fault(name="conflict_copy", times=-1)])
        share.write("p/a/x.json", b"first")
        share.write("p/a/one", b"new")
        assert memory.read(f"p/a/x{CONFLICT_SUFFIX}.json", 99) == b"first"
        assert memory.read("p/a/x.json", 99) == b"first"
        assert memory.read(f"p/a/one{CONFLICT_SUFFIX}", 99) == b"12345678"
        assert memory.read("p/a/one", 99) == b"new"


class TestReading:
    def test_damaged_read_changes_one_byte_but_not_the_stored_file(
        self, memory: MemoryShare
    ) -> None:
        share = FaultyShare(memory, [Fault(name="damaged", times=-1)])
        data = share.read("p/a/one", 99)
        assert len(data) == 8
        assert sum(a != b for a, b in zip(data, b"12345678", strict=True)) == 1
        memory.write("p/a/empty", b"")
        assert share.read("p/a/empty", 99) == b""
        assert memory.read("p/a/one", 99) == b"12345678"

    def test_stale_read_returns_previous_content(self, memory: MemoryShare) -> None:
        share = FaultyShare(memory, [Fault(name="stale", at=2, times=2)])
        share.write("p/a/one", b"v1")
        share.write("p/a/one", b"v2")
        assert [share.read("p/a/one", 99) for _ in range(4)] == [b"v2", b"v1", b"v1", b"v2"]

    def test_stale_read_returns_old_content_after_external_change_or_removal(
        self, memory: MemoryShare
    ) -> None:
        share = FaultyShare(memory, [Fault(name="stale", at=2, times=2)])
        assert share.read("p/a/one", 99) == b"12345678"
        memory.write("p/a/one", b"v2")
        assert share.read("p/a/one", 99) == b"12345678"
        memory.remove("p/a/one")
        assert share.read("p/a/one", 99) == b"12345678"
        with pytest.raises(MissingError):
            share.read("p/a/one", 99)

    def test_stale_read_can_return_empty_previous_content(self, memory: MemoryShare) -> None:
        share = FaultyShare(memory, [Fault(name="stale", times=-1)])
        share.write("p/a/one", b"")
        share.write("p/a/one", b"v2")
        assert share.read("p/a/one", 99) == b""

    def test_stale_read_without_history_returns_current_state(self, memory: MemoryShare) -> None:
        share = FaultyShare(memory, [Fault(name="stale", times=-1)])
        assert share.read("p/a/one", 99) == b"12345678"
        with pytest.raises(MissingError):
            share.read("p/a/never", 99)

    def test_hidden_file_is_missing_from_reads_and_listings(self, memory: MemoryShare) -> None:
        memory.write("p/a/two", b"x")
        memory.write("top", b"x")
        share = FaultyShare(memory, [Fault(name="hidden", path="*o[np]*", times=-1)])
        assert share.list_names("p/a", 9) == ["two"]
        assert share.list_entries("p/a", 9) == [("two", 1)]
        assert share.list_names("", 9) == ["p"]
        with pytest.raises(MissingError):
            share.read("p/a/one", 99)
        assert share.read("p/a/two", 99) == b"x"
        share.remove("p/a/one")
        assert memory.list_names("p/a", 9) == ["two"]

    def test_file_hiding_fault_is_used_up_only_by_listings_that_contain_the_file(
        self, memory: MemoryShare
    ) -> None:
        share = FaultyShare(memory, [Fault(name="hidden", op="names", path="p/a/one", at=2)])
        assert share.list_names("p/b", 9) == ["one"]
        assert [share.list_names("p/a", 9) for _ in range(3)] == [["one"], [], ["one"]]
        assert [call for call, _ in share.injected] == [("names", "p/a")]


class TestKills:
    @pytest.mark.parametrize("op", OPERATIONS)
    def test_kill_fault_before_a_folder_call_prevents_it_and_after_it_lets_it_complete(
        self, memory: MemoryShare, op: str
    ) -> None:
        before = read_tree(memory)
        with pytest.raises(Killed):
            CALLS_BY_OPERATION[op](FaultyShare(memory, [Fault(name="kill_before")]))
        assert read_tree(memory) == before
        with pytest.raises(Killed):
            CALLS_BY_OPERATION[op](FaultyShare(memory, [Fault(name="kill_after")]))
        assert (read_tree(memory) != before) == (
            op in ("place", "place_file", "remove", "make_folder")
        )

    def test_simulated_kill_during_a_write_leaves_half_written_file(
        self, memory: MemoryShare
    ) -> None:
        with pytest.raises(Killed):
            FaultyShare(memory, [Fault(name="kill_torn")]).write("p/a/two", b"abcd")
        assert memory.read("p/a/two", 99) == b"ab"
        with pytest.raises(Killed):
            FaultyShare(memory, [Fault(name="kill_torn")]).write_chunks("p/a/two", [b"ef", b"gh"])
        assert memory.read("p/a/two", 99) == b"ef"

    def test_simulated_kill_is_configurable_and_not_caught_by_except_exception(
        self, memory: MemoryShare
    ) -> None:
        def exit_now() -> None:
            raise SystemExit(9)

        share = FaultyShare(memory, [Fault(name="kill_before")], kill=exit_now)
        with pytest.raises(SystemExit):
            share.read_many(["p/a/one"], 99)
        assert not issubclass(Killed, Exception)

    def test_simulated_kill_can_interrupt_a_program_at_each_of_its_folder_calls(self) -> None:
        """This is the intended use: record the calls once, then kill at each one."""

        def run(share: Share) -> None:
            share.make_folder("f")
            for name in ("a", "b"):
                share.write(f"f/{name}", name.encode())
            share.remove("f/a")

        counted = FaultyShare(MemoryShare())
        run(counted)
        for at in range(1, len(counted.calls) + 1):
            memory = MemoryShare()
            share = FaultyShare(memory, [Fault(name="kill_before", at=at)])
            with pytest.raises(Killed):
                run(share)
            assert share.calls == counted.calls[:at]
            run(memory)
            assert memory.list_names("f", 9) == ["b"]


def test_slow_fault_waits_using_the_injected_sleep_function(memory: MemoryShare) -> None:
    waited: list[float] = []
    share = FaultyShare(memory, [Fault(name="slow", seconds=46.0)], sleep=waited.append)
    assert share.read("p/a/one", 99) == b"12345678"
    assert waited == [46.0]
    assert FaultyShare(memory, [Fault(name="slow")]).list_names("", 9) == ["p"]


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ({"name": "tron"}, "'tron'"),
        ({"name": "torn", "op": "read"}, "'torn'.*'read'"),
        ({"name": "torn", "op": "write"}, "'torn'.*'write'"),
        ({"name": "torn", "at": 0}, "not 0 and 1"),
        ({"name": "torn", "times": -2}, "not 1 and -2"),
    ],
)
def test_invalid_fault_definition_raises_value_error(fault: dict[str, str], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        Fault(**fault)  # type: ignore[arg-type]


def test_fault_definitions_and_recorded_folder_calls_compare_by_value() -> None:
    assert {Fault(name=name) for name in FAULT_NAMES} == {Fault(name=name) for name in FAULT_NAMES}
    assert Call("read", "a") == ("read", "a")
