"""Change the configuration of an agent program completely or not at all, and reversibly.

All writes and external commands for one program run inside `open_transaction`. If the block raises,
they are undone. If the process is killed, the next transaction undoes them first.

A committed transaction leaves a record of each file's text before and after. `restore_files` writes
the earlier text back if the file has not changed since. Otherwise it removes only our entries and
brings back the values that they replaced. Connecting again first moves the user's changes into the
recorded earlier text, so they survive too. Without a record, entries are
recognised by their content.
"""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import field
from functools import partial

from peer.extensions.engines.connect.config_documents import (
    ConfigFileError,
    KeyPath,
    copy_keys,
    delete_keys,
    has_same_content,
    is_same_value,
    is_structured,
    parse_config,
    revert_change,
    update_config,
)
from peer.extensions.engines.connect.config_files import (
    ConfigEntry,
    Placeholders,
    diff_lines,
    has_own_entries,
)
from peer.extensions.engines.connect.config_io import (
    check_writable,
    list_missing_directories,
    read_optional_file,
    replace_file,
)
from peer.extensions.engines.json_editor import Dialect
from peer.extensions.sessions.connect.config_journal import (
    MAX_WRITE_ATTEMPTS,
    PRIVATE_MODE,
    STATE_FOLDER,
    CommandStep,
    FileRecord,
    Journal,
    WriteStep,
    make_busy_error,
    remove_empty_directories,
)
from peer.kernel.base.lock import wait_for_lock
from peer.kernel.storage.paths import make_private_folder
from soma_protocol.records import record, replace


@record
class FileChange:
    """The net change of a file. Empty text stands for a file that does not exist."""

    path: str
    old: str
    new: str

    def diff(self) -> Iterator[str]:
        """Return the removed and added lines, prefixed with `-` and `+`."""
        return diff_lines(self.old, self.new)


@record(kw_only=True)
class Command:
    """An agent program's own command that changes its configuration.

    Attributes:
        argv: The program and its arguments.
        undo: The command that reverses it during a rollback. It is empty if none is needed.
        keys: The keys that belong to us in each JSON or TOML file that the command edits, by
            absolute path. Changes to other keys are treated as the user's.
        directories: Directories that hold only our files. If the command creates one, it is deleted
            with its content when the command is undone or the files are restored.
        environment: Additional variables for both commands, such as the location of the program's
            configuration. A rollback after a kill may run in a different environment.
    """

    argv: Sequence[str]
    undo: Sequence[str] = ()
    keys: Mapping[str, Sequence[KeyPath]] = field(default_factory=dict)
    directories: Sequence[str] = ()
    environment: Mapping[str, str] = field(default_factory=dict)


@contextmanager
def open_transaction(home: str, program: str, *, dry_run: bool = False) -> Iterator[Transaction]:
    """Yield a transaction that is committed if the block succeeds, and undone otherwise.

    Args:
        home: The `PEER_HOME` directory, which keeps the records and the journal.
        program: The name of the agent program, such as `claude`.
        dry_run: Whether to compute and check the changes without writing or running anything.

    Raises:
        ConfigFileError: The records are damaged, or an interrupted transaction cannot be undone.
        HomeError: The journal cannot be written.
    """
    if dry_run:
        yield Transaction(Journal(home), program, dry_run=True)
        return
    folder = os.path.join(home, STATE_FOLDER)
    make_private_folder(folder)
    with wait_for_lock(folder, "lock", on_wait=lambda: None):
        journal = Journal(home)
        journal.roll_back()
        transaction = Transaction(journal, program, dry_run=False)
        try:
            yield transaction
            transaction.commit()
        except BaseException:
            # Only the saved journal tells whether an interrupted commit took effect.
            Journal(home).roll_back()
            raise


def has_interrupted_transaction(home: str) -> bool:
    """Return whether a transaction in this home has begun and is neither committed nor undone."""
    return bool(Journal(home).steps)


def list_recorded_files(home: str, program: str) -> list[str]:
    """Return the paths of the files that connecting a program has changed."""
    return list(Journal(home).state.files.get(program, {}))


class Transaction:
    """The changes to the configuration of one agent program. Use `open_transaction` to get one.

    Paths are absolute. Every method raises `ConfigFileError` if a file is read-only or cannot be
    read, parsed or edited, and `HomeError` if a write fails.
    """

    def __init__(self, journal: Journal, program: str, *, dry_run: bool) -> None:
        self._journal = journal
        self._program = program
        self._dry_run = dry_run
        self._state = deepcopy(journal.state)
        # The first and the latest text of each changed file, by path.
        self._texts: dict[str, tuple[str | None, str | None]] = {}
        self._obsolete_directories: list[str] = []

    @property
    def changes(self) -> list[FileChange]:
        """The files that have changed so far, or that would have in a dry run."""
        return [
            FileChange(path, old or "", new or "")
            for path, (old, new) in self._texts.items()
            if old != new
        ]

    @property
    def _records(self) -> dict[str, FileRecord]:
        return self._state.files.setdefault(self._program, {})

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """Undo the changes made in the block, and only those, if it raises."""
        step_count = len(self._journal.steps)
        snapshot = deepcopy((self._state, self._texts, self._obsolete_directories))
        try:
            yield
        except BaseException:  # Ctrl-C must undo the block too.
            self._journal.roll_back(step_count)
            self._state, self._texts, self._obsolete_directories = snapshot
            raise

    def write_file(self, path: str, text: str) -> None:
        """Create or replace a whole file."""
        previous, _ = self._change_file(path, lambda _: text)
        known = self._records.get(path)
        if known is not None:
            self._records[path] = replace(known, after=text)
        else:
            # A file that already has our text was written by a home whose record is lost.
            before = None if previous == text else previous
            self._records[path] = FileRecord(
                target=os.path.realpath(path), before=before, after=text
            )

    def add_entries(
        self,
        path: str,
        entries: Sequence[ConfigEntry],
        placeholders: Placeholders,
        notes: list[str],
        *,
        dialect: Dialect = "json",
    ) -> None:
        """Add entries to a file or update them, creating the file if needed.

        Args:
            path: The file.
            entries: All entries of this file, in order.
            placeholders: The values to substitute into the entries. `file` is set to `path`.
            notes: A list to which advice for the user is appended.
            dialect: The extensions of JSON that the program accepts. It would ignore a file that
                uses others, along with our entries.
        """
        placeholders = {**placeholders, "file": path}
        new_notes: list[str] = []

        def add_to(current: str | None) -> str | None:
            new_notes.clear()
            text = current or ""
            if is_structured(path):
                parse_config(text, path, dialect)
            for entry in entries:
                text = entry.add_to(text, placeholders, new_notes)
            return text if text or current is not None else None

        previous, text = self._change_file(path, add_to)
        notes += new_notes
        if text is None:
            return
        known = self._records.get(path)
        if known is None:
            before = _infer_original(path, previous, entries, placeholders)
            known = FileRecord(target=os.path.realpath(path), before=before, after=text)
        else:
            before = _revert_record(path, known, entries, placeholders, previous)
        self._records[path] = replace(known, before=before, after=text)

    def remove_entries(
        self, path: str, entries: Sequence[ConfigEntry], placeholders: Placeholders
    ) -> None:
        """Remove obsolete entries from a file. `restore_files` does not bring them back.

        Args:
            path: The file. If it is not a link and nothing else remains in it, it is deleted.
            entries: The entries, in order.
            placeholders: The values to substitute into the entries. `file` is set to `path`.
        """
        placeholders = {**placeholders, "file": path}
        known = self._records.get(path)
        if known is None:
            self._change_file(path, partial(_strip_file, path, entries, placeholders))
            self._adopt_skill_directories(path)
            return

        def strip_text(text: str | None) -> str | None:
            stripped = text and _strip_text(text, entries, placeholders)
            is_unused = known.before is None and has_same_content(stripped or "", "", path)
            return None if is_unused and _can_delete(path, known) else stripped

        self._change_file(path, strip_text)
        self._records[path] = replace(
            known, before=strip_text(known.before), after=strip_text(known.after) or ""
        )

    def run_command(self, command: Command) -> str:
        """Run an external command and return its standard output. A dry run only checks its files.

        Programs reformat the files that they edit, so their layout, mode and links are restored
        afterwards.

        Raises:
            CommandError: The command could not be started, failed or timed out.
        """
        texts = {path: self._read_file(path) for path in command.keys}
        for path, text in texts.items():
            parse_config(text or "", path)
            check_writable(path)
        if self._dry_run:
            return ""
        # A directory that `restore_files` gave up is used again. Gemini CLI cannot uninstall an
        # extension whose source was deleted, and then refuses to install into its empty directory.
        reused = [path for path in command.directories if path in self._obsolete_directories]
        remove_empty_directories(reused)
        new_directories = [
            directory
            for path in (*command.keys, *command.directories)
            for directory in list_missing_directories(os.path.dirname(os.path.realpath(path)))
        ]
        owned_directories = [path for path in command.directories if not os.path.lexists(path)]
        step = CommandStep(
            undo_argv=command.undo,
            environment=dict(command.environment),
            keys=dict(command.keys),
            texts=texts,
            targets={path: os.path.realpath(path) for path in texts},
            links={path: os.readlink(path) for path in texts if os.path.islink(path)},
            new_directories=new_directories,
            owned_directories=owned_directories,
        )
        self._journal.add_step(step)
        output = step.run_command(command.argv)
        self._state.new_directories += new_directories
        self._obsolete_directories = [
            path for path in self._obsolete_directories if path not in reused
        ]
        owned = self._state.owned_directories.setdefault(self._program, [])
        owned[:] = sorted({*owned, *owned_directories, *reused})
        for path, previous in texts.items():
            self._note_change(path, previous, read_optional_file(path))
            _, current = self._change_file(path, partial(_restore_layout, path, previous))
            if current is not None:
                self._record_keys(path, command.keys[path], previous, current)
        return output

    def restore_files(
        self, entries_by_path: Mapping[str, Sequence[ConfigEntry]], placeholders: Placeholders
    ) -> None:
        """Undo everything that connecting the program has changed, and forget its records.

        Args:
            entries_by_path: The program's entries. They identify our content in a file that has no
                record or that the user has changed. Other recorded files are restored as well.
            placeholders: The values to substitute into the entries. `file` is set to each path.
        """
        for path in dict.fromkeys([*entries_by_path, *self._records]):
            entries = entries_by_path.get(path, ())
            known = self._records.get(path)
            if known is None:
                if not self._is_shared_text(path):
                    self.remove_entries(path, entries, placeholders)
                continue
            del self._records[path]
            if not self._is_shared_text(path):
                values = {**placeholders, "file": path}
                self._change_file(path, partial(_revert_record, path, known, entries, values))
        self._obsolete_directories += self._state.owned_directories.pop(self._program, [])

    def commit(self) -> None:
        """Make the changes permanent. Only `open_transaction` calls this."""
        state = self._state
        state.files = {program: files for program, files in state.files.items() if files}
        state.new_directories = sorted(set(state.new_directories))
        self._journal.commit(deepcopy(state))
        # Directories are removed last, because a rollback could not bring back their content.
        for directory in self._obsolete_directories:
            shutil.rmtree(directory, ignore_errors=True)
        remove_empty_directories(state.new_directories)
        state.new_directories = [path for path in state.new_directories if os.path.isdir(path)]
        self._journal.commit(state)

    def _read_file(self, path: str) -> str | None:
        if self._dry_run and path in self._texts:
            return self._texts[path][1]
        return read_optional_file(path)

    def _note_change(self, path: str, previous: str | None, text: str | None) -> None:
        first_text = self._texts[path][0] if path in self._texts else previous
        self._texts[path] = (first_text, text)

    def _change_file(
        self, path: str, change: Callable[[str | None], str | None]
    ) -> tuple[str | None, str | None]:
        """Apply a function to a file's text, again if another program writes the file meanwhile.

        Returns:
            The previous and the new text. None stands for a file that does not exist.
        """
        for _ in range(MAX_WRITE_ATTEMPTS):
            previous = self._read_file(path)
            text = change(previous)
            if text == previous:
                return previous, text
            check_writable(path)
            if self._dry_run or self._write_step(path, previous, text):
                self._note_change(path, previous, text)
                return previous, text
        raise make_busy_error(path)

    def _write_step(self, path: str, previous: str | None, text: str | None) -> bool:
        """Journal and perform one write, and return False if the file has changed meanwhile."""
        target = os.path.realpath(path)
        mode = stat.S_IMODE(os.stat(target).st_mode) if os.path.exists(target) else PRIVATE_MODE
        new_directories = list_missing_directories(os.path.dirname(target))
        self._journal.add_step(
            WriteStep(
                path=path,
                target=target,
                before=previous,
                after=text,
                mode=mode,
                new_directories=new_directories,
            )
        )
        make_private_folder(os.path.dirname(target))
        self._state.new_directories += new_directories
        is_written = replace_file(target, previous, text, mode)
        if not is_written:
            self._journal.discard_last_step()
        return is_written

    def _record_keys(
        self, path: str, keys: Sequence[KeyPath], previous: str | None, current: str
    ) -> None:
        """Record the changes that an external command made to our keys in a file."""
        known = self._records.get(path)
        target = os.path.realpath(path)
        if previous is None:
            scaffold = delete_keys(current, path, keys)
            self._records[path] = FileRecord(
                target=target, before=None, after=current, scaffold=scaffold
            )
            return
        if known is None:
            before = delete_keys(previous, path, keys)
            known = FileRecord(target=target, before=before, after=previous)
        after = copy_keys(known.after, current, path, keys)
        # An exact match lets `restore_files` write back the original bytes.
        if previous == known.after and is_same_value(
            parse_config(after, path), parse_config(current, path)
        ):
            after = current
        self._records[path] = replace(known, after=after)

    def _is_shared_text(self, path: str) -> bool:
        """Return whether another connected program reads its instructions from the same file."""
        target = os.path.realpath(path)
        return not is_structured(path) and any(
            os.path.realpath(other_path) == target
            for program, files in self._state.files.items()
            if program != self._program
            for other_path in files
        )

    def _adopt_skill_directories(self, path: str) -> None:
        """Treat the directories of a deleted skill as ours, although they have no record."""
        directory = os.path.dirname(path)
        was_deleted = path in self._texts and self._texts[path][1] is None
        if was_deleted and os.path.basename(path) == "SKILL.md":
            self._state.new_directories += [directory, os.path.dirname(directory)]


def _restore_layout(path: str, previous: str | None, current: str | None) -> str | None:
    """Return a document with the current values, and the previous layout and comments."""
    if not previous or current is None:
        return current
    values = parse_config(current, path)
    try:
        return update_config(previous, path, values)
    except ConfigFileError:  # The previous layout cannot express the new values.
        return current


def _strip_text(text: str, entries: Sequence[ConfigEntry], placeholders: Placeholders) -> str:
    for entry in entries:
        text = entry.remove_from(text, placeholders)
    return text


def _strip_file(
    path: str, entries: Sequence[ConfigEntry], placeholders: Placeholders, text: str | None
) -> str | None:
    """Return a file's text without the entries, or None if it existed only to hold them."""
    if text is None:
        return None
    stripped = _strip_text(text, entries, placeholders)
    is_unused = stripped != text and has_same_content(stripped, "", path)
    return None if is_unused and _can_delete(path, None) else stripped


def _infer_original(
    path: str, text: str | None, entries: Sequence[ConfigEntry], placeholders: Placeholders
) -> str | None:
    """Return the text to restore in a file that has no record yet.

    That is its present text, unless an earlier installation has left its entries there.
    """
    if text is not None and has_own_entries(text, entries, placeholders):
        return _strip_file(path, entries, placeholders, text)
    return text


def _revert_record(
    path: str,
    known: FileRecord,
    entries: Sequence[ConfigEntry],
    placeholders: Placeholders,
    current: str | None,
) -> str | None:
    """Return a file's text without our recorded changes, or None if it should not exist."""
    if current is None:
        return None
    text = revert_change(
        path,
        before=known.scaffold if known.before is None else known.before,
        after=known.after,
        current=current,
        stripped=current if current == known.after else _strip_text(current, entries, placeholders),
    )
    if known.before is not None:
        return text
    if has_same_content(text, known.scaffold, path) and _can_delete(path, known):
        return None
    return text or ("{}\n" if path.endswith((".json", ".jsonc")) else "")


def _can_delete(path: str, known: FileRecord | None) -> bool:
    """Return whether a file that we created may go, or the user has adopted it into dotfiles."""
    target = os.path.realpath(path)
    if os.path.islink(path) and (known is None or known.target != target):
        return False
    return not os.path.ismount(target) and os.access(os.path.dirname(target), os.W_OK)
