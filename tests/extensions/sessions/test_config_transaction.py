"""Changes to other programs' configuration files are atomic and reversible."""

from __future__ import annotations

import errno
import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from peer.extensions.engines.connect import config_io
from peer.extensions.engines.connect.config_documents import ConfigFileError, parse_config
from peer.extensions.engines.connect.config_files import (
    ConfigEntry,
    ServerEntry,
    SkillFile,
    VariablesEntry,
)
from peer.extensions.engines.connect.config_io import ReadOnlyFileError
from peer.extensions.sessions.connect import config_journal
from peer.extensions.sessions.connect.config_journal import CommandError
from peer.extensions.sessions.connect.config_transaction import (
    Command,
    Transaction,
    has_interrupted_transaction,
    list_recorded_files,
    open_transaction,
)
from soma_protocol.errors import HomeError
from tests.support.agents.config_entries import ValueEntry, make_list_entry
from tests.support.agents.config_files import snapshot_tree, write_file

SETTINGS = '{\n\t"theme": "dark",\n\t"allow": ["ours"]\n}'
SERVER = {"command": "peer", "env": {"PEER_AGENT": "core@lab"}}
ENTRIES: list[ConfigEntry] = [
    ServerEntry("settings.json", ("servers", "peer"), SERVER),
    VariablesEntry("settings.json", ("env",), {"PEER_AGENT": "core@lab"}),
    ValueEntry("settings.json", ("theme",), "light"),
    make_list_entry("settings.json", ("allow",), ["ours", "also ours"]),
]
# Like the real programs, this one replaces and reformats files, and leaves empty objects behind.
PLUGIN_PROGRAM = """
import json, pathlib, sys
folder = pathlib.Path(sys.argv[1])
for name, default in (("settings.json", {}), ("plugins/index.json", {"version": 2})):
    path = folder / name
    values = json.loads(path.read_text()) if path.exists() else default
    plugins = values.setdefault("plugins", {})
    plugins.pop("peer", None)
    if sys.argv[2] != "uninstall":
        plugins["peer"] = True
        (folder / "plugins/cache/peer/1.0").mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    path.write_text(json.dumps(values, indent=4))
    if sys.argv[2] == "fail":
        sys.exit(1)
"""
# This script kills itself before the Nth operation that makes a change durable.
KILLED_CONNECTION = """
import os, sys
from peer.extensions.engines.connect.config_files import ServerEntry, SkillFile
from peer.extensions.sessions.connect.config_transaction import open_transaction
home, folder, remaining = sys.argv[1], sys.argv[2], int(sys.argv[3])
def count_down(descriptor):
    global remaining
    remaining -= 1
    if remaining == 0:
        os._exit(9)
os.fsync = count_down
with open_transaction(home, "agent") as transaction:
    entry = ServerEntry("settings.json", ("servers", "peer"), {"env": {"PEER_AGENT": "core@lab"}})
    transaction.add_entries(f"{folder}/settings.json", [entry], {}, [])
    transaction.add_entries(f"{folder}/new/SKILL.md", [SkillFile("SKILL.md")], {}, [])
"""


class Account:
    """A user's configuration directory, and a home that records the changes to it."""

    def __init__(self, base: Path) -> None:
        self.home = str(base / "home")
        self.folder = base / "account"
        self.settings = self.folder / "settings.json"
        write_file(self.settings, SETTINGS)

    def add_entries(self, transaction: Transaction) -> None:
        transaction.add_entries(str(self.settings), ENTRIES, {}, [])

    def list_recorded_files(self) -> list[str]:
        return list_recorded_files(self.home, "agent")

    def connect(self) -> None:
        with open_transaction(self.home, "agent") as transaction:
            self.add_entries(transaction)

    def disconnect(self, *commands: Command) -> None:
        with open_transaction(self.home, "agent") as transaction:
            for command in commands:
                transaction.run_command(command)
            transaction.restore_files({str(self.settings): ENTRIES}, {})

    def recover(self) -> None:
        with open_transaction(self.home, "other"):
            pass

    def read_settings(self) -> dict[str, Any]:
        return parse_config(self.settings.read_text(), "settings.json")

    def edit_settings(self, **values: Any) -> None:
        self.settings.write_text(json.dumps(self.read_settings() | values))

    def build_command(self, action: str) -> Command:
        program = (sys.executable, "-I", "-S", "-c", PLUGIN_PROGRAM, str(self.folder))
        files = (self.settings, self.folder / "plugins/index.json")
        return Command(
            argv=(*program, action),
            keys={str(path): [("plugins", "peer")] for path in files},
            directories=[str(self.folder / "plugins/cache/peer")],
        )

    def fail_after(self, change: Callable[[Transaction], object]) -> None:
        def interrupt_transaction() -> None:
            with open_transaction(self.home, "agent") as transaction:
                change(transaction)
                raise KeyboardInterrupt

        with pytest.raises(KeyboardInterrupt):
            interrupt_transaction()


@pytest.fixture
def account(tmp_path: Path) -> Account:
    return Account(tmp_path)


def arrange_settings(account: Account, layout: str) -> None:
    dotfile = account.folder / "dotfiles/agent/config"
    if layout in ("missing", "dangling link"):
        account.settings.unlink()
    if layout in ("link", "hard link"):
        dotfile.parent.mkdir(parents=True)
        account.settings.rename(dotfile)
    if layout in ("link", "dangling link"):
        account.settings.symlink_to("dotfiles/agent/config")
    elif layout == "hard link":
        account.settings.hardlink_to(dotfile)
    elif layout == "group-readable":
        account.settings.chmod(0o640)
    elif layout in ("", "{}"):
        account.settings.write_text(layout)


LAYOUTS = pytest.mark.parametrize(
    "layout", ["missing", "", "{}", "group-readable", "link", "dangling link", "hard link"]
)


@LAYOUTS
def test_disconnecting_restores_files_links_modes_and_directories(
    account: Account, layout: str
) -> None:
    """SESS-56."""
    arrange_settings(account, layout)
    before = snapshot_tree(account.folder)
    for _ in range(2):
        account.connect()
    assert account.read_settings()["servers"] == {"peer": SERVER}
    if "link" in layout:
        assert account.settings.samefile(account.folder / "dotfiles/agent/config")
    account.disconnect()
    assert snapshot_tree(account.folder) == before
    assert account.list_recorded_files() == []


@LAYOUTS
def test_failed_transaction_leaves_everything_unchanged(account: Account, layout: str) -> None:
    """SESS-55."""
    arrange_settings(account, layout)
    before = snapshot_tree(account.folder)
    account.fail_after(account.add_entries)
    assert snapshot_tree(account.folder) == before
    assert not has_interrupted_transaction(account.home)

    account.connect()
    connected = snapshot_tree(account.folder)
    account.fail_after(lambda transaction: transaction.restore_files({}, {}))
    assert snapshot_tree(account.folder) == connected
    account.disconnect()
    assert snapshot_tree(account.folder) == before


@pytest.mark.integration
def test_kill_at_any_point_is_undone_by_the_next_transaction(account: Account) -> None:
    """SESS-55."""
    before = snapshot_tree(account.folder)
    interrupted_count = 0
    for kill_point in range(1, 100):
        argv = ["-c", KILLED_CONNECTION, account.home, str(account.folder), str(kill_point)]
        assert subprocess.run([sys.executable, *argv]).returncode == 9
        interrupted_count += has_interrupted_transaction(account.home)
        account.recover()
        if account.list_recorded_files():
            break
        assert snapshot_tree(account.folder) == before
    assert interrupted_count >= 4
    assert "peer" in account.read_settings()["servers"]
    account.disconnect()
    assert snapshot_tree(account.folder) == before


@pytest.mark.parametrize("written_bytes", [0, 15, 60])
def test_partial_write_in_place_is_undone(
    account: Account, monkeypatch: pytest.MonkeyPatch, written_bytes: int
) -> None:
    """SESS-55."""
    arrange_settings(account, "hard link")
    before = snapshot_tree(account.folder)

    def fill_disk(target: str, expected: str, text: str) -> bool:
        monkeypatch.undo()
        with open(target, "r+b") as file:
            file.write(text.encode()[:written_bytes])
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(config_io, "_overwrite_in_place", fill_disk)
    with pytest.raises(HomeError):
        account.connect()
    assert snapshot_tree(account.folder) == before


@pytest.mark.parametrize("error_number", [errno.EBUSY, errno.EACCES])
def test_bind_mount_or_file_in_read_only_directory_is_written_in_place(
    account: Account, monkeypatch: pytest.MonkeyPatch, error_number: int
) -> None:
    before = snapshot_tree(account.folder)
    rename = os.replace

    def refuse_rename(source: str, destination: str) -> None:
        if destination == str(account.settings):
            raise OSError(error_number, os.strerror(error_number))
        rename(source, destination)

    monkeypatch.setattr(os, "replace", refuse_rename)
    account.connect()
    assert account.read_settings()["theme"] == "light"
    account.disconnect()
    assert snapshot_tree(account.folder) == before


@pytest.mark.parametrize("dry_run", [False, True])
@pytest.mark.parametrize("name", ["settings.json", "."])
def test_read_only_file_or_directory_aborts_the_transaction(
    account: Account, name: str, dry_run: bool
) -> None:
    """SESS-55."""
    (account.folder / "other").mkdir()
    if name == ".":
        account.settings.unlink()
    (account.folder / name).chmod(0o555)
    before = snapshot_tree(account.folder)

    def connect() -> None:
        with open_transaction(account.home, "agent", dry_run=dry_run) as transaction:
            transaction.write_file(str(account.folder / "other/plugin.js"), "text")
            account.add_entries(transaction)

    with pytest.raises(ReadOnlyFileError):
        connect()
    assert snapshot_tree(account.folder) == before
    account.folder.chmod(0o700)


def test_dry_run_reports_changes_without_writing_or_running_anything(
    account: Account, tmp_path: Path
) -> None:
    before = snapshot_tree(tmp_path)
    with open_transaction(account.home, "agent", dry_run=True) as transaction:
        transaction.run_command(account.build_command("install"))
        account.add_entries(transaction)
    assert [change.path for change in transaction.changes] == [str(account.settings)]
    assert snapshot_tree(tmp_path) == before


@pytest.mark.parametrize("reconnect", [False, True])
def test_disconnecting_keeps_later_changes_and_restores_replaced_values(
    account: Account, reconnect: bool
) -> None:
    """SESS-56."""
    account.edit_settings(env={"PEER_AGENT": "mine"}, servers={})
    account.connect()
    account.edit_settings(
        model="new", allow=["ours", "also ours", "later"], servers={"peer": SERVER | {"timeout": 9}}
    )
    if reconnect:
        account.connect()
    account.disconnect()
    assert account.read_settings() == {
        "theme": "dark",
        "allow": ["ours", "later"],
        "env": {"PEER_AGENT": "mine"},
        "servers": {},
        "model": "new",
    }


def test_disconnecting_keeps_a_value_that_the_user_replaced_or_deleted(account: Account) -> None:
    account.connect()
    account.edit_settings(theme="blue", allow=["also ours"])
    account.disconnect()
    assert account.read_settings() == {"theme": "blue", "allow": []}


def test_write_by_the_program_during_an_edit_or_before_a_rollback_is_kept(
    account: Account, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SESS-56."""
    copy_metadata = config_io._copy_metadata

    def write_concurrently(source: str, destination: str) -> None:
        monkeypatch.undo()
        account.edit_settings(during=1)
        copy_metadata(source, destination)

    def edit_twice(transaction: Transaction) -> None:
        account.add_entries(transaction)
        assert account.read_settings()["theme"] == "light"
        account.edit_settings(later=2)

    monkeypatch.setattr(config_io, "_copy_metadata", write_concurrently)
    account.fail_after(edit_twice)
    assert account.read_settings() == json.loads(SETTINGS) | {"during": 1, "later": 2}


def test_created_file_that_was_moved_into_dotfiles_is_emptied_and_kept(account: Account) -> None:
    arrange_settings(account, "missing")
    account.connect()
    arrange_settings(account, "link")
    account.disconnect()
    assert account.settings.is_symlink()
    assert json.loads(account.settings.read_text()) == {}


def test_entries_without_a_record_are_not_restored(account: Account) -> None:
    account.connect()
    account.home += "-new"
    account.connect()
    account.disconnect()
    assert "PEER_AGENT" not in account.settings.read_text()


def test_skill_shared_by_two_programs_stays_until_both_are_disconnected(account: Account) -> None:
    (account.folder / "skills").mkdir()
    programs = ("first", "second")
    for program in programs:
        (account.folder / program).symlink_to("skills")
    before = snapshot_tree(account.folder)
    for program in programs:
        with open_transaction(account.home, program) as transaction:
            path = str(account.folder / program / "peer/SKILL.md")
            transaction.add_entries(path, [SkillFile("SKILL.md")], {}, [])
    for program in programs:
        assert (account.folder / "skills/peer/SKILL.md").exists()
        with open_transaction(account.home, program) as transaction:
            transaction.restore_files({}, {})
    assert snapshot_tree(account.folder) == before


def test_bytes_that_are_not_utf_8_survive_an_edit(account: Account) -> None:
    account.settings.write_bytes(b'{"name": "Caf\xe9"}')
    account.connect()
    assert account.settings.read_bytes().startswith(b'{"name": "Caf\xe9", ')


def test_syntax_that_the_program_rejects_aborts_the_transaction(account: Account) -> None:
    account.settings.write_text("{} // A comment.")
    with pytest.raises(ConfigFileError):
        account.connect()


@pytest.mark.integration
@pytest.mark.parametrize("layout", ["missing", "link", "hard link", "group-readable"])
def test_disconnecting_undoes_the_reformatting_and_leftovers_of_external_commands(
    account: Account, layout: str
) -> None:
    """SESS-56."""
    arrange_settings(account, layout)
    before = snapshot_tree(account.folder)
    for _ in range(2):
        with open_transaction(account.home, "agent") as transaction:
            transaction.run_command(account.build_command("install"))
            account.add_entries(transaction)
    if "link" in layout:
        assert account.settings.samefile(account.folder / "dotfiles/agent/config")
    account.disconnect(account.build_command("uninstall"))
    assert snapshot_tree(account.folder) == before


@pytest.mark.integration
def test_file_created_by_a_command_stays_valid_if_another_plugin_uses_it(account: Account) -> None:
    with open_transaction(account.home, "agent") as transaction:
        transaction.run_command(account.build_command("install"))
    index = account.folder / "plugins/index.json"
    index.write_text('{"version": 2, "plugins": {"peer": true, "other": true}}')
    account.edit_settings(model="new")
    account.disconnect(account.build_command("uninstall"))
    assert json.loads(index.read_text()) == {"version": 2, "plugins": {"other": True}}
    assert account.read_settings() == json.loads(SETTINGS) | {"model": "new"}


@pytest.mark.integration
def test_reinstalling_in_one_transaction_keeps_the_plugin_and_the_layout(account: Account) -> None:
    before = snapshot_tree(account.folder)
    for _ in range(2):
        with open_transaction(account.home, "agent") as transaction:
            transaction.restore_files({}, {})
            transaction.run_command(account.build_command("install"))
    assert (account.folder / "plugins/cache/peer/1.0").is_dir()
    assert account.settings.read_text().startswith(SETTINGS.removesuffix("\n}"))
    account.disconnect()
    assert snapshot_tree(account.folder) == before


@pytest.mark.integration
def test_failed_command_undoes_only_its_savepoint(account: Account) -> None:
    """SESS-55."""
    with open_transaction(account.home, "agent") as transaction:
        account.add_entries(transaction)
        connected = snapshot_tree(account.folder)
        with pytest.raises(CommandError), transaction.savepoint():
            transaction.run_command(account.build_command("fail"))
    assert snapshot_tree(account.folder) == connected


@pytest.mark.integration
def test_rollback_runs_the_reverse_command(account: Account) -> None:
    """SESS-55."""
    marker = str(account.folder / "installed")
    command = Command(argv=["touch", marker], undo=["rm", marker])
    account.fail_after(lambda transaction: transaction.run_command(command))
    assert not os.path.exists(marker)


@pytest.mark.integration
def test_hanging_command_is_killed(account: Account, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config_journal, "COMMAND_TIMEOUT_SECONDS", 0)
    with pytest.raises(CommandError), open_transaction(account.home, "agent") as transaction:
        transaction.run_command(Command(argv=["sleep", "600"]))
