"""Try a repository's commands, have an agent draft better ones, and write its `.peer.toml`.

The trial uses the last commit with the working tree's `.peer.toml`, so that the user can edit the
file and try again before committing it. Detected commands are appended even after a failed trial,
because the file is the place to correct them. If those of CI fail and those of the manifests pass,
the latter are appended. A draft is written only once it has been verified.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Literal

import tomlkit

from peer.coding.code.submission.drafting import REMEDY, apply_reply, ask_agent, build_request
from peer.coding.code.submission.trial import Trial, try_config
from peer.coding.tasks.ecosystems.detection import detect_commands
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.repository.config_rules import CONFIG_FILE
from peer.coding.tasks.repository.detection import open_project
from peer.coding.tasks.repository.repo_config import (
    MAX_CONFIG_BYTES,
    build_repository_config,
    sets_commands,
)
from peer.coding.tasks.wire.task_records import RepositoryConfig
from peer.engines.omissions import Omission
from peer.home.caller import require_user
from peer.home.config.toml_source import decode_source
from peer.home.local_peer import LocalPeer
from peer.platform.shell import join_command
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import record, replace

MAX_DRAFTS = 3
_HEADER = """\
# How tasks set up and check this repository. Commit it to apply it.
# With this file committed, `peer do --on` or `--squad` needs no --repo
# to send the repository's history, also to another user's machine.
"""
_COMMANDS = """
# Installs the dependencies in a fresh checkout.
{setup}
# Must succeed before a result counts as checked.
{check}"""


@record
class Initialization:
    """The result of a step of `Initializer`.

    Attributes:
        path: The path of `.peer.toml`.
        change: The change to that file.
        config: The configuration that was tried.
        trial: The result of trying it.
        commit_commands: The commands that commit the file, unless it is committed already.
        draft: The text of an agent's draft, if that is the configuration. It is untrusted.
    """

    path: str
    change: Literal["created", "extended", "unchanged"]
    config: RepositoryConfig
    trial: Trial
    commit_commands: tuple[str, ...] = ()
    draft: str = ""


class Initializer:
    """The steps of `peer task init`, between which the user decides.

    Args:
        peer: The local peer.
        directory: A directory in the user's working tree.
        log: Receives each line of the commands' output, and a heading for each command.

    Raises:
        HumanNeededError: An agent made the call.
        UsageError: Tasks cannot run in the repository, or its `.peer.toml` is invalid.
    """

    def __init__(self, peer: LocalPeer, directory: str, log: Callable[[str], None]) -> None:
        require_user(peer.caller, f"try and write {CONFIG_FILE}")
        top = UserRepository(os.path.abspath(directory)).working_tree
        if not top:
            raise UsageError("the repository has no working tree; run this in a clone of it")
        self._peer = peer
        self._log = log
        self._repository = UserRepository(top)
        self._path = Path(top, CONFIG_FILE)
        self._source = _read_source(self._path)

    def try_commands(self, draft: str = "") -> Initialization:
        """Try the text of a draft, or else the configured or detected commands."""
        repository = self._repository
        config = build_repository_config(repository.git, repository.head, draft or self._source)
        # A tracked file that setup rewrites, such as a lock file, would be in every result.
        guarded = replace(config, check=f"git diff --stat --exit-code || exit; {config.check}")
        trial = try_config(self._peer, repository, guarded if draft else config, self._log)
        if config.detected and trial.sandbox and trial.problems:
            config, trial = self._try_manifests(config, trial) or (config, trial)
        return Initialization(str(self._path), "unchanged", config, trial, draft=draft)

    def _try_manifests(
        self, config: RepositoryConfig, failed: Trial
    ) -> tuple[RepositoryConfig, Trial] | None:
        """Return the commands of the manifests with their trial, if they differ and pass."""
        repository = self._repository
        guess = detect_commands(open_project(repository.git, repository.head), with_ci=False)
        jobs = ", ".join(name for name in config.detected if name not in guess.tools)
        if not (jobs and guess.check):
            return None
        self._log("--- the commands of CI have failed; trying those of the manifests")
        config = replace(config, setup=guess.setup, check=guess.check, detected=guess.tools)
        trial = try_config(self._peer, repository, config, self._log)
        omission = Omission("ci_job", jobs, f"it does not pass here: {failed.problems[0]}")
        trial = replace(trial, omissions=(omission, *trial.omissions))
        return None if trial.problems else (config, trial)

    def draft_commands(self, current: Initialization, engine: str = "") -> Initialization:
        """Ask an agent to improve on a trial until a draft passes, and return the best (DRAFT-1).

        Raises:
            SomaError: The agent has not delivered a valid draft.
        """
        best, problem, initial = None, "", current.trial.outcome
        for number in range(1, MAX_DRAFTS + 1):
            self._log(f"--- an agent is writing draft {number} of at most {MAX_DRAFTS}")
            request = build_request(self._repository, current.config, current.trial, problem)
            reply = ask_agent(self._peer, self._repository, request, engine)
            try:
                draft, problem = apply_reply(self._source or _HEADER, reply), ""
                if draft == current.draft:
                    break
                current = self.try_commands(draft)
            except UsageError as error:
                problem = str(error)
                continue
            if best is None or current.trial.is_acceptable or not best.trial.is_acceptable:
                best = current
            if current.trial.outcome == "passed" or not current.trial.sandbox:
                break  # If nothing ran, only the user can help.
        if best is None:
            raise SomaError(f"no reply was a valid draft ({problem})", REMEDY)
        if (initial, best.trial.outcome) == ("passed", "builds_only"):
            raise SomaError("the draft tests less than the present commands", "keep those")
        return best

    def save(self, result: Initialization) -> Initialization:
        """Write a verified draft or the detected commands, and report the change."""
        source, text = self._source, result.draft
        if text and not result.trial.is_acceptable:
            return result
        if _read_source(self._path) != source:
            raise UsageError(f"{CONFIG_FILE} has changed during the trial; run this command again")
        if not (text or sets_commands(source)) and (result.config.detected or not source):
            text = (source or _HEADER) + _format_commands(result.config)
        if text and text != source:
            result = replace(result, change="extended" if self._path.exists() else "created")
            self._path.write_bytes(text.encode())
        return replace(result, commit_commands=_list_commit_commands(self._repository))


def _read_source(path: Path) -> str:
    if not os.path.lexists(path):
        return ""
    if path.is_symlink() or not path.is_file() or path.stat().st_size > MAX_CONFIG_BYTES:
        raise UsageError(f"{CONFIG_FILE} is not a regular file of at most 16 KiB; replace it")
    return decode_source(CONFIG_FILE, path.read_bytes())


def _format_commands(config: RepositoryConfig) -> str:
    if not config.detected:
        return _COMMANDS.format(setup='# setup = "make deps"\n', check='# check = "make test"\n')
    return _COMMANDS.format(
        setup=tomlkit.dumps({"setup": config.setup}), check=tomlkit.dumps({"check": config.check})
    )


def _list_commit_commands(repository: UserRepository) -> tuple[str, ...]:
    status = repository.git.run("status", "--porcelain", "--ignored", "-uall", "--", CONFIG_FILE)
    if not status:
        return ()
    git = ["git"] if os.path.samefile(".", repository.path) else ["git", "-C", repository.path]
    force = ["--force"] if status.startswith("!!") else []
    return (
        join_command([*git, "add", *force, CONFIG_FILE]),
        join_command([*git, "commit", "-m", "Configure tasks", CONFIG_FILE]),
    )
