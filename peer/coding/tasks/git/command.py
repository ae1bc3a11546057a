"""Run git without running any program that a repository names.

Hooks, filters and file system monitors are disabled in every call, and no transport is allowed
except an explicit fetch from a local path. There are two kinds of repository:

- Mirrors, staging repositories and new clones are created by this program. `Git.isolated` ignores
  the user's configuration there, so no filter is defined and nothing is decrypted or downloaded.
- The user's own repositories need the user's configuration (`safe.directory`, for example).
  `Git.with_user_config` keeps it and overrides the programs that the repository itself names.

Never use this module with a git directory that an agent or a check has been able to write.
"""

from __future__ import annotations

import errno
import os
import re
import subprocess
import tempfile
from collections.abc import Callable, Mapping, Sequence
from functools import cache, cached_property
from typing import IO, NamedTuple

from peer.coding.tasks.git.facts import ObjectFacts
from peer.engines.sandbox.environment import allowed_environment
from peer.home.processes.subprocesses import run_bounded
from peer.home.text import one_line
from peer.platform.encoding import decode_losslessly, encode_losslessly
from peer.platform.process_trees import (
    NO_WINDOW,
    start_process_tree,
)
from peer.platform.programs import absolute_path_entries, find_program
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import record

LINK_MODE = "120000"
SUBMODULE_MODE = "160000"
NO_FILTER = ("unspecified", "unset")  # The output of `git check-attr` for a path without a filter.
BOUNDED_TIMEOUT_S = 300
COMMAND_TIMEOUT_S = 1_800  # This leaves time to copy the history of a very large repository.

_MIN_VERSION = (2, 38)  # Older versions cannot merge without a working tree.
_SETTINGS = {
    "core.hooksPath": os.devnull,
    "core.fsmonitor": "false",
    "core.longpaths": "true",  # The path of a task's ref can exceed Windows' 260 characters.
    "core.alternateRefsCommand": "true",
    "submodule.recurse": "false",
    "gc.auto": "0",
    "maintenance.auto": "false",
    "protocol.version": "2",  # Earlier versions cannot fetch a commit by its hash.
    "fetch.fsckObjects": "false",  # Old histories have flaws; untrusted packs are checked earlier.
}
_ENVIRONMENT = {
    "GIT_ALLOW_PROTOCOL": "",  # A partial clone would run the transport that it names.
    "GIT_NO_LAZY_FETCH": "1",
    "GIT_LFS_SKIP_SMUDGE": "1",
    "GIT_OPTIONAL_LOCKS": "0",  # Otherwise `git status` rewrites the user's index.
    "GIT_TERMINAL_PROMPT": "0",
    "LC_ALL": "C",
}
# These commands read no working file and write no ref or index, so they start no filter or hook.
_INERT_COMMANDS = frozenset(
    (
        *("check-attr", "config", "for-each-ref", "ls-tree", "merge-base"),
        *("rev-list", "rev-parse", "show-ref", "var"),
    )
)
_PROGRAM_SETTING = re.compile(r"(filter|lfs\.extension)\.")
_HOOK_SETTING = re.compile(r"(hook\..*)\.")  # Since git 2.54, settings can define hooks.
# Git's own exit statuses for a failure. On Windows, the sign of a status does not reveal a kill.
_FAILURE_STATUSES = (1, 128)
_ERROR_LINE = re.compile(r"^(?:fatal|error): (.*)", re.MULTILINE)


class GitError(SomaError):
    """Git ran and failed."""


class GitCrashError(GitError):
    """Git was killed or crashed, so its failure says nothing about the repository."""


@record
class BoundedOutput:
    """The output of `Git.run_bounded`.

    Attributes:
        stdout: The standard output, which is incomplete if there is an `error`.
        stderr: The end of the standard error.
        error: The reason for a failure, or an empty string after a success.
    """

    stdout: bytes
    stderr: str
    error: str


class Setting(NamedTuple):
    """A value in git's configuration, with its scope, such as `global` or `local`."""

    scope: str
    name: str
    value: str


class Git:
    """A working directory and an environment in which git commands run.

    Attributes:
        facts: The answers that git has given about the repository's objects.
    """

    def __init__(
        self, directory: str, environment: Mapping[str, str], *, needs_overrides: bool = False
    ) -> None:
        self._directory = directory
        self._environment = dict(environment)
        self._needs_overrides = needs_overrides
        self.facts = ObjectFacts()

    @classmethod
    def isolated(cls, directory: str, **variables: str) -> Git:
        """Return a git runner that ignores the system's and the user's git configuration.

        It inherits only allowlisted variables, because git may enter a directory with untrusted
        files. An empty entry in `LD_LIBRARY_PATH`, for example, would load libraries from there.
        """
        settings = _SETTINGS | {
            "core.fsync": "committed",
            "core.fsyncMethod": "fsync",  # The default on macOS does not flush the disk's cache.
            "fetch.unpackLimit": "1",
        }
        isolation = {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}
        environment = _build_environment(allowed_environment(os.environ, ()), settings)
        return cls(directory, environment | isolation | variables)

    @classmethod
    def with_user_config(cls, directory: str, **variables: str) -> Git:
        """Return a git runner that uses the user's configuration but runs no repository hooks.

        Nor does it run other programs that a repository configures.
        """
        environment = _build_environment(os.environ, _SETTINGS) | variables
        return cls(directory, environment, needs_overrides=True)

    @classmethod
    def in_own_repository(cls, git_directory: str) -> Git:
        """Return a runner with the user's configuration for a repository of this program."""
        environment = _build_environment(os.environ, _SETTINGS)
        return cls(git_directory, environment | {"GIT_DIR": git_directory})

    def with_environment(self, extend: Callable[[Mapping[str, str]], Mapping[str, str]]) -> Git:
        """Return a runner whose environment `extend` has derived from this one's."""
        return Git(self._directory, extend(self._build_safe_environment()))

    @cached_property
    def settings(self) -> list[Setting]:
        """All settings in git's order, as they were when this runner first needed them."""
        fields = split_paths(self.run("config", "--list", "--show-scope", "-z"))
        pairs = zip(fields[::2], fields[1::2], strict=True)
        return [Setting(scope, *setting.partition("\n")[::2]) for scope, setting in pairs]

    def has_setting(self, name_end: str) -> bool:
        """Return whether the name of any setting ends with this text, in any case."""
        return any(setting.name.lower().endswith(name_end.lower()) for setting in self.settings)

    def _build_safe_environment(self, command: str = "") -> dict[str, str]:
        """Return the environment in which a command starts no program that the repository names."""
        if not self._needs_overrides or command in _INERT_COMMANDS:
            return self._environment
        overrides = _encode_settings(_SETTINGS | _override_programs(self.settings))
        # A merge may have shortened PATH, on which git finds the user's global filters.
        return self._environment | overrides | {"PATH": os.pathsep.join(absolute_path_entries())}

    def read_setting(self, name: str, value_type: str) -> str:
        """Return a setting as one of git's types, such as `bool` or `path`, or "" if unset."""
        if not self.has_setting(name):
            return ""
        return self.query("config", f"--type={value_type}", name)

    def run(
        self, *arguments: str, stdin: str | bytes = "", max_status: int = 0, **variables: str
    ) -> str:
        """Run a command like `run_binary`, and return its output without the final newline."""
        output = self.run_binary(*arguments, stdin=stdin, max_status=max_status, **variables)
        return decode_losslessly(output).removesuffix("\n")

    def run_binary(
        self, *arguments: str, stdin: str | bytes = "", max_status: int = 0, **variables: str
    ) -> bytes:
        """Run a command and return its output.

        Args:
            arguments: The arguments of git.
            stdin: The standard input.
            max_status: The highest exit status that is not a failure.
            variables: Further environment variables.

        Raises:
            GitError: The command failed.
            UsageError: Git is missing, too old or too slow, or the directory cannot be entered.
        """
        return self._run_process(arguments, stdin, subprocess.PIPE, max_status, variables)

    def run_to_file(self, file: IO[bytes], *arguments: str, stdin: str | bytes = "") -> None:
        """Run a command like `run_binary`, and write its output, of any size, to an open file."""
        self._run_process(arguments, stdin, file, 0, {})

    def _run_process(
        self,
        arguments: Sequence[str],
        stdin: str | bytes,
        stdout: int | IO[bytes],
        max_status: int,
        variables: dict[str, str],
    ) -> bytes:
        try:
            # Unlike `run_bounded`, this keeps the terminal, where signing may ask for a passphrase.
            process = subprocess.run(
                [find_git(), *arguments],
                cwd=self._directory,
                env=self._build_safe_environment(arguments[0]) | variables,
                input=stdin if isinstance(stdin, bytes) else encode_losslessly(stdin),
                stdout=stdout,
                stderr=subprocess.PIPE,
                check=False,
                timeout=COMMAND_TIMEOUT_S,
                creationflags=NO_WINDOW,
            )
        except subprocess.TimeoutExpired as error:
            # Do not raise GitError, because `query` would report that as an empty answer.
            raise UsageError(
                f"git did not finish within {COMMAND_TIMEOUT_S} seconds in {self._directory};"
                " look for very large files, or slow patterns in .gitattributes and .gitignore"
            ) from error
        except OSError as error:
            raise UsageError(f"cannot run git in {self._directory}: {error.strerror}") from error
        if not 0 <= process.returncode <= max_status:
            messages = process.stderr.decode(errors="replace")
            reason = _describe_failure(messages, process.returncode)
            is_reported = process.returncode in _FAILURE_STATUSES or _ERROR_LINE.search(messages)
            if process.returncode < 0 or not is_reported:
                raise GitCrashError(f"git {arguments[0]} ended unexpectedly: {reason}")
            raise GitError(f"git {arguments[0]}: {reason}") from _find_disk_error(messages)
        return process.stdout

    def run_to_completion(self, *arguments: str) -> None:
        """Run a command that neither Ctrl-C nor, on POSIX, the end of this process interrupts.

        Raises:
            GitError: The command failed.
        """
        with tempfile.TemporaryFile() as messages:  # A pipe without a reader would end git.
            process = start_process_tree(
                [find_git(), *arguments],
                cwd=self._directory,
                env=self._build_safe_environment(arguments[0]),
                stdin=subprocess.DEVNULL,
                stdout=messages,
                stderr=messages,
            )
            try:
                process.wait()
            finally:
                process.wait()
            if process.returncode:
                messages.seek(0)
                text = messages.read().decode(errors="replace")
                raise GitError(f"git {arguments[0]}: {_describe_failure(text, process.returncode)}")

    def query(self, *arguments: str) -> str:
        """Run a command that fails when it finds nothing, and return an empty string then.

        Raises:
            GitCrashError: Git ended without an answer.
        """
        try:
            return self.run(*arguments)
        except GitCrashError:
            raise
        except GitError:
            return ""

    def run_bounded(
        self, *arguments: str, max_bytes: int, prefix: Sequence[str] = ()
    ) -> BoundedOutput:
        """Run a command on untrusted input, and kill it if it is too slow or prints too much.

        Args:
            arguments: The arguments of git.
            max_bytes: The limit of the standard output.
            prefix: A command, such as a sandbox, that starts git.
        """
        process = start_process_tree(
            [*prefix, find_git(), *arguments],
            cwd=self._directory,
            env=self._build_safe_environment(arguments[0]),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        output = run_bounded(process, BOUNDED_TIMEOUT_S, max_bytes)
        error = ""
        if output.exceeded == "output":
            error = f"the output is larger than {max_bytes >> 20} MiB"
        elif output.exceeded == "time":
            error = f"git did not finish within {BOUNDED_TIMEOUT_S} seconds"
        elif process.returncode:
            error = _describe_failure(output.stderr, process.returncode)
        return BoundedOutput(output.stdout, output.stderr, error)

    def resolve_commit(self, name: str) -> str:
        """Return the hash of a commit, or an empty string if there is no such commit."""
        return self.query("rev-parse", "--verify", "--quiet", f"{name}^{{commit}}")

    def is_ancestor(self, commit: str, descendant: str) -> bool:
        """Return whether the commit with this full hash exists in the history of another."""
        return self.query("merge-base", commit, descendant) == commit

    def resolve_tree(self, commit: str) -> str:
        """Return the hash of a commit's tree."""
        return self.resolve_trees(commit)[0]

    def resolve_trees(self, *names: str) -> list[str]:
        """Return the hashes of the trees of some commits or trees."""
        trees = {name: self.facts.get("tree", name) or b"" for name in names}
        if unknown := [name for name, tree in trees.items() if not tree]:
            output = self.run_binary("rev-parse", *(f"{name}^{{tree}}" for name in unknown), "--")
            for name, tree in zip(unknown, output.split(), strict=False):
                trees[name] = tree
                self.facts.add("tree", name, output=tree)
        return [trees[name].decode() for name in names]

    def recall_tree(self, name: str) -> str:
        """Return the hash of a commit's tree if git has told it already, or else `name`."""
        return (self.facts.get("tree", name) or b"").decode() or name

    def read_parents(self, commit: str) -> list[str]:
        """Return the hashes of a commit's parents, and cache its tree and that of one parent.

        Raises:
            GitError: The repository lacks the commit or a parent.
        """
        options = ("--max-count=2", "--no-commit-header", "--format=%H %T %P")
        rows = [line.split() for line in self.run("rev-list", *options, commit, "--").splitlines()]
        for name, tree, *_ in rows:
            self.facts.add("tree", name, output=tree.encode())
        return rows[0][2:] if rows else []

    def read_object_format(self) -> str:
        """Return the repository's hash function: `sha1` or `sha256`."""
        return self.run("rev-parse", "--show-object-format")

    def create_commit(self, tree: str, parents: Sequence[str], author: str, message: str) -> str:
        """Create a commit without moving a branch, and return its hash.

        Args:
            tree: The hash of the commit's tree.
            parents: The hashes of the parent commits.
            author: The name and the email address of both the author and the committer.
            message: The commit message.
        """
        identity = {
            f"GIT_{role}_{field}": author
            for role in ("AUTHOR", "COMMITTER")
            for field in ("NAME", "EMAIL")
        }
        options = [argument for parent in parents for argument in ("-p", parent)]
        commit = self.run("commit-tree", tree, *options, "-m", message, max_status=0, **identity)
        if tree.isalnum():
            self.facts.add("tree", commit, output=tree.encode())
        return commit

    def fetch(self, source: str, refspecs: str | Sequence[str], *options: str) -> None:
        """Fetch the given commits or refs, and nothing else, from a repository on this machine."""
        self.run(
            "fetch",
            "--quiet",
            "--no-tags",
            "--no-prune",
            "--no-recurse-submodules",
            "--no-write-fetch-head",
            *options,
            source,
            *([refspecs] if isinstance(refspecs, str) else refspecs),
            GIT_ALLOW_PROTOCOL="file",
        )


def _find_disk_error(messages: str) -> OSError | None:
    """Return the error of a full disk that git has reported, whose clean-up may have hidden it."""
    if "fsck error" in messages:  # Git then quotes another peer's object, which can say anything.
        return None
    for code in (errno.ENOSPC, errno.EDQUOT):
        if any(line.endswith(f": {os.strerror(code)}") for line in _ERROR_LINE.findall(messages)):
            return OSError(code, os.strerror(code))
    return None


def find_git() -> str:
    """Return the absolute path of git.

    Raises:
        UsageError: Git is not installed or is too old.
    """
    path = find_program("git")
    if path is None:
        raise UsageError("git is not installed; install it to run tasks in a repository")
    if _read_version(path) < _MIN_VERSION:
        _read_version.cache_clear()  # A service must notice the repair.
        raise UsageError(f"{path} is too old; install git 2.38 or newer")
    return path


def infer_object_format(object_hash: str) -> str:
    """Return the hash function, `sha1` or `sha256`, that produced the name of a git object."""
    return "sha1" if len(object_hash) == 40 else "sha256"


def split_paths(output: str) -> list[str]:
    """Split the NUL-separated output of a git command run with `-z` into paths."""
    return output.split("\0")[:-1]


def join_paths(paths: Sequence[str]) -> str:
    """Join paths with NUL characters, as input for a git command run with `-z --stdin`."""
    return "".join(f"{path}\0" for path in paths)


def quote_path(path: str) -> str:
    """Quote a path as in C, so that git does not split a list of directories at its colons."""
    return '"' + path.replace("\\", "\\\\").replace('"', '\\"') + '"'


@cache
def _read_version(path: str) -> tuple[int, ...]:
    output = subprocess.run(
        [path, "version"], input=b"", capture_output=True, creationflags=NO_WINDOW, check=False
    ).stdout
    return tuple(int(number) for number in re.findall(rb"\d+", output)[:2])


def _build_environment(inherited: Mapping[str, str], settings: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which the settings take precedence over all configuration files."""
    # A worker that a git hook started inherits variables that name the hook's repository.
    environment = {name: value for name, value in inherited.items() if not name.startswith("GIT_")}
    environment |= _ENVIRONMENT
    environment["PATH"] = os.pathsep.join(absolute_path_entries())
    return environment | _encode_settings(settings)


def _encode_settings(settings: Mapping[str, str]) -> dict[str, str]:
    environment = {"GIT_CONFIG_COUNT": str(len(settings))}
    for number, (name, value) in enumerate(settings.items()):
        environment[f"GIT_CONFIG_KEY_{number}"] = name
        environment[f"GIT_CONFIG_VALUE_{number}"] = value
    return environment


def _override_programs(settings: Sequence[Setting]) -> dict[str, str]:
    """Replace each program that a repository configures with the user's global one, or none."""
    global_settings: dict[str, str] = {}
    overrides: dict[str, str] = {}
    for scope, name, value in settings:
        if scope not in ("local", "worktree"):
            global_settings[name] = value
        elif _PROGRAM_SETTING.match(name):
            overrides[name] = global_settings.get(name, "")
        elif hook := _HOOK_SETTING.match(name):
            overrides[f"{hook[1]}.enabled"] = "false"
    return overrides


def _describe_failure(stderr: str, status: int) -> str:
    fatal = _ERROR_LINE.search(stderr)
    return one_line(fatal[1] if fatal else stderr or f"exit status {status}", 300)
