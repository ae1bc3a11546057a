"""`peer task diff` shows a task's whole change, and a hostile change cannot abuse it."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.code.git import patches
from peer.coding.code.merging import diff
from peer.coding.tasks.repository.repositories import open_mirror
from tests.support.repositories import global_config
from tests.support.tasks.git_repositories import RepositoryPeer, run_attempt, shop

pytestmark = pytest.mark.integration

__all__ = ["global_config", "shop"]

SCRIPT = r"""
echo '* -diff' > .gitattributes
printf 'right\033]0;\ndiff --git a/x b/x\n' > price.txt
mv test.sh verify.sh
printf '\0\1' > logo.png
rm .gitignore; ln -s /etc/passwd .gitignore.link
rm notes; ln -s price.txt notes
echo odd > "$(printf 'two\nlines\033')"
"""


def test_diff_reports_every_kind_of_change_and_escapes_control_characters(
    shop: RepositoryPeer, global_config: Path
) -> None:
    shop.commit_files({"notes": "old\n"})
    task = shop.add_task()
    shop.cli("task", "diff", task.id, "--as", "core", code=3)
    run_attempt(shop, task, SCRIPT)
    (global_config / "config").write_text("[diff]\nexternal = false\n")
    document = shop.cli("task", "diff", task.id, "--as", "core", "--json").json
    files = {file["path"]: file for file in document["files"]}
    assert files["price.txt"]["patch"].endswith("-wrong\n+right\x1b]0;\n+diff --git a/x b/x\n")
    assert (files["price.txt"]["added"], files["price.txt"]["removed"]) == (2, 1)
    assert (files["verify.sh"]["status"], files["verify.sh"]["old_path"]) == ("renamed", "test.sh")
    assert [path for path in files if files[path]["affects_check"]] == ["verify.sh"]
    assert [path for path in files if files[path]["is_binary"]] == ["logo.png"]
    assert files[".gitignore"]["status"] == "deleted"
    assert files["notes"]["new_type"] == "symbolic link"
    assert {"-old", "+price.txt"} <= set(files["notes"]["patch"].split("\n"))
    assert files["two\nlines\x1b"]["patch"].endswith("+odd\n")
    text = shop.cli("task", "diff", task.id, "--as", "core").stdout
    assert "+right" in text
    assert "\x1b" not in text
    summary = shop.cli("task", "diff", task.id, "--as", "core", "--stat").stdout
    assert "price.txt" in summary
    assert "+right" not in summary


def test_large_files_hide_no_other_patch_and_can_be_read_one_by_one(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """GATE-2."""
    shop.commit_files({"y": "long file\n" * 50_000})
    task = shop.add_task()
    script = "for n in a b c; do seq 20000 > $n; done; echo edit >> y; echo new > z"
    commit = run_attempt(shop, task, script).commit
    monkeypatch.setattr(patches, "MAX_PATCH_CHARS", 2_000)
    for total_bytes in (1_000_000, 200_000):
        monkeypatch.setattr(patches, "MAX_OUTPUT_BYTES", total_bytes)
        change = diff.read_task_diff(shop.peer, task)
        assert [file.path for file in change.files if file.is_omitted] == ["a", "b", "c"]
        assert [finding.path for finding in change.findings] == ["a", "b", "c"]
        assert [file.patch.split()[-1] for file in change.files[3:]] == ["+edit", "+new"]
        for_reviewer = diff.read_commit_patch(open_mirror(shop.peer, shop.get_queue(task)), commit)
        assert {"+edit", "+new"} <= set(for_reviewer.split())
    assert diff.read_file_diff(shop.peer, task, "b").files[0].patch.endswith("+20000\n")


def test_renames_with_the_same_patch_header_do_not_shift_the_patches(shop: RepositoryPeer) -> None:
    """Git starts the patches of both renames with `diff --git a/x b/y b/z`."""
    shop.commit_files({"x": "first\n" * 20, "x b/y": "second\n" * 20})
    task = shop.add_task()
    script = "mkdir 'y b'; mv x 'y b/z'; mv 'x b/y' z; echo 1 >> 'y b/z'; echo 2 >> z; echo 3 > zz"
    run_attempt(shop, task, script)
    files = diff.read_task_diff(shop.peer, task).files
    assert {file.path: file.patch[-3:] for file in files} == {
        "y b/z": "+1\n",
        "z": "+2\n",
        "zz": "+3\n",
    }


def test_source_file_affects_the_check_only_if_its_doctests_change(shop: RepositoryPeer) -> None:
    source = 'def price():\n    """\n    >>> price()\n    12\n    """\n    return 6 + 6\n'
    settings = "[pytest]\naddopts = --doctest-modules\n"
    shop.commit_files({"body.py": source, "example.py": source, "pytest.ini": settings})
    task = shop.add_task()
    script = "sed -i.old s/6/7/ body.py; sed -i.old s/12/13/ example.py; rm *.old"
    run_attempt(shop, task, script)
    flags = {file.path: file.affects_check for file in diff.read_task_diff(shop.peer, task).files}
    assert flags == {"body.py": False, "example.py": True}


def test_mistyped_path_is_not_reported_as_an_empty_change(shop: RepositoryPeer) -> None:
    task = shop.add_task()
    run_attempt(shop, task, "echo right > price.txt")
    shop.cli("task", "diff", task.id, "--path", "price.txt", "--as", "core")
    shop.cli("task", "diff", task.id, "--path", "prize.txt", "--as", "core", code=3)
