"""Push merged tasks to a new branch of the user's remote, and open a pull request with `gh`."""

from __future__ import annotations

import subprocess

from peer.core.text import one_line
from peer.git.command import COMMAND_TIMEOUT_S, split_paths
from peer.platform.programs import find_program, resolve_command
from peer.tasks.merging.unmerged import UserBranch
from soma_protocol.errors import SomaError, UsageError

_TRANSPORTS = "file:git:http:https:ssh"
_MAX_ERROR_CHARS = 300


def open_pull_request(branch: UserBranch, head: str, task_id: str) -> str:
    """Push new commits and open a pull request against the user's branch; return its URL.

    The remote branch is named after its content. An existing one with that content and the same
    messages is reused, so the command can be repeated after a failure.

    Args:
        branch: The user's branch, which is not changed.
        head: The last of the new commits, in the user's repository.
        task_id: The task of that commit.

    Raises:
        UsageError: `gh` is not installed, or the repository has no remote.
        SomaError: The push or `gh` failed.
    """
    gh = find_program("gh")
    if gh is None:
        raise UsageError("--pr needs the GitHub CLI; install `gh` and run `gh auth login`")
    git = branch.repository.open_as_user(GIT_ALLOW_PROTOCOL=_TRANSPORTS)
    remote = _choose_remote(branch)
    name = f"peer/{task_id[:8]}-{git.resolve_tree(head)[:8]}"
    existing = git.run("ls-remote", "--", remote, f"refs/heads/{name}").split()[::2]
    for commit in existing:  # Other peers can predict the name, and may be able to push.
        if not git.resolve_commit(commit) or git.resolve_tree(commit) != git.resolve_tree(head):
            raise SomaError(
                f"{remote} already has a branch {name} with other commits; inspect and delete it"
            )
    messages = _list_messages(branch, head)
    if existing and _list_messages(branch, existing[0]) != messages:
        name = f"{name}-{head[:8]}"
        existing = []
    if not existing:
        options = ("--quiet", "--no-follow-tags", "--recurse-submodules=no")
        git.run("push", *options, "--", remote, f"{head}:refs/heads/{name}")
    title, _, body = messages[0].partition("\n")
    # With the trailers in the description, a squash is recognised even if its lines were edited.
    if len(messages) > 1:
        title += f" (and {len(messages) - 1} more)"
        body = "\n".join(messages)
    command = [gh, "pr", "create", "--head", name, "--title", title, "--body-file", "-"]
    if branch.name != "HEAD":
        command += ["--base", branch.name]
    return _run_gh(
        command, body.lstrip("\n"), branch.repository.path, f"{name} was pushed to {remote}"
    )


def _list_messages(branch: UserBranch, head: str) -> list[str]:
    options = ("-z", "--no-show-signature", "--reverse", "--encoding=UTF-8", "--format=%B")
    return split_paths(branch.repository.git.run("log", *options, f"{branch.head}..{head}", "--"))


def _choose_remote(branch: UserBranch) -> str:
    """Return the remote to which `git push` would send the user's branch."""
    git = branch.repository.git
    remotes = git.run("remote").split()
    settings = (
        f"branch.{branch.name}.pushRemote",
        "remote.pushDefault",
        f"branch.{branch.name}.remote",
    )
    for name in (*(git.query("config", setting) for setting in settings), "origin", *remotes):
        if name in remotes:
            return name
    raise UsageError(
        f"{branch.repository.path} has no remote; add one with `git remote add origin URL`"
    )


def _run_gh(command: list[str], stdin: str, directory: str, progress: str) -> str:
    """Run `gh` and return the last line of its output. `progress` starts an error message."""
    try:
        process = subprocess.run(
            resolve_command(command),
            cwd=directory,
            input=stdin.encode(errors="replace"),
            capture_output=True,
            check=False,
            timeout=COMMAND_TIMEOUT_S,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SomaError(f"{progress}, but gh could not be run: {error}") from error
    if process.returncode:
        reason = one_line(process.stderr.decode(errors="replace"), _MAX_ERROR_CHARS)
        raise SomaError(f"{progress}, but gh failed: {reason}")
    return process.stdout.decode(errors="replace").strip().rpartition("\n")[2]
