"""The migration of homes that the real release 0.4.0 has written, and networks of both versions."""

from __future__ import annotations

import itertools
import json
import os
import re
import shlex
import shutil
import signal
import sqlite3
import sys
import tomllib
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from multiprocessing import get_context
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from peer.home import lock, marks
from peer.home.storage.database import Database
from peer.home.storage.paths import list_outdated_peers, read_identity
from peer.service.migration import home as migration
from peer.service.migration.settings import convert_settings
from peer.service.scheduling.install import list_scheduled_folders
from peer.service.scheduling.service import disable_service, wait_for_service
from soma_protocol.errors import HomeError, HumanNeededError
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.previous_release import (
    ANY_PEER,
    FAKE_CLAUDE,
    ReleasedCli,
    export_release,
    finish_task,
    wait_for_processes,
    write_network,
)
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = [pytest.mark.integration, pytest.mark.posix, pytest.mark.timeout(300)]


def migrate_until_killed(home: str, last_step: int) -> None:
    """Die before a numbered step: the renaming of a file, a commit, or the copying of messages."""
    steps, connect = itertools.count(), sqlite3.connect

    def count_step(name: str, *_: object) -> None:
        is_step = name.startswith(("os.rename", "COMMIT", "INSERT INTO item "))
        if is_step and next(steps) == last_step:
            os.kill(os.getpid(), signal.SIGKILL)

    def connect_traced(path: str, **options: Any) -> Any:
        db = connect(path, **options)
        db.set_trace_callback(count_step)
        return db

    pytest.MonkeyPatch().setattr(sqlite3, "connect", connect_traced)
    sys.addaudithook(count_step)
    migration.migrate_home(home)


class Machines(NamedTuple):
    """The two machines of `write_network`, each with the commands of both versions."""

    old_laptop: PeerCli
    old_server: PeerCli
    laptop: PeerCli
    server: PeerCli
    tools: FakeSchedulerTools

    def reset(self) -> None:
        """Restore all files in place, because homes and jobs contain absolute paths."""
        wait_for_processes(self.laptop)
        base = self.laptop.base.parent
        shutil.rmtree(base)
        shutil.copytree(base.with_name("saved"), base, symlinks=True)


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    base = tmp_path_factory.mktemp("release")
    export_release(base / "source")
    tools = FakeSchedulerTools(base / "live" / "tools")
    tools.set_error("systemctl", "no systemd")
    (tools.base / "bin/claude").write_text(FAKE_CLAUDE)
    (tools.base / "bin/claude").chmod(0o755)
    env = tools.environment | {"PATH": f"{tools.base / 'bin'}:{os.environ['PATH']}"}
    old, new = [], []
    for name in ("kay", "core"):
        (directory := base / "live" / name).mkdir()
        old.append(ReleasedCli(directory, env | {"PEER_NAME": name}, source=base / "source"))
        new.append(PeerCli(directory, env | {"PEER_NAME": name}))
    write_network(*old)
    shutil.copytree(base / "live", base / "saved", symlinks=True)
    yield Machines(old[0], old[1], new[0], new[1], tools)
    shutil.rmtree(base)


@pytest.fixture
def machines(written: Machines) -> Machines:
    written.reset()
    return written


def query(folder: Path, sql: str) -> list[Any]:
    with closing(sqlite3.connect(folder / "home.db", isolation_level=None)) as db:
        return db.execute(sql).fetchall()


def read_files(directory: Path) -> dict[str, object]:
    """Return the content of all files but locks and temporary ones, and the rows of databases."""
    files: dict[str, object] = {}
    for path in list(directory.rglob("*")):
        name = str(path.relative_to(directory))
        if path.name == "home.db":
            with closing(sqlite3.connect(path)) as db:
                for (table,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'"):
                    rows = db.execute(f"SELECT * FROM {table}")
                    # The notice of the upgrade has the current time.
                    files[f"{name}/{table}"] = [row for row in rows if row[0] != "upgraded"]
        elif path.is_file() and not name.endswith(("lock", "-wal", "-shm", ".new")):
            files[name] = path.read_bytes()
    return files


def list_texts(cli: PeerCli, *options: str) -> list[str]:
    return [message["text"] for message in cli("inbox", "--json", *options).json]


def list_actions(cli: PeerCli, kind: str) -> list[Any]:
    return [item for item in cli("status", "--json").json["action_items"] if item["kind"] == kind]


def assert_refused(cli: PeerCli) -> str:
    """Check that a command exits with 6 and changes nothing, and return its error."""
    before = read_files(cli.base)
    error = cli("status", code=6).stderr
    assert read_files(cli.base) == before
    return error


def test_first_command_keeps_keys_members_mail_knowledge_and_orders(machines: Machines) -> None:
    """FORMAT-2."""
    laptop = machines.laptop
    folder = laptop.get_peer_dir("kay")
    keys = {path: path.read_bytes() for path in laptop.home.glob("*/*/key*")}
    [old_hit] = machines.old_laptop("knowledge", "search", "valves", "--json").json["hits"]

    assert str(folder / migration.BACKUP_FOLDER) in laptop("tick", "--all", env=ANY_PEER).stderr
    assert {path: path.read_bytes() for path in keys} == keys
    assert list_actions(laptop, "upgraded")
    states = {row["name"]: row["state"] for row in laptop("member", "list", "--json").json}
    assert (states["core"], states["scout"]) == ("alive", "halted")
    laptop("charter", "goal", "add", "news", "Write news.")
    laptop("member", "invite", "guest")
    assert "Track prices." in laptop("charter", "show").stdout
    [unread] = [row for row in laptop("inbox", "--json").json if row["text"] == "unread"]
    laptop("message", "show", unread["id"], "--save", ".")
    assert (laptop.base / "prices.txt").read_text() == "14 euros"
    [hit] = laptop("knowledge", "search", "valves", "--json").json["hits"]
    assert hit["id"] == old_hit["id"]
    assert query(folder, "SELECT * FROM endorsement") == [(hit["id"], "kay@lab")]

    laptop("knowledge", "add", "Pumps need oil.", "--topic", "pumps", "--everywhere")
    for _ in range(2):
        laptop("tick", "--all", env=ANY_PEER)
    assert laptop("knowledge", "search", "pumps", "--as", "pia", "--json").json["hits"]
    schema = "SELECT name, sql FROM sqlite_master WHERE name NOT LIKE '%fts%' ORDER BY name"
    with closing(Database(":memory:")) as new:
        assert query(folder, schema) == new.read(schema)


def test_held_message_stays_held_until_its_approval(machines: Machines) -> None:
    laptop, server = machines.laptop, machines.server
    laptop("resume", "scout")
    server("tick")
    assert "held" not in list_texts(laptop, "--as", "scout")
    [request] = laptop("approve", "--json").json
    laptop("approve", request["id"])
    server("tick")
    assert "held" in list_texts(laptop, "--as", "scout")


@pytest.mark.extensions("code")
def test_settings_skills_and_spending_are_kept_and_tasks_work(machines: Machines) -> None:
    laptop = machines.laptop
    folder = laptop.get_peer_dir("kay")
    result = laptop("config", "show", "--json")
    assert "ping.timeout_s" in result.stderr
    text = (folder / "settings.toml").read_text()
    assert "# For the nightly script." in text
    assert tomllib.loads(text)["work"]["trusted_squads"] == "dev"
    assert tomllib.loads(text)["memory"] == {"inject": "words"}
    assert (folder / "skills/sort/SKILL.md").exists()
    assert "1.25" in laptop("status", "spend", "--json").stdout
    assert laptop("task", "list", "--all", "--json").json == []
    laptop = replace(laptop, warm=False)  # Forked workers cannot be found by their arguments.
    task_id = finish_task(laptop)
    laptop("task", "diff", task_id)
    laptop("task", "merge")
    assert (laptop.base / "shop/work.txt").read_text() == "line\nline\n"


def test_stored_item_of_a_removed_kind_becomes_unknown(machines: Machines) -> None:
    """FORMAT-5."""
    folder = machines.laptop.get_peer_dir("kay")
    query(folder, "UPDATE item SET kind = 'mentoring' WHERE kind = 'note'")
    machines.laptop("inbox", "--all")
    assert query(folder, "SELECT DISTINCT understood FROM item WHERE kind = 'mentoring'") == [(0,)]


def test_mixed_network_names_the_old_machine_and_loses_no_mail(machines: Machines) -> None:
    """FORMAT-31."""
    laptop, old_server = machines.laptop, machines.old_server
    machines.old_laptop("tick")  # The server's heartbeat is not new after the upgrade.
    for _ in range(2):
        laptop("tick", "--all", env=ANY_PEER)
    [item] = list_actions(laptop, "other_version")
    assert "core" in item["remedy"]
    assert any(item["remedy"] in line for line in laptop("tick", "--json").json["problems"])
    assert item["remedy"] in laptop.run(["doctor", "--json"]).stdout

    laptop("send", "core", "from new")
    assert old_server("tick", "--json").json["quarantined"] == 0
    old_server("send", "kay", "from old")
    assert list_texts(old_server).count("from new") == 1
    assert {"unread", "in the folder", "from old"} <= set(list_texts(laptop))
    machines.server("tick")
    laptop("tick")
    assert not list_actions(laptop, "other_version")


def test_concurrent_commands_migrate_once_and_deliver_queued_mail(machines: Machines) -> None:
    texts = ["first", "second", "third"]
    commands = [machines.laptop.start("send", "core", text) for text in texts]
    assert [command.wait(100) for command in commands] == [0, 0, 0]
    machines.laptop("tick")
    assert sorted(list_texts(machines.server)) == [*texts, "undelivered"]
    backup = machines.laptop.get_peer_dir("kay") / migration.BACKUP_FOLDER
    assert query(backup, "PRAGMA user_version") == [(15,)]


def test_old_job_migrates_and_restarts_the_service_until_it_is_replaced(machines: Machines) -> None:
    laptop, old = machines.laptop, machines.old_laptop
    assert isinstance(old, ReleasedCli)
    folder = str(laptop.get_peer_dir("kay"))
    old("config", "schedule", "install", "--daemon")
    wait_until(lambda: marks.is_served(folder))
    old_pid = json.loads(Path(folder, "service.status").read_bytes())[1]
    job = re.search(r" peer (tick .*?) >>", machines.tools.crontab or "")
    assert job
    version_file = old.source / "peer/core/version.py"
    removed = version_file.rename(old.source / "removed")  # As an installer does.
    try:
        laptop(*shlex.split(job[1]))
        assert wait_for_service(folder).state == "syncing"
        laptop.run(["doctor", "--fix"])
        assert set(re.findall(r" peer (\w+ \S+)", machines.tools.crontab or "")) == {
            "tick --scheduled"
        }
        assert list_scheduled_folders(str(laptop.home)).count(folder) == 1
    finally:
        os.kill(old_pid, signal.SIGTERM)
        removed.rename(version_file)
        disable_service(folder)


def test_running_old_service_postpones_the_migration(
    machines: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(migration, "_STOP_TIMEOUT_MS", 0)
    folder = str(machines.server.get_peer_dir("core"))
    with lock.try_acquire(folder, lock.DAEMON_LOCK), pytest.raises(HumanNeededError):
        migration.migrate_home(str(machines.server.home))


def test_unmerged_and_unfinished_tasks_are_refused_until_settled(machines: Machines) -> None:
    """FORMAT-30."""
    old = machines.old_laptop
    unmerged = finish_task(old)
    unfinished = old("do", "noop", "--every", "0 7 1 1 *", "--json").json["id"]
    error = assert_refused(machines.laptop)
    assert unmerged[:8] in error
    assert unfinished[:8] in error
    for command in re.findall(r"`peer (.*?)`", error)[:2]:
        old(*command.replace("ID", unfinished).split())
    machines.laptop("tick")


@pytest.mark.parametrize(
    ("use", "undo"),
    [
        ("steward rotate --add KEY --threshold charter=2", ""),
        ("steward reset kay --since 1s --drop all", ""),
        ("steward delegate lab --to KEY --role delegation", "steward delegate lab --to KEY"),
        ("charter sign budget.toml", "charter sign charter.toml"),
        ("member invite ci --workers 2", "member invite --cancel ci"),
    ],
)
def test_removed_feature_is_refused(machines: Machines, use: str, undo: str) -> None:
    """FORMAT-30."""
    budget = '[[budgets]]\nresource = "send"\namount = 9\nper = "1d"\n'
    (machines.laptop.base / "budget.toml").write_text(budget)
    key = f"ann:{read_identity(str(machines.laptop.get_peer_dir('pia'))).key}"
    machines.old_laptop(*use.replace("KEY", key).split())
    remedy = " ".join(undo.split()[:2]) or "knowledge export"
    assert f"`peer {remedy}" in assert_refused(machines.laptop)
    if undo:
        machines.old_laptop(*undo.replace("KEY", key).split())
        machines.laptop("resume", "scout")
        machines.laptop("tick")


@pytest.mark.parametrize(
    ("name", "text"),
    [("settings.toml", "[schedule]\ncron = 1"), ("home.db", "junk" * 999)],
    ids=["settings", "database"],
)
def test_damage_in_one_peer_leaves_all_peers_old(machines: Machines, name: str, text: str) -> None:
    (machines.laptop.get_peer_dir("scout") / name).write_text(text)
    machines.laptop("status", code=6)
    assert query(machines.laptop.get_peer_dir("kay"), "PRAGMA user_version") == [(15,)]


def test_full_disk_at_the_last_peer_leaves_all_peers_old(
    machines: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect, home = sqlite3.connect, machines.laptop.home

    def connect_without_room(path: Path, **options: Any) -> Any:
        db = connect(path, **options)
        if path.parent.name.startswith("scout."):
            db.execute("PRAGMA max_page_count = 1")
        return db

    before = read_files(home)
    with monkeypatch.context() as patch:
        patch.setattr(sqlite3, "connect", connect_without_room)
        with pytest.raises(HomeError):
            migration.migrate_home(str(home))
    assert before.items() <= read_files(home).items()
    assert "unread" in list_texts(machines.laptop)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_kill_at_each_step_gives_the_same_home_and_backup(machines: Machines) -> None:
    """FORMAT-2. Two peers suffice for a kill between their commits."""
    home, original = machines.laptop.home, machines.laptop.base / "original"
    for folder in home.glob("peers/*/"):
        if not folder.name.startswith(("kay.", "scout.")):
            shutil.rmtree(folder)
    shutil.copytree(home, original)
    migration.migrate_home(str(home))
    expected = read_files(home)
    for step in itertools.count():
        shutil.rmtree(home)
        shutil.copytree(original, home)
        child = get_context("fork").Process(target=migrate_until_killed, args=(str(home), step))
        child.start()
        child.join()
        if child.exitcode == 0:
            break
        assert child.exitcode == -signal.SIGKILL
        assert list_outdated_peers(str(home))
        migration.migrate_home(str(home))
        assert read_files(home) == expected, step
    assert step > 15


def test_private_backup_leads_back_to_the_release_and_forward_again(machines: Machines) -> None:
    server, old = machines.server, machines.old_server
    server("send", "kay", "upgraded")
    old("inbox", code=1)
    backup = server.get_peer_dir("core") / migration.BACKUP_FOLDER
    assert not any(path.stat().st_mode & 0o077 for path in (backup, *backup.iterdir()))
    server("uninstall", "--yes")
    shutil.copytree(backup, backup.parent, dirs_exist_ok=True)
    (backup.parent / "home.db-wal").unlink(missing_ok=True)
    old("member", "repair")
    old("send", "kay", "back")
    server("send", "kay", "forward")
    machines.laptop("tick")
    assert {"unread", "back", "forward"} <= set(list_texts(machines.laptop))


def test_documents_of_a_replaced_steward_key_stay_in_effect(machines: Machines) -> None:
    """AUTH-29. The recovery key of the release still signs a rotation and a reset."""
    old, laptop = machines.old_laptop, machines.laptop
    key = read_identity(str(laptop.get_peer_dir("pia"))).key
    old("steward", "delegate", "lab", "--to", f"ann:{key}")
    old("halt", "core")
    old("resume", "core")
    old("steward", "rotate", "--new-key")
    old("steward", "offline", "stick")

    def list_stewards_of_newcomer(name: str) -> set[str]:
        newcomer = replace(laptop, base=laptop.base / name, env=laptop.env | ANY_PEER)
        newcomer.base.mkdir()
        request = newcomer("join", str(laptop.share), "--name", name, "--json").json
        laptop("member", "admit", name, "--fingerprint", request["fingerprint"])
        for cli in (machines.server, newcomer):
            cli("tick")
            summary = cli("network", "show", "--json").json
            assert [goal["id"] for goal in summary["goals"]] == ["prices"]
            assert {halt["scope"] for halt in summary["halts"]} == {"scout@lab"}
        return {steward for grant in summary["grants"] for steward in grant["stewards"]}

    assert "ann" in list_stewards_of_newcomer("first")
    laptop("steward", "rotate", "--until", "365d", "--root-key", "stick")
    assert "ann" not in list_stewards_of_newcomer("second")
    reset = ("steward", "reset", "--root-key", "stick")
    plan = laptop(*reset, code=6).stderr.split()[-1]
    assert laptop(*reset, "--confirm", plan, "--json").json["unconfirmed_members"] == []
    assert list_stewards_of_newcomer("third") == {"kay", "kay-root"}


@pytest.mark.extensions("sessions")
@pytest.mark.parametrize(("hourly", "daily"), [(0, 0), (2, 48), (60, 100)])
def test_hourly_limit_on_wake_ups_still_bounds_a_day(
    tmp_path: Path, hourly: int, daily: int
) -> None:
    text = f"[sessions]\nwakes_per_hour = {hourly}\nwakes_per_day = 100\n"
    (tmp_path / "settings.toml").write_text(text)
    converted = tomllib.loads(convert_settings(str(tmp_path)).text)
    assert converted == {"sessions": {"wakes_per_day": daily}}


def test_machine_without_a_bridge_is_told_of_links_and_lost_lessons(machines: Machines) -> None:
    sql = "INSERT INTO lesson (task_row_id, attempt, text) VALUES (1, 1, 'Oil it.')"
    query(machines.server.get_peer_dir("core"), sql)
    [report] = migration.migrate_home(str(machines.server.home))
    assert [word for word in ("endorsement", "lessons") if word not in report] == []
