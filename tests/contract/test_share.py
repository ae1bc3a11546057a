"""The contract of `Share`, tested on every backend. Rule ids are in `soma_registry.interface`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

import pytest

from soma_protocol.errors import (
    HomeError,
    MissingError,
    OversizedError,
    ShareError,
    ShareUnavailableError,
    SpecialFileError,
)
from soma_registry.interface import MAX_NAME_CHARS, MAX_PATH_CHARS, Entry, Share, content_digest
from tests.contract.rigs import Rig

UNSAFE_PATHS = [
    *(
        "/a",
        "a/",
        "a//b",
        ".",
        "..",
        "../a",
        "a/../b",
        "a/./b",
        "a b",
        "a\0b",
        "a\n",
        "a\\b",
        "a:b",
    ),
    *("ä", "dot.", "a/dot./b", "..a", "con", "NUL.json", "a/com1/b", "lpt9.x", "a" * 200),
    "/".join(["a" * 60] * 5),
]
SAFE_PATHS = ["a", "A-b_c.d", "console", "a.con", "com", "cot1", ".stignore", "-", "_", "a..b", "1"]

Operation = Callable[[Share, str], object]
FILE_OPERATIONS: dict[str, Operation] = {
    "read": lambda share, path: share.read(path, 9),
    "read_many": lambda share, path: raise_first(share.read_many([path], 9)),
    "read_range": lambda share, path: share.read_range(path, 0, 9),
    "write": lambda share, path: share.write(path, b"x"),
    "write_chunks": lambda share, path: share.write_chunks(path, [b"x", b"y"]),
    "remove": lambda share, path: share.remove(path),
}
FOLDER_OPERATIONS: dict[str, Operation] = {
    "list_entries": lambda share, path: share.list_entries(path, 9),
    "list_names": lambda share, path: share.list_names(path, 9),
    "remove_many": lambda share, path: share.remove_many(path, ["x"]),
    "make_folder": lambda share, path: share.make_folder(path),
}
ALL_OPERATIONS = {**FILE_OPERATIONS, **FOLDER_OPERATIONS}


def raise_first(results: list[bytes | ShareError | None]) -> bytes | None:
    if isinstance(results[0], ShareError):
        raise results[0]
    return results[0]


def parametrize_operations(table: dict[str, Operation]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("operate", table.values(), ids=table.keys())


class TestPaths:
    @parametrize_operations(ALL_OPERATIONS)
    def test_unsafe_shared_folder_path_raises_value_error(
        self, share: Share, operate: Operation
    ) -> None:
        """SHARE-1."""
        for path in UNSAFE_PATHS:
            with pytest.raises(ValueError, match="unsafe"):
                operate(share, path)
        assert share.list_names("", 99) == []

    @parametrize_operations({**FILE_OPERATIONS, "make_folder": FOLDER_OPERATIONS["make_folder"]})
    def test_empty_path_can_be_listed_but_not_read_written_removed_or_created(
        self, share: Share, operate: Operation
    ) -> None:
        """SHARE-1."""
        with pytest.raises(ValueError, match="unsafe"):
            operate(share, "")
        assert share.list_entries("", 9) == []

    def test_well_formed_relative_paths_are_accepted_in_the_shared_folder(
        self, share: Share
    ) -> None:
        """SHARE-1."""
        for path in [*SAFE_PATHS, "a" * MAX_NAME_CHARS]:
            share.write(path, path.encode())
            assert share.read(path, 200) == path.encode()
            share.remove(path)
        deep = "a/" * (MAX_PATH_CHARS // 2 - 1) + "bc"
        assert len(deep) == MAX_PATH_CHARS
        share.make_folder(deep)
        assert share.list_names(deep, 9) == []

    @parametrize_operations(ALL_OPERATIONS)
    def test_special_file_as_parent_folder_is_not_followed(
        self, rig: Rig, operate: Operation
    ) -> None:
        """SHARE-2, SHARE-15."""
        for name in ("one", "two", "three", "four"):  # The rig cycles through four kinds.
            rig.put_special(name)
            for path in (f"{name}/x", f"{name}/x/y"):
                with pytest.raises(SpecialFileError, match=name):
                    operate(rig.share, path)

    @parametrize_operations(ALL_OPERATIONS)
    def test_file_as_parent_folder_raises_special_file_error(
        self, share: Share, operate: Operation
    ) -> None:
        """SHARE-15."""
        share.write("file", b"x")
        with pytest.raises(SpecialFileError):
            operate(share, "file/x")


class TestListings:
    def test_truncated_folder_listing_returns_the_first_names_in_sorted_order(
        self, share: Share
    ) -> None:
        """SHARE-3."""
        share.make_folder("f")
        for name in ("b", "a10", "a9", "C", "_", "a"):
            share.write(f"f/{name}", b"x")
        assert share.list_names("f", 99) == ["C", "_", "a", "a10", "a9", "b"]
        assert share.list_names("f", 2) == ["C", "_"]
        assert share.list_entries("f", 2) == [Entry("C", 1), Entry("_", 1)]
        assert share.list_names("f", 0) == []
        assert share.list_entries("f", 0) == []

    def test_callers_ranking_function_orders_and_filters_a_folder_listing(
        self, share: Share
    ) -> None:
        """SHARE-3: each name is ranked once, before the limit applies."""
        share.make_folder("f")
        for name in ("b", "a10", "a9", "x1", "c"):
            share.write(f"f/{name}", b"x")
        ranked: list[str] = []

        def rank(name: str) -> tuple[bool, int] | None:
            ranked.append(name)
            return None if name == "c" else (name[0] != "x", int(name[1:] or 0))

        assert share.list_names("f", 3, rank) == ["x1", "b", "a9"]
        assert sorted(ranked) == ["a10", "a9", "b", "c", "x1"]
        assert share.list_entries("f", 2, rank) == [Entry("x1", 1), Entry("b", 1)]
        assert share.list_names("f", 9, lambda name: None) == []
        assert share.list_entries("f", 9, lambda name: "same") == share.list_entries("f", 9)

    def test_folder_listing_omits_hidden_and_unsafe_names_without_counting_them_toward_its_limit(
        self, rig: Rig
    ) -> None:
        """SHARE-3."""
        rig.share.make_folder("f")
        rig.put_unlisted("f")
        rig.share.write("f/z", b"x")
        assert rig.share.list_names("f", 1) == ["z"]
        assert rig.share.list_entries("f", 1) == [Entry("z", 1)]

    def test_ranking_function_sees_unsafe_file_names_but_cannot_add_them_to_the_listing(
        self, rig: Rig
    ) -> None:
        """SHARE-3."""
        rig.share.make_folder("f")
        rig.put_unlisted("f")
        rig.share.write("f/z", b"x")
        for listing in (rig.share.list_names, rig.share.list_entries):
            ranked: list[str] = []
            listed = listing("f", 9, lambda name, ranked=ranked: ranked.append(name) or name)  # type: ignore[misc]
            assert len(listed) == 1
            assert len(ranked) == len(set(ranked)) > 5
            assert {"z", ".core.1f", "a b"} < set(ranked)

    def test_folder_listing_gives_a_size_only_for_regular_files(self, rig: Rig) -> None:
        """SHARE-3."""
        rig.share.write("file", b"12345")
        rig.share.write("empty", b"")
        rig.share.make_folder("folder")
        rig.put_special("special")
        expected = [("empty", 0), ("file", 5), ("folder", None), ("special", None)]
        assert rig.share.list_entries("", 9) == expected
        assert rig.share.list_names("", 9) == [name for name, _ in expected]

    def test_listing_non_folder_raises(self, rig: Rig) -> None:
        """SHARE-15."""
        rig.share.write("file", b"x")
        rig.put_special("special")
        for listing in (rig.share.list_entries, rig.share.list_names):
            for path in ("file", "special"):
                with pytest.raises(SpecialFileError):
                    listing(path, 9)
            with pytest.raises(MissingError):
                listing("missing", 9)


class TestReading:
    @pytest.mark.parametrize("data", [b"", b"\0", b"\r\n\x1a", bytes(range(256)) * 9000])
    def test_read_returns_written_bytes(self, share: Share, data: bytes) -> None:
        """SHARE-5."""
        share.write("a", data)
        assert share.read("a", len(data)) == data

    def test_read_rejects_folders_and_special_files(self, rig: Rig) -> None:
        """SHARE-2, SHARE-5, SHARE-15."""
        rig.share.make_folder("folder")
        for name in ("one", "two", "three", "four"):
            rig.put_special(name)
        for name in ("folder", "one", "two", "three", "four"):
            with pytest.raises(SpecialFileError, match=name):
                rig.share.read(name, 9)

    def test_file_at_read_size_limit_can_be_read_but_larger_one_cannot(self, share: Share) -> None:
        """SHARE-5."""
        share.write("a", b"12345")
        assert share.read("a", 5) == b"12345"
        with pytest.raises(OversizedError, match=r"\b4 bytes"):
            share.read("a", 4)

    def test_missing_file_or_parent_raises_missing_error(self, share: Share) -> None:
        """SHARE-15."""
        share.make_folder("f")
        for path in ("a", "f/a", "g/a", "g/h/a"):
            with pytest.raises(MissingError, match=path):
                share.read(path, 9)

    def test_read_many_follows_changes_to_one_name_in_many_folders(self, rig: Rig) -> None:
        """SHARE-5."""
        share = rig.share
        paths = [f"p/{number}/state" for number in range(20)]
        for path in paths[:10]:
            share.make_folder(path.removesuffix("/state"))
            share.write(path, b"old")
        assert share.read_many(paths, 9)[:10] == [b"old"] * 10
        share.write(paths[0], b"")
        share.write(paths[1], bytes(70_000))
        share.write(paths[2], bytes(70_001))
        for path in (paths[3], paths[4], "p/5", "p/6"):
            share.remove(path)
        rig.put_special(paths[4])
        share.write("p/6", b"not a folder")
        results = share.read_many(paths, 70_000, [content_digest(b"old")] * 20)
        assert results[:2] == [b"", bytes(70_000)]
        assert isinstance(results[2], OversizedError)
        assert list(map(type, results[3:7])) == [MissingError, SpecialFileError] * 2
        assert results[7:10] == [None] * 3
        assert set(map(type, results[10:])) == {MissingError}

    def test_read_many_returns_results_and_errors_in_request_order(self, rig: Rig) -> None:
        """SHARE-5."""
        share = rig.share
        share.make_folder("p/b/c")
        for path in ("p/a", "p/b/c/d", "p/b/e", "top"):
            share.write(path, path.encode())
        rig.put_special("p/link")
        paths = [
            "p/a",
            "p/link",
            "p/b/c/d",
            "p/link/x",
            "p/b/e",
            "p",
            "p/no",
            "p/a/x",
            "top",
            "p/a",
        ]
        answers = [
            answer if isinstance(answer, bytes) else type(answer)
            for answer in share.read_many(paths, 6)
        ]
        special = SpecialFileError
        oversized = OversizedError
        assert answers == [
            *(b"p/a", special, oversized, special, b"p/b/e"),
            *(special, MissingError, special, b"top", b"p/a"),
        ]
        assert share.read_many([], 9) == []

    def test_batch_read_returns_none_for_file_whose_hash_the_caller_already_has(
        self, share: Share
    ) -> None:
        """SHARE-5."""
        share.write("same", b"same content")
        share.write("new", b"new content")
        same = content_digest(b"same content")
        old = content_digest(b"old content")
        paths = ["same", "new", "missing", "same", "same"]
        results = share.read_many(paths, 12, [same, old, old, None, old])
        assert results[:2] == [None, b"new content"]
        assert isinstance(results[2], MissingError)
        assert results[3:] == [b"same content"] * 2
        assert isinstance(share.read_many(["same"], 11, [same])[0], OversizedError)

    def test_batch_read_with_known_hashes_requires_exactly_one_per_path(self, share: Share) -> None:
        """SHARE-5."""
        with pytest.raises(ValueError, match=r"shorter|longer"):
            share.read_many(["a", "b"], 9, [None])
        with pytest.raises(ValueError, match=r"shorter|longer"):
            share.read_many(["a"], 9, [])

    def test_read_range_returns_slice_truncated_at_end_of_file(self, share: Share) -> None:
        """SHARE-5."""
        share.write("a", b"0123456789")
        parts = [share.read_range("a", offset, 4) for offset in (0, 4, 8, 10, 99)]
        assert parts == [b"0123", b"4567", b"89", b"", b""]
        assert share.read_range("a", 2, 0) == b""
        with pytest.raises(MissingError, match="no/such"):
            share.read_range("no/such", 0, 4)

    def test_read_range_rejects_folders_and_special_files(self, rig: Rig) -> None:
        """SHARE-5, SHARE-2."""
        rig.share.make_folder("folder")
        for name in ("one", "two", "three", "four"):
            rig.put_special(name)
        for name in ("folder", "one", "two", "three", "four"):
            with pytest.raises(SpecialFileError, match=name):
                rig.share.read_range(name, 0, 9)


class TestWriting:
    def test_writing_a_file_in_chunks_gives_same_result_as_writing_it_at_once(
        self, rig: Rig
    ) -> None:
        """SHARE-11."""
        share = rig.share
        share.write_chunks("a", [])
        assert share.read("a", 9) == b""
        share.write_chunks("a", (bytes([byte]) * 3 for byte in range(65, 68)))
        assert share.read("a", 9) == b"AAABBBCCC"
        rig.put_special("special")
        share.write_chunks("special", [b"mine"])
        assert share.read("special", 9) == b"mine"
        share.make_folder("f")
        with pytest.raises(SpecialFileError):
            share.write_chunks("f", [b"x"])
        with pytest.raises(MissingError, match="no/such"):
            share.write_chunks("no/such", [b"x"])
        assert share.list_names("", 9) == ["a", "f", "special"]

    def test_error_while_producing_chunks_aborts_the_write_and_changes_nothing(
        self, share: Share
    ) -> None:
        """SHARE-11."""
        share.write("a", b"old")

        def failing() -> Iterator[bytes]:
            yield b"new"
            raise HomeError("the disk of the home is gone")

        with pytest.raises(HomeError):
            share.write_chunks("a", failing())
        assert share.read("a", 9) == b"old"
        share.make_folder("f")
        with pytest.raises(HomeError):
            share.write_chunks("f/new", failing())
        share.remove("f")

    def test_write_creates_and_replaces_file(self, share: Share) -> None:
        """SHARE-9."""
        share.write("a", b"a longer first content")
        share.write("a", b"second")
        assert share.read("a", 99) == b"second"
        assert share.list_names("", 9) == ["a"]

    def test_write_does_not_create_parent_folders(self, share: Share) -> None:
        """SHARE-15."""
        for path in ("f/a", "f/g/a"):
            with pytest.raises(MissingError, match=path):
                share.write(path, b"x")
        assert share.list_names("", 9) == []

    def test_write_replaces_special_files(self, rig: Rig) -> None:
        """SHARE-11."""
        for name in ("one", "two", "three", "four"):
            rig.put_special(name)
            rig.share.write(name, b"mine")
            assert rig.share.read(name, 9) == b"mine"

    def test_write_onto_folder_fails_and_keeps_folder(self, share: Share) -> None:
        """SHARE-11."""
        share.make_folder("f")
        share.make_folder("g/h")
        for path in ("f", "g"):
            with pytest.raises(SpecialFileError):
                share.write(path, b"x")
        assert share.list_names("", 9) == ["f", "g"]
        assert share.list_names("g", 9) == ["h"]

    def test_remove_deletes_files_folders_and_special_files(self, rig: Rig) -> None:
        """SHARE-11."""
        share = rig.share
        share.write("file", b"x")
        share.make_folder("empty")
        share.make_folder("full/deep/er")
        share.write("full/deep/file", b"x")
        share.write("neighbour", b"x")
        rig.put_special("full/deep/special")
        rig.put_unlisted("full")
        rig.put_special("special")
        for path in ("file", "empty", "full", "special"):
            share.remove(path)
        assert share.list_names("", 9) == ["neighbour"]
        with pytest.raises(MissingError):
            share.remove("file")

    def test_remove_many_deletes_hidden_and_unsafe_names(self, rig: Rig) -> None:
        """SHARE-11: the caller learns these names through the listing's rank function."""
        share = rig.share
        all_names = list[str]()
        share.make_folder("f/full/deep")
        rig.put_unlisted("f")
        rig.put_unlisted("f/full")
        rig.put_special("f/special")
        for path in ("f/kept", "neighbour"):
            share.write(path, b"x")
        share.list_names("f", 1, all_names.append)
        all_names.remove("kept")
        assert share.remove_many("f", ["missing", *all_names, *all_names]) == len(all_names)
        remaining = list[str]()
        share.list_names("f", 1, remaining.append)
        assert remaining == ["kept"]
        assert share.read("neighbour", 9) == b"x"
        assert share.remove_many("f", []) == 0
        with pytest.raises(MissingError):
            share.remove_many("g", ["x"])

    @pytest.mark.parametrize("name", ["", ".", "..", "../neighbour", "a/b", "/", "a\0b"])
    def test_batch_removal_rejects_path_traversal_before_deleting_anything(
        self, share: Share, name: str
    ) -> None:
        """SHARE-11."""
        for path in ("f/a/b", "f/c", "neighbour"):
            share.make_folder(path.rpartition("/")[0] or "f")
            share.write(path, b"x")
        with pytest.raises(ValueError, match=re.escape(repr(name))):
            share.remove_many("f", ["c", name])
        assert share.read("f/c", 9) == share.read("f/a/b", 9) == share.read("neighbour", 9) == b"x"

    def test_make_folder_creates_parents_and_is_idempotent(self, share: Share) -> None:
        """SHARE-11."""
        share.make_folder("a/b/c")
        share.write("a/b/c/x", b"x")
        share.make_folder("a/b/c", shared=True)
        share.make_folder("a")
        assert share.read("a/b/c/x", 9) == b"x"

    def test_make_folder_does_not_replace_files(self, rig: Rig) -> None:
        """SHARE-15."""
        rig.share.write("file", b"x")
        rig.put_special("special")
        for path in ("file", "special", "file/a", "special/a"):
            with pytest.raises(SpecialFileError):
                rig.share.make_folder(path)
        assert rig.share.read("file", 9) == b"x"


class TestRoot:
    @parametrize_operations(ALL_OPERATIONS)
    def test_missing_shared_folder_is_reported_unavailable_and_not_recreated(
        self, rig: Rig, operate: Operation
    ) -> None:
        """SHARE-15."""
        rig.share.make_folder("f")
        rig.share.write("a", b"x")
        rig.set_gone(True)
        for path in ("a", "f/a", "b/c/d"):
            with pytest.raises(ShareUnavailableError):
                operate(rig.share, path)
        with pytest.raises(ShareUnavailableError):
            rig.share.list_names("", 9)
        rig.set_gone(False)
        assert rig.share.list_names("", 9) == ["a", "f"]


def test_shared_folder_read_errors_are_one_line_that_starts_with_the_path(rig: Rig) -> None:
    """SHARE-15."""
    rig.share.make_folder("folder")
    rig.put_special("special")
    rig.share.write("large", b"12345")
    for path in ("folder", "special", "large", "missing"):
        with pytest.raises(ShareError) as caught:
            rig.share.read(path, 4)
        assert str(caught.value).startswith(f"{path}: ")
        assert "\n" not in str(caught.value)
