"""Find the files with which a result would change the check that is detected for later tasks.

Without commands in `.peer.toml`, those files take its place, so they need the same acceptance.
"""

from __future__ import annotations

from peer.coding.code.verification.file_names import classify_name
from peer.coding.tasks.ecosystems.table import is_dependency_file
from peer.coding.tasks.git.command import Git
from peer.coding.tasks.git.trees import Tree
from peer.coding.tasks.repository.detection import detect_in_commit


def list_check_changing_paths(git: Git, parent: str, commit: str) -> list[str]:
    """Return the changed files that remove a step from the parent's detected check.

    Changes to the tests themselves do not count, because the result's evidence reports them.
    """
    steps = set(filter(None, detect_in_commit(git, parent).check.split(" && ")))

    def keeps_steps(name: str) -> bool:
        return steps.issubset(detect_in_commit(git, name).check.split(" && "))

    if keeps_steps(commit):
        return []
    base, result = Tree(git, parent), Tree(git, commit)
    paths = [path for path in base.list_differences(result) if classify_name(path) != "test"]
    settings = [path for path in paths if is_dependency_file(path) or classify_name(path)]
    for suspects in (settings, paths):
        if not keeps_steps(
            base.replace_entries({path: result.entries.get(path) for path in suspects})
        ):
            return suspects
    return []
