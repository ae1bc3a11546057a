"""One run of git gives the parents of a commit, and the trees that a merge needs next."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.git.command import Git, GitError
from tests.support.repositories import repo, run_git

pytestmark = pytest.mark.integration

__all__ = ["repo"]


def test_root_ordinary_and_merge_commits_have_their_own_parents_and_trees(repo: Path) -> None:
    root, old_tree = run_git(repo, "rev-parse", "HEAD", "HEAD^{tree}").split()
    (repo / "price.txt").write_text("12\n")
    run_git(repo, "commit", "--all", "--message=Fix")
    child, new_tree = run_git(repo, "rev-parse", "HEAD", "HEAD^{tree}").split()
    merge = run_git(repo, "commit-tree", new_tree, "-p", root, "-p", child, "-m", "Merge")
    git = Git.isolated(str(repo))

    assert git.read_parents(child) == [root]
    assert (git.recall_tree(root), git.recall_tree(child)) == (old_tree, new_tree)
    assert git.read_parents(root) == []
    assert git.read_parents(merge) == [root, child]
    assert git.read_parents(new_tree) == []


def test_commit_that_was_lost_after_a_read_is_an_error(repo: Path) -> None:
    commit = run_git(repo, "commit-tree", "HEAD^{tree}", "-p", "HEAD", "-m", "Unreferenced")
    git = Git.isolated(str(repo))
    assert git.read_parents(commit)

    run_git(repo, "prune", "--expire=now")

    with pytest.raises(GitError):
        git.read_parents(commit)
