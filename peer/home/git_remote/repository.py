"""Run git in a private bare repository that exchanges objects with one remote.

git uses the user's credentials and connection settings, but never prompts, runs none of the user's
hooks and checks nothing out. A command is ended when it stalls or downloads too much (GIT-2).
"""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
import weakref
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import IO, Any

from peer.home.git_remote.errors import CONNECTION_ADVICE, REPAIR_ADVICE, classify_failure
from peer.home.git_remote.local_remote import NO_HOOKS_OPTION, require_harmless_settings
from peer.home.processes.subprocesses import MAX_STDERR_BYTES, kill_process_tree, run_bounded
from peer.platform.deletion import delete_tree
from peer.platform.files import replace_file
from peer.platform.process_trees import start_process_tree
from peer.platform.programs import find_program, restrict_search_path
from peer.platform.temporary import open_temporary_directory
from soma_protocol.errors import HomeError
from soma_registry.git.remote import (
    GitError,
    InvalidRefError,
    MissingObjectError,
    UnreachableError,
)
from soma_registry.git.url import GitLocation

STALL_TIMEOUT_S = 30.0
MAX_COMMAND_S = 1_800.0
MAX_FETCH_BYTES = 256 * 1024 * 1024
_MAX_OUTPUT_BYTES = 4 * 1024 * 1024

_SETTINGS = (
    f"core.hooksPath={os.devnull}",
    "core.askPass=",
    "core.bigFileThreshold=1m",  # Larger files are streamed.
    "core.fsmonitor=false",
    "core.longpaths=true",
    "credential.interactive=false",
    "fetch.fsckObjects=true",
    "fetch.unpackLimit=1",  # The download stays in one pack, whose size can be watched.
    "fetch.writeCommitGraph=false",
    "gc.auto=0",
    "http.lowSpeedLimit=1",  # These two also end a git whose parent was killed.
    "http.lowSpeedTime=60",
    "maintenance.auto=false",
    "push.followTags=false",
    "push.gpgSign=false",
    "push.negotiate=false",
    "push.pushOption=",
    "repack.writeBitmaps=false",
)
_FIXED_VARIABLES = {
    "GCM_INTERACTIVE": "never",
    "GIT_ALLOC_LIMIT": "256m",  # A small delta can expand to an object of any size.
    "GIT_ALLOW_PROTOCOL": "ssh:https:file",
    "GIT_ASKPASS": "",
    "GIT_NO_REPLACE_OBJECTS": "1",
    "GIT_TERMINAL_PROMPT": "0",
    "LC_ALL": "C",
    "SSH_ASKPASS_REQUIRE": "never",
}
# git's other variables could select another repository, as they do inside a git hook.
_INHERITED_PREFIXES = (
    "GIT_CONFIG_",
    "GIT_EXEC_PATH",
    "GIT_HTTP_",
    "GIT_PROXY_",
    "GIT_SSH",
    "GIT_SSL_",
    "GIT_TRACE",
)
_SSH_COMMAND = "ssh -o BatchMode=yes -o ConnectTimeout=20 -o ServerAliveInterval=20"


class FetchTooLargeError(InvalidRefError):
    """A fetch exceeded `MAX_FETCH_BYTES` and was stopped."""


class _DumbProtocolError(GitError):
    """A fetch stored loose objects, which the smart protocol never does with our settings."""


@contextmanager
def converting_local_errors() -> Iterator[None]:
    """Report a failure of the local disk as `GitError`, so that messages stay queued."""
    try:
        yield
    except (OSError, HomeError) as error:
        raise GitError(
            f"cannot use the local mirror of the git remote ({error})",
            "check the home's permissions and free space",
        ) from error


@contextmanager
def open_temporary_repository(
    location: GitLocation, parent: Path | None = None
) -> Iterator[Repository]:
    """Yield an empty repository in `parent` or the system's temporary directory."""
    with open_temporary_directory("peer-git-", str(parent) if parent else None) as path:
        repository = Repository(Path(path), location)
        repository.initialize()
        yield repository


class Repository:
    """A bare repository and the git commands that run in it.

    Attributes:
        environment: The variables from which git's environment is derived.
        stall_timeout_s: How long a command may run without output or downloaded data.
        on_progress: Called regularly while a command runs.
    """

    def __init__(self, path: Path, location: GitLocation) -> None:
        self.path = path
        self.location = location
        self.environment: Mapping[str, str] = os.environ
        self.stall_timeout_s = STALL_TIMEOUT_S
        self.on_progress: Callable[[], object] = lambda: None

    def initialize(self) -> None:
        """Create any missing part of the repository, without the user's templates and defaults."""
        for folder in ("objects/pack", "refs"):
            (self.path / folder).mkdir(parents=True, exist_ok=True)
        files = {"HEAD": b"ref: refs/heads/unused\n", "config": b"[core]\nbare = true\n"}
        for name, content in files.items():
            if not (self.path / name).exists():
                self.write_file(name, content)

    def write_file(self, name: str, content: bytes) -> None:
        """Write a file in the repository atomically. It is not synced, since all can be fetched."""
        descriptor, temporary = tempfile.mkstemp(prefix="tmp_", dir=self.path / "objects")
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
        replace_file(temporary, self.path / name)

    def store_objects(self, objects: Mapping[str, bytes]) -> None:
        """Add encoded objects, given by id, to the repository."""
        for object_id, encoded in objects.items():
            (self.path / "objects" / object_id[:2]).mkdir(exist_ok=True)
            self.write_file(f"objects/{object_id[:2]}/{object_id[2:]}", zlib.compress(encoded, 1))

    def fetch(self, ref: str) -> str:
        """Download a ref's objects and return the id of its commit.

        No local ref is updated, so a git that is killed leaves no lock behind.
        """
        options = ["--progress", "--no-tags", "--no-recurse-submodules"]
        max_pack_bytes = self.measure_packs() + MAX_FETCH_BYTES
        loose_objects = self._list_loose_objects()

        def check_download() -> None:
            if self.measure_packs() > max_pack_bytes:
                raise FetchTooLargeError(
                    f"the git remote has over {MAX_FETCH_BYTES >> 20} MiB of new data",
                    REPAIR_ADVICE,
                )
            if self._list_loose_objects() - loose_objects:
                raise _DumbProtocolError(
                    'the server uses git\'s "dumb" HTTP protocol, whose downloads have no limit',
                    "use an SSH URL, or a server with the smart protocol",
                )

        try:
            self.run(["fetch", *options, "--", self.location.url, ref], check=check_download)
        except _DumbProtocolError, FetchTooLargeError:
            for folder, name in self._list_loose_objects() - loose_objects:
                delete_tree(os.path.join(folder, name))
            raise
        match = re.match(rb"[0-9a-f]{40}\b", (self.path / "FETCH_HEAD").read_bytes())
        if match is None:
            raise GitError("git did not report the fetched commit", "try again")
        return match[0].decode()

    def push(self, refspecs: Sequence[str], *options: str) -> None:
        """Push to the remote, and raise `GitError` unless it accepted every refspec."""
        fixed_options = ["--progress", "--no-verify", "--no-recurse-submodules"]
        if self.location.scheme == "file":
            fixed_options.append(NO_HOOKS_OPTION)
        self.run(["push", *fixed_options, *options, "--", self.location.url, *refspecs])

    def read_output(self, *arguments: str) -> str:
        """Run a git command and return its output, without the final line break."""
        with tempfile.TemporaryFile(dir=self.path) as output:
            self.run(arguments, output=output)
            output.seek(0)
            return output.read(_MAX_OUTPUT_BYTES).decode(errors="replace").rstrip("\r\n")

    def run(
        self,
        arguments: Sequence[str],
        *,
        output: IO[bytes] | int = subprocess.DEVNULL,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        """Run a git command to its end.

        Args:
            arguments: The subcommand and its arguments.
            output: The file that receives its standard output.
            check: Called regularly and at the end. It raises `GitError` to stop the command.

        Raises:
            GitError: The command failed, stalled or exceeded a limit.
        """
        last_activity_s = 0.0
        previous_bytes = 0

        def watch(elapsed_s: float, message_bytes: int) -> None:
            nonlocal last_activity_s, previous_bytes
            self.on_progress()
            check()
            if (total_bytes := self.measure_packs() + message_bytes) != previous_bytes:
                previous_bytes = total_bytes
                last_activity_s = elapsed_s
            is_stalled = elapsed_s - last_activity_s >= self.stall_timeout_s
            if (is_stalled and process.poll() is None) or message_bytes >= MAX_STDERR_BYTES:
                raise _build_timeout_error(elapsed_s)

        process = self.start(
            arguments, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.PIPE
        )
        # A finalizer also runs if the program exits while an abandoned thread waits here.
        end_process = weakref.finalize(self, kill_process_tree, process)
        try:
            # An SSH control master or a credential daemon may keep the pipe open.
            result = run_bounded(process, MAX_COMMAND_S, allow_daemons=True, watch=watch)
        finally:
            end_process()
        self.on_progress()
        check()
        if result.exceeded:
            raise _build_timeout_error(MAX_COMMAND_S)
        if process.returncode:
            raise classify_failure(result.stderr, self.location.url)

    def start(self, arguments: Sequence[str], **streams: Any) -> subprocess.Popen[bytes]:
        """Start a git command without a terminal; `streams` are the options of `Popen`."""
        program = find_program("git")
        if program is None:
            raise GitError("git is not installed", "install it, or add its directory to PATH")
        environment = {
            name: value
            for name, value in restrict_search_path(self.environment).items()
            if name.startswith(_INHERITED_PREFIXES) or not name.startswith("GIT_")
        }
        if arguments[0] in ("fetch", "push", "ls-remote"):
            if self.location.scheme == "file":
                require_harmless_settings(self.location.url)
            elif self._uses_default_ssh:
                environment["GIT_SSH_COMMAND"] = _SSH_COMMAND
        settings = [word for setting in _SETTINGS for word in ("-c", setting)]
        return start_process_tree(
            [program, f"--git-dir={self.path}", *settings, *arguments],
            cwd=self.path.parent,
            env=environment | _FIXED_VARIABLES,
            **streams,
        )

    def measure_packs(self) -> int:
        """Return the size in bytes of the repository's packs, including an incomplete download."""
        total = 0
        for path in (self.path / "objects" / "pack").iterdir():
            with suppress(OSError):  # git renames a download when it is complete.
                total += path.stat().st_size
        return total

    def _list_loose_objects(self) -> set[tuple[str, str]]:
        """Return the folder and name of each object outside the packs, even if incomplete."""
        loose_objects: set[tuple[str, str]] = set()
        root = str(self.path / "objects")
        for folder in (f"{root}/{name}" for name in os.listdir(root) if len(name) == len("ff")):
            with suppress(FileNotFoundError):
                loose_objects.update((folder, name) for name in os.listdir(folder))
        return loose_objects

    @cached_property
    def _uses_default_ssh(self) -> bool:
        if self.location.scheme != "ssh":
            return False
        if {"GIT_SSH", "GIT_SSH_COMMAND"} & self.environment.keys():
            return False
        return not self.read_output("config", "--default=", "--get", "core.sshCommand")


class ObjectReader:
    """A running `git cat-file`, which saves starting a process for each object."""

    def __init__(self, repository: Repository, *, with_content: bool) -> None:
        self._with_content = with_content
        self._process = repository.start(
            ["cat-file", "--batch" if with_content else "--batch-check"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        self.close = weakref.finalize(self, _end_process, self._process)

    def read(self, object_id: str) -> tuple[str, int, bytes]:
        """Return an object's kind, its size and, if the reader is `with_content`, its content.

        Raises:
            MissingObjectError: The object cannot be read. The reader must then be closed.
        """
        requests = self._process.stdin
        replies = self._process.stdout
        assert requests is not None
        assert replies is not None
        with suppress(OSError, ValueError):
            requests.write(f"{object_id}\n".encode())
            requests.flush()
            replied_id, kind, size = replies.readline().decode().split()
            expected_bytes = int(size) + len("\n") if self._with_content else 0
            content = replies.read(expected_bytes)
            if replied_id == object_id and len(content) == expected_bytes:
                return kind, int(size), content[:-1]
        raise MissingObjectError(
            "the local mirror of the git remote lacks an object", "the next tick fetches it again"
        )


def _build_timeout_error(elapsed_s: float) -> UnreachableError:
    return UnreachableError(f"the git remote timed out after {elapsed_s:.0f} s", CONNECTION_ADVICE)


def _end_process(process: subprocess.Popen[bytes]) -> None:
    """Kill a command that is still running, with its helpers, and close its pipes."""
    kill_process_tree(process)
    for pipe in (process.stdin, process.stdout):
        if pipe is not None:
            with suppress(OSError):
                pipe.close()
