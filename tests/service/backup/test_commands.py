"""`peer backup` and `peer restore` bring a team back, and no call is repeated unasked."""

from __future__ import annotations

import io
import json
import os
import shutil
import tarfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from peer import Turn
from peer.agents import readiness
from peer.agents.briefing.prompt import format_briefing
from peer.agents.connections.clients import open_transport, send_approved_calls
from peer.agents.definition import engine_options
from peer.agents.replication.copies import find_copy
from peer.agents.runner import launcher
from peer.agents.runner.launcher import start_turn
from peer.channels.bots.accounts import list_accounts
from peer.engines.sandbox import doctor as sandbox_doctor
from peer.engines.sandbox import probe
from peer.home import keychain, keys, marks
from peer.home.clock import SystemEntropy
from peer.interfaces.chat.pairing import pair_bot
from peer.interfaces.chat.reading import read_chats
from peer.service.backup import confirmation, envelope, restoring
from peer.service.scheduling import service
from peer.service.tick import jobs
from tests.support import homes
from tests.support.agent_machines import Machine, create_laptop
from tests.support.bots.memory import MemoryPhone
from tests.support.bots.telegram import TelegramServer
from tests.support.moves import list_served, take_turns
from tests.support.servers.raw_http import Request, build_response, serve_http

pytestmark = [pytest.mark.integration, pytest.mark.posix]
DEFINITION = """\
run = "cat"
[connections.shop]
url = "{url}"
headers.Authorization = "Bearer ${{TOKEN}}"
allow = [{{ call = "POST /notes", per_day = 5 }}]
"""
TOKEN = "secret-of-the-shop"
PASSPHRASE = "correct horse"


class Site:
    """A user's machine with the agent `books`, a backup outside it, and the shop's `requests`."""

    def __init__(self, base: Path, patch: pytest.MonkeyPatch, url: str, requests: list[Request]):
        self.base, self.requests, self._patch = base, requests, patch
        self.file = base / "team.backup"
        (base / "passphrase").write_text(PASSPHRASE)
        self.options = ("--passphrase-file", str(base / "passphrase"))
        patch.setenv("HOME", str(base / "laptop"))
        self.laptop = create_laptop(base, patch)
        self.directory = self.laptop.base / "books"
        self.directory.mkdir()
        (self.directory / "agent.toml").write_text(DEFINITION.format(url=url))
        self.laptop.add_agent("books")
        self.laptop("agent", "secret", "books", "TOKEN", "--file", "-", stdin=TOKEN)

    def back_up(self, code: int = 0) -> Any:
        result = self.laptop("backup", str(self.file), *self.options, "--json", code=code)
        return result.json if result.stdout else None

    def replace_machine(self, *, keeps_folder: bool = False) -> Machine:
        """Destroy the laptop, and return an empty machine of another user."""
        for path in self.laptop.base.iterdir():
            if not (keeps_folder and path == self.laptop.share):
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        machine = Machine(self.base / "new")
        machine.base.mkdir()
        self._patch.setenv("HOME", str(machine.base))
        return machine

    def restore(self, machine: Machine, *options: str, code: int = 0) -> None:
        machine("restore", str(self.file), *self.options, *options, code=code)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    monkeypatch.setattr(envelope, "_SCRYPT_LOG_N", 10)
    with serve_http(lambda _: build_response("done")) as (url, requests):
        yield Site(tmp_path, monkeypatch, url, requests)


def refund(turn: Turn) -> str:
    return str(turn.call("shop", "POST", "/refunds", data={}))


def write_note(turn: Turn) -> str:
    return str(turn.call("shop", "POST", "/notes", data={}))


def ask(machine: Machine) -> None:
    machine("send", "books", "Refund.", "--kind", "question")


def send_calls(machine: Machine) -> None:
    machine("tick")
    with machine.open("books") as agent:
        send_approved_calls(agent, partial(open_transport, agent, agent))


def list_approvals(machine: Machine) -> list[str]:
    return [row["id"] for row in machine("approve", "--json").json]


def list_paths(directory: Path) -> list[Path]:
    return sorted(directory.rglob("*"))


@pytest.mark.parametrize("keeps_folder", [False, True])
def test_waiting_request_continues_and_no_call_is_repeated_unasked(
    site: Site, keeps_folder: bool
) -> None:
    """BACKUP-1, BACKUP-6, BACKUP-8."""
    ask(site.laptop)
    take_turns(site.laptop, refund)
    [earlier_id] = list_approvals(site.laptop)
    site.back_up()
    site.laptop("approve", earlier_id)
    send_calls(site.laptop)
    take_turns(site.laptop, refund)
    assert len(site.requests) == 1

    machine = site.replace_machine(keeps_folder=keeps_folder)
    site.restore(machine, "--yes")
    assert machine.share.exists() != keeps_folder
    for _ in range(2):
        send_calls(machine)
        assert take_turns(machine, refund) == []
    [approval_id] = list_approvals(machine)
    assert (len(site.requests), approval_id != earlier_id) == (1, True)

    machine("approve", approval_id)
    send_calls(machine)
    assert len(take_turns(machine, refund)) == 1
    assert TOKEN in str(site.requests[1])
    assert "answer" in [message["kind"] for message in machine("inbox", "--json").json]

    ask(machine)
    take_turns(machine, write_note)
    assert (len(site.requests), len(list_approvals(machine))) == (2, 1)
    machine.add_agent("helper")


def test_call_that_was_approved_in_the_backup_needs_a_new_decision(site: Site) -> None:
    """BACKUP-8."""
    ask(site.laptop)
    take_turns(site.laptop, refund)
    site.laptop("approve", *list_approvals(site.laptop))
    site.laptop("tick")
    site.back_up()
    machine = site.replace_machine()
    site.restore(machine, "--yes")
    send_calls(machine)
    machine("tick")
    assert (site.requests, len(list_approvals(machine))) == ([], 1)


def test_nothing_runs_until_the_owner_confirms(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """BACKUP-7."""
    # A real service, which `setup` asks for, would race for the turn after the confirmation.
    monkeypatch.setattr(service, "start_user_process", lambda *_: None)
    monkeypatch.setattr(
        service, "wait_for_service", partial(service.wait_for_service, timeout_ms=0)
    )
    ask(site.laptop)
    site.laptop("tick")
    site.back_up()
    machine = site.replace_machine(keeps_folder=True)
    site.restore(machine)
    assert [row["state"] for row in machine("agent", "list", "--json").json] == ["paused"]
    with monkeypatch.context() as patch:
        patch.setattr(jobs.Tick, "run_stage", lambda *_: pytest.fail("a process may start"))
        patch.setattr(launcher, "start_checks", lambda *_: pytest.fail("a check may start"))
        for command in ("agent resume books", "resume", "member repair", "setup --yes"):
            machine.run(command.split())
            for name in ("kay", "books"):
                machine("tick", "--as", name, code=6)
        with machine.open("books") as agent:
            start_turn(agent)
    assert "POST /notes" in machine("restore", code=6).stderr
    machine("tick", code=6)
    assert machine("restore", "--yes", "--json").json["paused"] is False
    assert len(take_turns(machine)) == 1
    machine("restore", "--yes", code=2)


def test_other_machine_is_heard_in_a_new_place_of_the_folder(site: Site) -> None:
    """BACKUP-6."""
    server = site.laptop.invite("server", "--mine")
    site.back_up()
    machine = site.replace_machine()
    drive, agents = site.base / "drive", site.base / "agents"
    site.restore(machine, "--network", str(drive), "--agents", str(agents), "--yes")
    machine("tick")
    server("join", str(drive), "--name", "server", "--every", "never")
    server("send", "books", "Still there?")
    [briefing] = take_turns(machine)
    assert [message.text for message in briefing.messages] == ["Still there?"]
    assert (agents / "books/agent.toml").exists()


def test_chat_passes_over_the_messages_from_before_the_restore(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """BACKUP-8."""
    phone = MemoryPhone().install(monkeypatch)
    monkeypatch.setattr("peer.service.tick.channels._start_module", lambda *_: None)
    for name, value in phone.write_settings(site.laptop.base).items():
        site.laptop("config", "set", name, str(value))
    site.back_up()
    phone.type("Already done.")
    machine = site.replace_machine()
    site.restore(machine, "--yes")
    machine("tick")
    with machine.open("kay") as host:
        read_chats(host)
        phone.type("New.")
        read_chats(host)
    assert list_served(machine) == ["New."]


def test_bot_that_was_paired_after_the_backup_is_reported_and_read_once_it_is_paired_again(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """BACKUP-8, NOTIFY-31."""
    monkeypatch.setattr("peer.service.tick.channels._start_module", lambda *_: None)
    with TelegramServer() as phone:

        def pair(machine: Machine, name: str) -> None:
            machine("config", "set", "telegram.url", phone.account.url)
            with machine.open(name) as host:
                token = phone.account.token
                pair_bot(host, "telegram", token, lambda text: phone.type(text.split()[-1]))
                read_chats(host)

        server = site.laptop.invite("server", "--mine")
        pair(site.laptop, "kay")
        phone.type("/help")
        with site.laptop.open("kay") as host:
            read_chats(host)
        site.back_up()
        pair(server, "server")
        machine, count = site.replace_machine(), len(phone.messages)
        result = machine("restore", str(site.file), *site.options, "--yes")
        assert "peer channel add telegram" in result.stderr
        with machine.open("kay") as host:
            read_chats(host)
        assert phone.messages[count:] == []
        assert "peer channel add telegram" in machine("channel", "list").stderr
        pair(machine, "kay")
        assert sum("Restored from a backup" in text for text in phone.texts) == 1
        assert machine("channel", "list").stderr == ""


def test_paused_machine_names_the_next_command_and_its_review_has_the_routines(site: Site) -> None:
    """BACKUP-7."""
    with (site.directory / "agent.toml").open("a") as file:
        file.write('[routines.reminders]\ntext = "Remind."\nevery = "1d"\n')
    site.laptop("agent", "add", "books", "--yes")
    site.back_up()
    machine = site.replace_machine()
    site.restore(machine)
    attention = machine("status", "attention").stdout
    assert ("peer restore" in attention, "peer agent log" in attention) == (True, False)
    assert "reminders" in machine("restore", code=6).stderr


def test_job_is_installed_only_after_the_confirmation(site: Site) -> None:
    """BACKUP-7."""
    marks.set_mark(str(site.laptop.get_peer_dir("kay")), marks.SCHEDULED)
    site.back_up()
    machine = site.replace_machine()
    with mock.patch.object(confirmation, "install_schedule") as install_schedule:
        site.restore(machine)
        install_schedule.assert_not_called()
        machine("restore", "--yes")
    install_schedule.assert_called_once_with(str(machine.get_peer_dir("kay")))


def test_keychain_key_and_named_secrets_work_on_a_machine_without_them(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """BACKUP-1."""
    [folder] = map(str, site.laptop.home.glob("stewards/*"))
    secret = keys.KeychainSecret("entry", b"s" * 32)
    keys.store_steward_key(folder, keys.load_seed(folder), secret, SystemEntropy())
    (site.laptop.base / "token").write_text("1:abc")
    for setting in ("telegram.token ~/token", "telegram.chat 7", "discord.token MY_VARIABLE"):
        site.laptop("config", "set", *setting.split())
    site.back_up(code=6)
    assert not site.file.exists()
    with monkeypatch.context() as patch:
        patch.setattr(keychain, "read_secret", lambda _: secret.value)
        assert "MY_VARIABLE" in str(site.back_up()["omissions"])
    machine = site.replace_machine()
    site.restore(machine, "--yes")
    machine("charter", "goal", "add", "stock", "Count.", *site.options)
    with machine.open("kay") as host:
        assert [account.token for account in list_accounts(host.settings)] == ["1:abc"]


def test_backup_without_a_secret_that_a_setting_names_is_written_but_fails(site: Site) -> None:
    site.laptop("config", "set", "telegram.token", "~/missing-token")
    site.back_up(code=1)
    assert site.file.exists()


def test_backup_inside_an_agents_directory_leaves_itself_out(site: Site) -> None:
    """BACKUP-4."""
    site.file = site.directory / "team.backup"
    site.back_up()
    site.back_up()
    site.file = site.file.rename(site.base / "team.backup")
    machine = site.replace_machine()
    site.restore(machine)
    assert not [path for path in list_paths(machine.base / "books") if "backup" in path.name]


def test_failed_backup_keeps_the_earlier_file(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """BACKUP-3."""
    site.back_up()
    earlier, paths = site.file.read_bytes(), sorted(site.base.iterdir())
    with monkeypatch.context() as patch:
        patch.setattr("peer.service.backup.trees.open_tree", lambda _: open(site.base / "missing"))  # noqa: SIM115
        site.back_up(code=1)
    site.directory.rename(site.laptop.base / "unmounted")
    site.back_up(code=1)
    (site.laptop.base / "unmounted").rename(site.directory)
    homes.corrupt_btree(site.laptop.get_peer_dir("books") / "home.db")
    site.back_up(code=1)
    assert (site.file.read_bytes(), sorted(site.base.iterdir())) == (earlier, paths)
    site.file = site.base / "passphrase"
    site.back_up(code=2)


def test_incomplete_backup_fails_and_replaces_no_earlier_one(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    """BACKUP-4."""
    (site.directory / "locked.txt").touch()
    open_file = os.open

    def refuse(path: Any, *arguments: Any, **options: Any) -> int:
        if path == "locked.txt":
            raise PermissionError(13, "Permission denied")
        return open_file(path, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", refuse)
        report = site.back_up(code=1)
        earlier = site.file.read_bytes()
        assert "locked.txt" in site.laptop("backup", str(site.file), *site.options, code=1).stderr
    assert site.file.read_bytes() == earlier
    assert (report["complete"], "locked.txt" in str(report["omissions"])) == (False, True)
    site.restore(site.replace_machine())


def test_hard_linked_files_are_restored_unless_they_are_keys(site: Site) -> None:
    """BACKUP-4."""
    (site.directory / "NOTES.md").write_text("Ann has paid.")
    shutil.copytree(site.directory, site.base / "snapshot", copy_function=os.link)
    (site.directory / "alias").hardlink_to(site.laptop.get_peer_dir("kay") / "key")
    assert "alias" in str(site.back_up()["omissions"])
    machine = site.replace_machine()
    site.restore(machine, "--yes")
    assert (machine.base / "books/NOTES.md").read_text() == "Ann has paid."
    assert not (machine.base / "books/alias").exists()


def test_agent_may_neither_back_up_nor_restore(site: Site) -> None:
    site.back_up()
    for command in ("backup", "restore"):
        arguments = (command, str(site.file), *site.options)
        site.laptop(*arguments, env={"PEER_AGENT": "books", "PEER_HOME": "empty"}, code=6)
    assert not (site.laptop.base / "empty/peers").exists()


def test_wrong_passphrase_or_damaged_file_changes_nothing(site: Site) -> None:
    """BACKUP-5."""
    site.back_up()
    machine = site.replace_machine()
    machine("restore", str(site.file), "--passphrase-file", "-", stdin="wrong", code=6)
    data = site.file.read_bytes()
    for damaged in (data[:-2000], data[:3000] + bytes(64) + data[3064:], b""):
        site.file.write_bytes(damaged)
        site.restore(machine, code=1)
    assert list_paths(machine.base) == []


def test_restore_overwrites_nothing(site: Site) -> None:
    """BACKUP-6."""
    site.back_up()
    before = list_paths(site.base)
    site.restore(site.laptop, "--agents", str(site.base / "agents"), code=6)
    site.restore(site.laptop, "--home", str(site.base / "empty"), code=6)
    assert list_paths(site.base) == before


@pytest.mark.parametrize(
    ("function", "count"),
    [("unpack_member", 5), ("_adapt_agent", 0), ("_merge", 0), ("_merge", 1), ("delete_tree", 2)],
)
def test_killed_restore_can_be_repeated(
    site: Site, monkeypatch: pytest.MonkeyPatch, function: str, count: int
) -> None:
    """BACKUP-6."""
    ask(site.laptop)
    site.back_up()
    machine = site.replace_machine()
    original, calls = getattr(restoring, function), iter(range(count))
    with monkeypatch.context() as patch:

        def stop(*arguments: Any) -> Any:
            if next(calls, None) is None:
                patch.setattr(restoring, "delete_tree", lambda _: None)  # A kill cleans nothing up.
                raise OSError(5, "killed")
            return original(*arguments)

        patch.setattr(restoring, function, stop)
        site.restore(machine, code=1)
    site.restore(machine, "--yes")
    assert len(take_turns(machine)) == 1
    assert not list(machine.base.glob(".*restore"))


def make_member(name: str, kind: bytes = tarfile.REGTYPE, target: str = "") -> tarfile.TarInfo:
    member = tarfile.TarInfo(name)
    member.type, member.linkname = kind, target
    return member


@pytest.mark.parametrize(
    ("members", "directory"),
    [
        ([make_member("home/../../planted")], "books"),
        ([make_member("agents/a/../planted")], "books"),
        ([make_member("agents/a//planted")], "books"),
        ([make_member("agents/b/planted")], "books"),
        ([make_member("home/.profile")], "books"),
        ([make_member("home/peers", tarfile.SYMTYPE, "..")], "books"),
        ([make_member("agents/a/x", tarfile.SYMTYPE, ".."), make_member("agents/a/x/y")], "books"),
        ([make_member("agents/a/x", tarfile.SYMTYPE, "../y"), make_member("agents/a/x")], "books"),
        ([make_member("agents/a/x", tarfile.LNKTYPE, "manifest.json")], "books"),
        ([make_member("agents/a/x", tarfile.FIFOTYPE)], "books"),
        ([make_member("agents/a/authorized_keys")], ".ssh"),
    ],
)
def test_hostile_archive_plants_no_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, members: list[tarfile.TarInfo], directory: str
) -> None:
    """BACKUP-5."""
    monkeypatch.setattr(envelope, "_SCRYPT_LOG_N", 10)
    machine = Machine(tmp_path / "new")
    machine.base.mkdir()
    manifest = {"format": 1, "created_at": 0, "user_directory": "/old", "home": "/old/home"}
    manifest |= {"directories": {"a": str(machine.base / directory)}, "secrets": []}
    plaintext = io.BytesIO()
    with tarfile.open(fileobj=plaintext, mode="w") as archive:
        for member, data in (
            (make_member("manifest.json"), json.dumps(manifest).encode()),
            *((member, b"") for member in members),
            (make_member("omissions.json"), b"[]"),
        ):
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    with (tmp_path / "backup").open("wb") as file:
        envelope.write_envelope(file, [plaintext.getvalue()], PASSPHRASE, SystemEntropy())
    command = ["restore", str(tmp_path / "backup"), "--passphrase-file", "-"]
    assert machine.run(command, stdin=PASSPHRASE).exit_code in (1, 6)
    files = {path.name for path in list_paths(tmp_path) if not path.is_dir()}
    assert files <= {"backup", "setup.lock"}


def test_agent_of_another_machine_is_named_and_can_be_moved_from_its_copy(site: Site) -> None:
    """BACKUP-1."""
    server = site.laptop.invite("server", "--mine")
    (server.base / "watcher").mkdir()
    server("agent", "add", "watcher", str(server.base / "watcher"), "--run", "cat", "--yes")
    server("tick")
    site.laptop("member", "admit", "watcher")
    for machine in (site.laptop, server) * 3:
        machine("tick", "--all")
    assert "watcher" in str(site.back_up()["omissions"])
    machine = site.replace_machine()
    result = machine("restore", str(site.file), *site.options, "--yes", "--json")
    assert result.json["absent_agents"] == {"watcher": "server"}
    with machine.open("kay") as host:
        assert find_copy(host, "watcher")


def test_agent_that_was_added_after_the_backup_is_named(site: Site) -> None:
    """BACKUP-8."""
    site.back_up()
    site.laptop.add_agent("helper")
    machine = site.replace_machine(keeps_folder=True)
    result = machine("restore", str(site.file), *site.options, "--yes", "--json")
    assert result.json["absent_agents"] == {"helper": "kay"}


@pytest.mark.parametrize(
    ("prefix", "moves_agents", "is_named"),
    [("{base}", False, True), ("~", False, False), ("~", True, True)],
)
def test_definition_that_names_a_former_place_is_reported(
    site: Site, prefix: str, moves_agents: bool, is_named: bool
) -> None:
    """BACKUP-6."""
    command = f"cat {prefix.format(base=site.laptop.base)}/books/answer"
    (site.directory / "agent.toml").write_text(f'run = "{command}"\n')
    site.laptop("agent", "add", "books", "--yes")
    site.back_up()
    options = ("--agents", str(site.base / "agents")) if moves_agents else ()
    result = site.replace_machine()("restore", str(site.file), *site.options, *options, "--json")
    assert ("agent.toml" in str(result.json["omissions"])) == is_named


def test_agent_that_the_owner_pauses_before_the_confirmation_stays_paused(site: Site) -> None:
    """BACKUP-7."""
    site.back_up()
    machine = site.replace_machine()
    site.restore(machine)
    machine("agent", "pause", "books")
    machine("restore", "--yes")
    assert [row["state"] for row in machine("agent", "list", "--json").json] == ["paused"]


def test_halt_since_the_backup_is_reported(site: Site) -> None:
    """BACKUP-8."""
    site.back_up()
    site.laptop("halt")
    machine = site.replace_machine(keeps_folder=True)
    result = machine("restore", str(site.file), *site.options, "--yes")
    assert "peer status" in result.stderr


@pytest.mark.parametrize(("passphrase", "warns"), [("1234", True), (PASSPHRASE, False)])
def test_short_passphrase_gets_a_warning(site: Site, passphrase: str, warns: bool) -> None:
    result = site.laptop("backup", str(site.file), "--passphrase-file", "-", stdin=passphrase)
    assert bool(result.stderr) == warns


def test_restored_agent_is_not_promised_a_rule_whose_limit_is_used_up(site: Site) -> None:
    """CALL-33."""

    def is_promised(machine: Machine) -> bool:
        ask(machine)
        [briefing] = take_turns(machine)
        with machine.open("books") as agent:
            return "Allowed without approval" in format_briefing(agent, briefing)

    assert is_promised(site.laptop)
    site.back_up()
    machine = site.replace_machine()
    site.restore(machine, "--yes")
    assert not is_promised(machine)


@pytest.mark.parametrize("lack", ["sandbox", "engine"])
def test_commands_name_the_new_machines_obstacles_to_a_turn(
    site: Site, monkeypatch: pytest.MonkeyPatch, lack: str
) -> None:
    """BACKUP-9."""
    programs = site.base / "bin"
    programs.mkdir()
    for name in ("codex", "npm", "bwrap", "socat", "rg", "srt"):
        (programs / name).touch(0o755)
    monkeypatch.setenv("PATH", str(programs))
    monkeypatch.setattr(probe, "find_srt", partial(shutil.which, "srt"))
    for module in (probe, sandbox_doctor):
        monkeypatch.setattr(module, "run_probe", lambda _: None)
    for module in (engine_options, readiness):
        monkeypatch.setattr(module, "lacks_login", lambda *_: False)
    added = site.laptop("agent", "add", "books", "--engine", "codex", "--yes", "--json")
    assert added.json["obstacles"] == []
    site.back_up()
    machine = site.replace_machine()
    (missing := programs / ("srt" if lack == "sandbox" else "codex")).unlink()

    restored = machine("restore", str(site.file), *site.options, "--yes", "--json")
    [obstacle] = restored.json["obstacles"]
    assert ("`peer doctor --fix`" if lack == "sandbox" else "codex") in obstacle
    assert machine("agent", "add", "books", "--yes", "--json").json["obstacles"] == [obstacle]
    checks = machine("doctor", "--json", code=1).json["checks"]
    [failure] = [row for row in checks if row["severity"] == "critical"]
    assert (failure["check"], failure["fixable"]) == ("turns books", lack == "sandbox")
    missing.touch(0o755)
    machine("agent", "pause", "books")
    checks = machine("doctor", "--json").json["checks"]
    assert [row["severity"] for row in checks if row["check"] == "turns books"] == ["warn"]
