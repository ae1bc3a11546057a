"""The totals and notes below a diff."""

from __future__ import annotations

import pytest

from peer.coding.code.merging.diff import FileDiff, TaskDiff
from peer.coding.code.views.diff import format_diff, summarize_diff


@pytest.mark.parametrize(("second_path", "is_repeated"), [("a", True), ("b", False)])
def test_repeated_path_is_explained_and_not_counted_as_two_files(
    second_path: str, is_repeated: bool
) -> None:
    files = tuple(
        FileDiff(path, path, "modified", None, 1, 0, is_binary=False, affects_check=False)
        for path in ("a", second_path)
    )
    diff = TaskDiff(("first", "second"), None, None, files, {}, ())
    assert ("2 files" in summarize_diff(diff)) != is_repeated
    assert ("may conflict" in "".join(format_diff(diff, with_patches=False))) == is_repeated
