"""Give agents and checks private clones, and commit what an agent leaves in its clone.

An attempt in a repository goes through these steps:

1. `prepare_workspace` returns the agent's clone, which holds only the task's branch.
2. `commit_workspace` snapshots the working directory and adds one commit to the branch. The agent's
   own commits are ignored. For a result from another peer, `read_result` takes its place.
3. `clone_for_check` provides a fresh clone of that commit.

Once an agent or a check has run, both directories of its clone are hostile. Git never runs with
that git directory again, and only the confined snapshot reads the working directory. To move a
workspace to another commit, it is deleted and cloned again.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from peer.core.context import Context
from peer.core.deletion import delete_tree, is_real_directory, make_accessible
from peer.core.text import one_line
from peer.storage.tasks import Task
from peer.tasks.git import Git
from peer.tasks.git_rules import install_rules
from peer.tasks.paths import get_task_dir
from peer.tasks.read_only import ChangeRefusedError, format_paths
from peer.tasks.snapshot import PLACEHOLDERS, Confine, take_snapshot
from peer.tasks.task_branch import WORKSPACE, TaskBranch, load_state, open_branch
from peer.tasks.user_repository import UserRepository, name_branch
from soma_protocol.errors import SomaError
from soma_protocol.records import record, replace

_CHECK = "check"


@record
class Clone:
    """The working directory and the separate git directory of a task's private git clone.

    `directory/.git` is a file that points to the git directory.
    """

    directory: str
    git_directory: str


@record
class TaskCommit:
    """The latest commit of a task, with the paths that differ from the task's base.

    `omitted` is a short list of the new files that were left out although git does not ignore them.
    """

    branch: str
    commit: str
    tree: str
    changed_files: tuple[str, ...]
    omitted: str = ""


def locate_workspace(task_folder: str) -> Clone:
    """Return the paths of the git clone in which a task's agent works; it may not exist yet."""
    return _locate_clone(task_folder, WORKSPACE)


def prepare_workspace(peer: Context, task: Task, confine: Confine) -> Clone:
    """Return the private git clone in which a task's agent works, at the task's latest commit.

    An existing clone is kept as it is, with its ignored files, unless the commit has changed.

    Args:
        peer: The local peer.
        task: A task with a repository.
        confine: Provides the sandbox for saving the work of an interrupted attempt.

    Raises:
        UsageError: The task cannot continue without the user's help.
        SomaError: Git failed, or the user has the task's branch checked out.
    """
    with open_branch(peer, task) as branch:
        if branch.repository is not None:
            branch.repository.require_not_checked_out(branch.name)
        branch.adopt_user_commits()
        clone = locate_workspace(branch.folder)
        if _keep_workspace(branch, clone, confine):
            _repair_clone(clone)
        else:
            branch.update(workspace="", has_unsaved_work=False, omitted_paths="", reserved_paths="")
            _create_clone(branch, clone)
            branch.update(workspace=branch.state.tip)
        branch.update(has_unsaved_work=True)
        return clone


def commit_workspace(peer: Context, task: Task, confine: Confine) -> TaskCommit:
    """Commit the agent's working directory, and publish the branch to the user's repository.

    The agent must have ended. A repeated call creates no second commit.

    Args:
        peer: The local peer.
        task: A task with a repository.
        confine: Provides the sandbox for the process that reads the working directory.

    Raises:
        ChangeRefusedError: The agent must correct its work. Nothing was committed.
        SomaError: Git failed, or the branch cannot be published.
    """
    with open_branch(peer, task) as branch:
        branch.adopt_user_commits()
        if branch.state.has_unsaved_work:
            attempt = task.lease_id.replace(":", ", attempt ")
            message = f"{one_line(task.text, 70)}\n\nTask {attempt}"
            commit = _commit_snapshot(branch, message, confine)
            tip = commit if branch.repository is None else _extend_tip(branch, commit)
            branch.update(tip=tip, workspace=commit, has_unsaved_work=False)
        return replace(_publish_tip(branch), omitted=branch.state.reserved_paths)


def read_result(peer: Context, task: Task) -> TaskCommit:
    """Update the task's branch in the user's repository, and return its latest commit.

    Uncommitted changes in the agent's working directory are not looked at.
    """
    with open_branch(peer, task) as branch:
        return _publish_tip(branch)


@contextmanager
def clone_for_check(peer: Context, task: Task) -> Iterator[Clone]:
    """Clone the task's latest commit for its check command to run in; delete it afterwards."""
    clone = _locate_clone(get_task_dir(peer, task.id), _CHECK)
    try:
        with open_branch(peer, task) as branch:
            branch.update()  # An interrupted update can leave the mirror's branch ahead.
            _create_clone(branch, clone)
        yield clone
    finally:
        # A leftover must not change the check's verdict; the next check deletes it or fails.
        with suppress(OSError):
            _delete_clone(clone)


def release_workspace(peer: Context, task: Task) -> None:
    """Verify that the folder of a finished task can be deleted, and drop its branch if it is empty.

    Raises:
        SomaError: The folder or the mirror holds work that the user's repository lacks.
    """
    if task.options.coordinator:
        return  # The submitter has received everything that counts.
    folder = get_task_dir(peer, task.id)
    state = load_state(folder)
    if state is None:
        return
    directory = locate_workspace(folder).directory
    if state.tip not in (state.base, state.published):
        raise SomaError(
            f"the task has commits that never reached your repository; retry it, or delete {folder}"
        )
    if os.path.lexists(directory):
        if state.has_unsaved_work:
            raise SomaError(f"{directory} may hold work that never reached your repository")
        if state.omitted_paths:
            raise SomaError(f"{directory} has files that are in no commit: {state.omitted_paths}")
    if state.tip == state.base:
        with suppress(SomaError):
            UserRepository(task.options.repo).delete_branch(name_branch(task.id), state.base)


def _keep_workspace(branch: TaskBranch, clone: Clone, confine: Confine) -> bool:
    """Decide whether the agent continues in its clone, and save its work first if it does not."""
    state = branch.state
    if not state.workspace or not is_real_directory(clone.directory):
        return False
    git = branch.mirror.git
    if git.resolve_tree(state.workspace) == git.resolve_tree(state.tip):
        branch.update(workspace=state.tip)
        return True
    if not state.has_unsaved_work or branch.repository is None:
        return False  # For another peer's task, the commit that it sent supersedes local work.
    make_accessible(clone.directory)
    try:
        commit = _commit_snapshot(branch, "Save the work of an interrupted attempt", confine)
    except ChangeRefusedError:
        return True  # The agent corrects its work, which is then merged with the newer commits.
    try:
        tip = _extend_tip(branch, commit)
    except SomaError:
        message = "Keep newer commits instead of the conflicting work of an interrupted attempt"
        tree = git.resolve_tree(state.tip)
        tip = git.create_commit(tree, [state.tip, commit], branch.author, message)
    branch.update(tip=tip, workspace=commit, has_unsaved_work=False)
    return False


def _commit_snapshot(branch: TaskBranch, message: str, confine: Confine) -> str:
    """Return a commit in the mirror that has the files of the working directory."""
    directory = locate_workspace(branch.folder).directory
    previous = branch.state.workspace
    with branch.open_staging_repository() as staging:
        snapshot = take_snapshot(directory, previous, branch.mirror, staging, confine)
        branch.update(
            omitted_paths=format_paths(snapshot.ignored_paths + snapshot.reserved_paths),
            reserved_paths=format_paths(snapshot.reserved_paths),
        )
        tree = snapshot.tree
        if tree == staging.git.resolve_tree(previous):
            return previous
        branch.check_tree(staging, previous, tree)
        # Another peer receives one commit, however many attempts it took here.
        parent = branch.state.base if branch.repository is None else previous
        commit = staging.git.create_commit(tree, [parent], branch.author, message)
        branch.mirror.fetch_from_staging(staging, commit)
    return commit


def _extend_tip(branch: TaskBranch, commit: str) -> str:
    """Return the tip with a snapshot added. An unchanged workspace brings back no old commits."""
    if commit == branch.state.workspace:
        return branch.state.tip
    return branch.merge_into_tip(commit)


def _publish_tip(branch: TaskBranch) -> TaskCommit:
    branch.synchronize()
    tip = branch.state.tip
    changed_files = branch.mirror.list_changed_files(branch.state.base, tip)
    return TaskCommit(branch.name, tip, branch.mirror.git.resolve_tree(tip), tuple(changed_files))


def _locate_clone(task_folder: str, name: str) -> Clone:
    return Clone(os.path.join(task_folder, name), os.path.join(task_folder, f"{name}.git"))


def _create_clone(branch: TaskBranch, clone: Clone) -> None:
    """Replace a clone with a new one that shares no file with the mirror and does not name it."""
    _delete_clone(clone)
    Git.isolated(branch.folder).run(
        "-c",
        "core.logAllRefUpdates=false",  # The reflog would record the mirror's path.
        "clone",
        "--quiet",
        "--no-local",
        "--no-checkout",
        "--no-tags",
        "--template=",
        "--single-branch",
        f"--branch={branch.name}",
        f"--separate-git-dir={clone.git_directory}",
        branch.mirror.path,
        clone.directory,
        GIT_ALLOW_PROTOCOL="file",
    )
    rules = branch.read_rules()
    placeholders = "".join(f"/{name}\n" for name in PLACEHOLDERS)
    identity = (("user.name", branch.author), ("user.email", branch.author))
    install_rules(
        replace(rules, excludes=rules.excludes + placeholders, settings=rules.settings + identity),
        clone.git_directory,
    )
    git = Git.isolated(clone.directory, GIT_DIR=clone.git_directory, GIT_WORK_TREE=clone.directory)
    git.run("remote", "remove", "origin")
    git.run("read-tree", "--reset", "-u", "HEAD")


def _repair_clone(clone: Clone) -> None:
    """Restore the paths that a sandbox mounts, and delete the locks of a killed git."""
    if not is_real_directory(clone.git_directory):
        delete_tree(clone.git_directory)
        os.mkdir(clone.git_directory)
    for directory in (clone.directory, clone.git_directory):
        make_accessible(directory)
    for name in ("index.lock", "HEAD.lock"):
        delete_tree(os.path.join(clone.git_directory, name))
    replacement = f"{clone.directory}.gitfile"
    with open(replacement, "wb") as file:
        file.write(os.fsencode(f"gitdir: {clone.git_directory}\n"))
    git_file = os.path.join(clone.directory, ".git")
    delete_tree(git_file)
    os.rename(replacement, git_file)


def _delete_clone(clone: Clone) -> None:
    delete_tree(clone.directory)
    delete_tree(clone.git_directory)
