"""The persistent state behind `config_transaction`: installation records and the undo journal.

Both are in one file, `PEER_HOME/connections/state.json`. A step is added to the journal before it
is performed. One atomic write then saves the new records and empties the journal, which commits the
transaction. A journal that is not empty therefore belongs to a transaction that must be undone.
Undoing a step is harmless if it never happened or was already undone.

The file contains copies of the user's settings, which may include secrets, so it has mode 0600.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, field
from functools import partial

from peer.extensions.engines.connect.config_documents import (
    ConfigFileError,
    KeyPath,
    copy_keys,
    has_same_content,
    is_same_value,
    parse_config,
    revert_change,
)
from peer.extensions.engines.connect.config_io import (
    is_partial_write,
    pin_file,
    read_optional_file,
    reattach_file,
    remove_temporary_file,
    replace_file,
)
from peer.extensions.engines.connect.plugin_status import start_outside_projects
from peer.kernel.base.subprocesses import run_bounded
from peer.kernel.base.text import one_line
from peer.kernel.platform.shell import join_command
from peer.kernel.storage.paths import make_private_folder, write_private
from soma_protocol.errors import HomeError
from soma_protocol.records import record

STATE_FOLDER = "connections"
MAX_WRITE_ATTEMPTS = 5
PRIVATE_MODE = 0o600
COMMAND_TIMEOUT_SECONDS = 120

_STATE_FILE = "state.json"
_MAX_ERROR_CHARS = 300
_MAX_OUTPUT_BYTES = 16 << 20


class CommandError(ConfigFileError):
    """A command of an agent program could not be started, failed or timed out."""


@record(kw_only=True)
class FileRecord:
    """The difference that connecting a program makes to one file.

    Attributes:
        target: The file's path without symbolic links, when it was first changed.
        before: The text to restore, or None if the file did not exist.
        after: The text with our changes.
        scaffold: If an external command created the file, its text without our keys.
    """

    target: str
    before: str | None
    after: str
    scaffold: str = ""


@record(kw_only=True)
class WriteStep:
    """A write or deletion of one file. None stands for a file that does not exist.

    Attributes:
        path: The path by which the program knows the file. Its extension selects the format.
        target: The path without symbolic links.
        before: The previous text.
        after: The new text.
        mode: The previous permissions.
        new_directories: The parent directories that are created, outermost first.
    """

    path: str
    target: str
    before: str | None
    after: str | None
    mode: int
    new_directories: Sequence[str]

    def undo(self) -> None:
        """Restore the file, keeping any changes that others have made since."""
        remove_temporary_file(self.target)
        _rewrite_file(self.target, self._revert_text, self.mode)
        remove_empty_directories(self.new_directories)

    def _revert_text(self, current: str | None) -> str | None:
        if current in (self.before, self.after):
            return self.before
        if current is None:
            return None
        before = self.before or ""
        after = self.after or ""
        # An existing file may be written in place, by this step or by an attempt to undo it.
        if None not in (self.before, self.after) and (
            is_partial_write(current, before, after) or is_partial_write(current, after, before)
        ):
            return self.before
        text = revert_change(
            self.path, before=before, after=after, current=current, stripped=current
        )
        return None if self.before is None and has_same_content(text, "", self.path) else text


@record(kw_only=True)
class CommandStep:
    """A run of an external command.

    Attributes:
        undo_argv: The command that reverses it. It is empty if there is none.
        environment: Additional environment variables for that command.
        keys: Our keys in each file that the command edits, by path.
        texts: The previous text of each of these files, or None if it did not exist.
        targets: The path of each of these files without symbolic links.
        links: The content of those of their paths that are symbolic links.
        new_directories: The parent directories that the command may create, outermost first.
        owned_directories: The directories of ours that the command may create.
    """

    undo_argv: Sequence[str]
    environment: Mapping[str, str]
    keys: Mapping[str, Sequence[KeyPath]]
    texts: Mapping[str, str | None]
    targets: Mapping[str, str]
    links: Mapping[str, str]
    new_directories: Sequence[str]
    owned_directories: Sequence[str]

    def run_command(self, argv: Sequence[str]) -> str:
        """Run the command or its reverse, and return its standard output.

        Programs replace a file by a rename, which would lose its mode and its links.

        Raises:
            CommandError: The command could not be started, failed or timed out.
        """
        for target in self.targets.values():
            pin_file(target)
        try:
            return _run_program(argv, self.environment)
        finally:
            self._reattach_files()

    def _reattach_files(self) -> None:
        for path, target in self.targets.items():
            reattach_file(path, target, self.links.get(path))

    def undo(self) -> None:
        """Run the reverse command, then restore whatever it did not."""
        self._reattach_files()
        if self.undo_argv:
            with suppress(CommandError):  # It fails if the original command had no effect.
                self.run_command(self.undo_argv)
        for path in self.keys:
            _rewrite_file(os.path.realpath(path), partial(self._revert_text, path), PRIVATE_MODE)
        for directory in self.owned_directories:
            shutil.rmtree(directory, ignore_errors=True)
        remove_empty_directories(self.new_directories)

    def _revert_text(self, path: str, current: str | None) -> str | None:
        before = self.texts[path]
        if current is None or current == before:
            return before
        try:
            text = copy_keys(current, before or "", path, self.keys[path])
        except ConfigFileError:  # The command was killed while it wrote the file.
            return before
        # Programs reformat the files that they edit, so the layout is no sign of a user's change.
        is_unchanged = is_same_value(parse_config(text, path), parse_config(before or "", path))
        return before if is_unchanged else text


@record(kw_only=True, frozen=False)
class ConnectionState:
    """Everything that connecting has changed outside the peers' directories.

    Attributes:
        files: The changed files, by program and path.
        owned_directories: The directories that external commands created for us, by program.
        new_directories: The other directories that were created. Programs can share them, so each
            is removed once it is empty.
    """

    files: dict[str, dict[str, FileRecord]] = field(default_factory=dict)
    owned_directories: dict[str, list[str]] = field(default_factory=dict)
    new_directories: list[str] = field(default_factory=list)


class Journal:
    """The committed state of a home's connections, and the steps taken since.

    Raises:
        ConfigFileError: The state file is unreadable or damaged.
    """

    def __init__(self, home: str) -> None:
        self._path = os.path.join(home, STATE_FOLDER, _STATE_FILE)
        self.state = ConnectionState()
        self.steps: list[WriteStep | CommandStep] = []
        text = read_optional_file(self._path)
        try:
            if text is not None:
                self._load_state(text)
        except (ValueError, TypeError, KeyError, AttributeError) as error:
            raise ConfigFileError(
                f"{self._path} is damaged ({error})",
                "delete it and try again; the entries of `peer connect` are then found by content",
            ) from error

    def add_step(self, step: WriteStep | CommandStep) -> None:
        """Save a step that is about to be performed."""
        self.steps.append(step)
        self._save_state()

    def discard_last_step(self) -> None:
        """Forget the last step, which has had no effect."""
        self.steps.pop()
        self._save_state()

    def roll_back(self, kept_count: int = 0) -> None:
        """Undo all steps after the first `kept_count`, newest first.

        A step that cannot be undone stays in the journal with those before it, so that the next
        transaction tries again.
        """
        while len(self.steps) > kept_count:
            self.steps[-1].undo()
            self.steps.pop()
            with suppress(HomeError):  # A full disk must not prevent the remaining steps' undoing.
                self._save_state()

    def commit(self, state: ConnectionState) -> None:
        """Make the steps permanent and save the state that results from them."""
        if self.steps or state != self.state:
            self._write_file(state, [])
            self.state = state
            self.steps = []

    def _load_state(self, text: str) -> None:
        fields = json.loads(text)
        for step in fields.pop("steps"):
            self.steps.append(CommandStep(**step) if "undo_argv" in step else WriteStep(**step))
        fields["files"] = {
            program: {path: FileRecord(**file) for path, file in files.items()}
            for program, files in fields["files"].items()
        }
        self.state = ConnectionState(**fields)

    def _save_state(self) -> None:
        self._write_file(self.state, self.steps)

    def _write_file(self, state: ConnectionState, steps: list[WriteStep | CommandStep]) -> None:
        fields = asdict(state) | {"steps": [asdict(step) for step in steps]}
        write_private(self._path, json.dumps(fields).encode())


def _run_program(argv: Sequence[str], environment: Mapping[str, str]) -> str:
    """Run a command without a terminal, and return its standard output.

    Args:
        argv: The program and its arguments.
        environment: Variables to add to those of this process.

    Raises:
        CommandError: The command could not be started, failed or timed out.
    """
    command_line = join_command(list(argv))
    remedy = "run it in a terminal to see the cause"
    try:
        process = start_outside_projects(argv, environment, subprocess.DEVNULL, subprocess.PIPE)
    except OSError as error:
        raise CommandError(f"cannot run `{command_line}` ({error.strerror})", remedy) from error
    result = run_bounded(process, COMMAND_TIMEOUT_SECONDS, _MAX_OUTPUT_BYTES, allow_daemons=True)
    output = result.stdout.decode(errors="replace")
    if result.exceeded:
        problem = "timed out" if result.exceeded == "time" else "printed too much"
        raise CommandError(f"`{command_line}` {problem}", remedy)
    if process.returncode:
        reason = one_line(result.stderr or output, _MAX_ERROR_CHARS)
        raise CommandError(f"`{command_line}` exited with {process.returncode} ({reason})", remedy)
    return output


def remove_empty_directories(directories: Sequence[str]) -> None:
    """Remove those of the directories that contain no file."""
    for directory in sorted(directories, reverse=True):
        with suppress(OSError):
            os.rmdir(directory)


def make_busy_error(path: str) -> ConfigFileError:
    """Return the error for a file that changed during every attempt to write it."""
    return ConfigFileError(
        f"another program keeps changing {path}", "close that program and try again"
    )


def _rewrite_file(target: str, change: Callable[[str | None], str | None], mode: int) -> None:
    for _ in range(MAX_WRITE_ATTEMPTS):
        current = read_optional_file(target)
        text = change(current)
        if text == current:
            return
        make_private_folder(os.path.dirname(target))
        if replace_file(target, current, text, mode):
            return
    raise make_busy_error(target)
