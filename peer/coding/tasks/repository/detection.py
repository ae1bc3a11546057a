"""Detect the setup and the check of a commit, and ignore the files that they create."""

from __future__ import annotations

from functools import cache

from peer.coding.tasks.ecosystems.ci.comparison import list_skipped_steps
from peer.coding.tasks.ecosystems.detection import (
    Detection,
    detect_commands,
    is_installed,
    list_output_patterns,
    list_used_ecosystems,
)
from peer.coding.tasks.ecosystems.project import Project
from peer.coding.tasks.git.command import Git
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.git.rules import GitRules
from peer.coding.tasks.git.trees import Tree
from peer.coding.tasks.wire.task_records import RepositoryConfig
from peer.engines.omissions import Omission
from soma_protocol.records import replace

_MAX_REMEMBERED_COMMITS = 32
# A submission asks several times. Each entry has the answers about programs on which it depends.
_detections: dict[str, tuple[Detection, dict[str, bool]]] = {}


def detect_in_commit(git: Git, commit: str) -> Detection:
    """Return the commands for a commit or a tree, given the programs on this machine."""
    tree = git.resolve_tree(commit)
    detection, programs = _detections.get(tree, (None, {}))
    if detection and all(is_installed(name) == answer for name, answer in programs.items()):
        return detection
    answers: dict[str, bool] = {}
    project = replace(
        open_project(git, tree),
        has_program=lambda name: answers.setdefault(name, is_installed(name)),
    )
    detection = detect_commands(project)
    if len(_detections) >= _MAX_REMEMBERED_COMMITS:
        _detections.clear()
    _detections[tree] = (detection, answers)
    return detection


def list_omissions(git: Git, commit: str, config: RepositoryConfig) -> list[Omission]:
    """Return what detection omits from a commit's commands, and the CI steps that they lack."""
    is_guess = config.detected or not (config.setup or config.check)
    undetected = detect_in_commit(git, commit).omissions if is_guess else ()
    commands = f"({config.setup})\n{config.check}"
    return [*undetected, *list_skipped_steps(open_project(git, commit), commands)]


def read_workspace_rules(mirror: TaskMirror, commit: str, check: str) -> GitRules:
    """Return the user's git rules, extended to ignore the files that a check creates.

    The patterns have the lowest precedence, so a `.gitignore` can override them.
    """
    rules = mirror.read_rules()
    if not list_used_ecosystems(check):
        return rules
    patterns = list_output_patterns(open_project(mirror.git, commit), check)
    return replace(rules, excludes="\n".join([*patterns, rules.excludes]))


def open_project(git: Git, commit: str) -> Project:
    """Return the files of a commit or a tree as the input of detection."""
    tree = Tree(git, commit)
    return Project(
        paths=tree.entries,
        executables={path for path, entry in tree.entries.items() if entry.mode == "100755"},
        read=lambda path: tree.read_text(path) or "",
        search=cache(lambda pattern, names: tree.search_files(pattern, f":(top){names}")),
        has_program=is_installed,
    )
