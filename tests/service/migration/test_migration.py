"""The migration of homes that the real release 0.5.0 has written, and networks of both versions."""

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
from collections.abc import Iterator
from contextlib import ExitStack, closing
from multiprocessing import get_context
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from peer.home import lock, marks
from peer.home.clock import SystemClock
from peer.home.storage.database import SCHEMA_VERSION, Database
from peer.home.storage.paths import list_outdated_peers
from peer.service.migration import home as migration
from peer.service.scheduling.service import disable_service, wait_for_service
from soma_protocol.errors import HomeError, HumanNeededError
from tests.support.bots.telegram import TelegramServer
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.previous_release import (
    FAKE_CLAUDE,
    ReleasedCli,
    export_release,
    settle,
    wait_for_processes,
    write_network,
)
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = [
    pytest.mark.integration,
    pytest.mark.posix,
    pytest.mark.extensions("coding"),
    pytest.mark.timeout(900),
]
QUOTATION = "Refunds take a week."  # Peers offer this insight as an answer, whatever their version.


class Machines(NamedTuple):
    """The two machines of `write_network`, each with the commands of both versions."""

    old_laptop: ReleasedCli
    old_server: ReleasedCli
    laptop: PeerCli
    server: PeerCli
    tools: FakeSchedulerTools
    telegram: TelegramServer
    updates: list[Any]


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
        # Forked processes could not be found by their arguments.
        new.append(PeerCli(directory, env | {"PEER_NAME": name}, warm=False))
    with TelegramServer() as telegram:
        with ExitStack() as locks:  # A service would decide the order of events.
            for cli in old:
                cli.home.mkdir(0o700)
                locks.enter_context(lock.try_acquire(str(cli.home), lock.SERVICE_LOCK))
            updates = write_network(old[0], old[1], telegram)
        shutil.copytree(base / "live", base / "saved", symlinks=True)
        yield Machines(old[0], old[1], new[0], new[1], tools, telegram, updates)
    shutil.rmtree(base)


@pytest.fixture
def machines(written: Machines) -> Iterator[Machines]:
    """Restore all files in place, because homes and jobs contain absolute paths."""
    base = written.laptop.base.parent
    shutil.rmtree(base)
    shutil.copytree(base.with_name("saved"), base, symlinks=True)
    written.telegram.updates[:] = written.updates
    written.telegram.messages.clear()
    yield written
    wait_for_processes(written.laptop)
    wait_for_processes(written.server)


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
                    files[f"{name}/{table}"] = db.execute(f"SELECT * FROM {table}").fetchall()
        elif path.is_file() and not name.endswith(("lock", "-wal", "-shm", ".new")):
            files[name] = path.read_bytes()
    return files


def list_texts(cli: PeerCli) -> list[str]:
    messages = cli("inbox", "--all", "--json").json
    return [message["text"] for message in messages if QUOTATION not in message["text"]]


def list_actions(cli: PeerCli, kind: str) -> list[Any]:
    return [item for item in cli("status", "--json").json["action_items"] if item["kind"] == kind]


def test_every_peer_gets_the_schema_of_a_new_one_and_keeps_its_files(machines: Machines) -> None:
    """FORMAT-2."""
    schema = "SELECT name, sql FROM sqlite_master ORDER BY name"
    for cli in (machines.laptop, machines.server):
        before = read_files(cli.base)
        migration.migrate_home(str(cli.home))
        after = read_files(cli.base)
        changed = {name for name in before if before[name] != after.get(name)}
        assert {Path(name).name for name in changed if "home.db" not in name} == {"identity.json"}
        assert all(name.startswith("home/peers/") for name in changed | (after.keys() - before))
        for folder in cli.home.glob("peers/*/"):
            with closing(Database(":memory:")) as new:
                assert query(folder, schema) == new.read(schema)


def test_unfinished_work_ends_once_and_the_phone_gets_only_news(machines: Machines) -> None:
    """FORMAT-180, FORMAT-181."""
    laptop, server = machines.laptop, machines.server
    earlier = [text for text in list_texts(machines.old_laptop) if text != "refunding"]
    settle(laptop)
    [question] = list_actions(laptop, "question")
    laptop("message", "reply", question["id"], "seven")
    for cli in (server, server, laptop):
        settle(cli)
    news = ["refunding", "refunded", "got seven", "got in the folder?"]
    assert sorted(list_texts(laptop)) == sorted([*earlier, *news])
    clerk = server.get_peer_dir("clerk")
    assert query(clerk, "SELECT count(*) FROM item WHERE kind = 'insight' AND is_local") == [(1,)]
    shown = [each.text for each in machines.telegram.messages if QUOTATION not in each.text]

    assert query(clerk, "SELECT count(*) FROM routine WHERE set_by = 'agent'") == [(1,)]
    query(clerk, "UPDATE routine SET next_at = 1 WHERE set_by = 'agent'")
    query(clerk, "UPDATE turn_cause SET due_at = 1 WHERE state = 'pending'")
    for request in laptop("approve", "--json").json:
        laptop("approve", request["id"], *["--deny"] * ("valves" in str(request)))
    for cli in (server, server, laptop):
        settle(cli)
    late = [row["kind"] for row in laptop("inbox", "--json").json if row["text"] == "got"]
    assert sorted(late) == ["answer", "note", "note"]  # The question, the reminder and the task.
    texts = list_texts(server)
    assert (texts.count("undelivered"), texts.count("counted")) == (1, 1)  # That alert was held.
    expected = [*news, "/do TEXT", "--import-mcp"]
    assert [sum(word in text for text in shown) for word in expected] == [1] * 6, shown
    # The server now reports its own open problems: two requests, and the message that failed.
    assert len(shown) == len(expected) + 3, shown


def test_report_names_the_changes_of_this_home_and_no_right_grows(machines: Machines) -> None:
    """FORMAT-181."""
    server = machines.server
    stock = server.get_peer_dir("stock")
    next_turn = query(stock, "SELECT value FROM key_value WHERE name = 'next_turn_at'")
    report = server("agent", "list").stderr
    assert re.findall(r"add (\w+) --every", report) == ["stock"]
    assert re.findall(r"add (\w+) --import-mcp", report) == ["writer"]
    assert "plant.lab" in report
    assert "/do" not in report
    [item] = list_actions(server, "upgraded")
    assert "plant.lab" in Path(item["remedy"].split()[-1]).read_text()
    assert query(stock, "SELECT next_at FROM routine") == next_turn
    for name, every in {"clerk": None, "stock": "12h", "writer": "never"}.items():
        sql = "SELECT value FROM key_value WHERE name = 'agent_config'"
        config = json.loads(query(server.get_peer_dir(name), sql)[0][0])
        assert config["every"] == every
        assert not any(config[key] for key in ("exports_insights", "connections", "accept_from"))
    sql = "SELECT json_extract(options, '$.private') FROM task"
    assert query(server.get_peer_dir("core"), sql) == [(1,)]
    server("agent", "log", "clerk")
    server("agent", "add", "writer", "--import-mcp", "--yes")


@pytest.mark.slow
def test_link_keeps_its_knowledge_rosters_and_budget(machines: Machines) -> None:
    laptop = machines.laptop
    # If the embedding model is installed, a search also lists texts without the word.
    search = ("knowledge", "search", "--json")
    [old] = [hit for hit in machines.old_laptop(*search, "frost").json["hits"] if hit["words"]]
    [new] = [hit for hit in laptop(*search, "frost").json["hits"] if hit["words"]]
    assert (new["id"], new["unverified"]) == (old["id"], False)
    kay = laptop.get_peer_dir("kay")
    assert query(kay, "SELECT source, count FROM forward_count") == [("plant.lab", 1)]
    assert query(kay, "SELECT value FROM key_value WHERE name GLOB 'remote_member_c*'") == [(2,)]
    laptop("knowledge", "add", "Pumps need oil.", "--everywhere", "--as", "pia")
    settle(laptop)
    settle(laptop)
    assert any(hit["words"] for hit in laptop(*search, "pumps").json["hits"])


@pytest.mark.slow
def test_old_server_is_named_and_still_answers(machines: Machines) -> None:
    """FORMAT-31."""
    laptop = machines.laptop
    settle(laptop)
    assert [item["subject"] for item in list_actions(laptop, "other_version")] == ["core"]
    laptop("send", "clerk", "from new?", "--kind", "question")
    settle(machines.old_server)
    laptop("tick")
    assert list_texts(laptop).count("got from new?") == 1
    assert machines.old_server("message", "quarantine", "list", "--json").json == []
    settle(machines.server)
    settle(laptop)
    assert not list_actions(laptop, "other_version")


def test_old_laptop_gets_answers_and_after_its_upgrade_the_requests(machines: Machines) -> None:
    """FORMAT-180."""
    old, server = machines.old_laptop, machines.server
    old("send", "clerk", "propose")
    for cli in (server, server, old):
        settle(cli)
    assert {"refunded", "got in the folder?"} <= {*list_texts(old)}
    assert old("message", "quarantine", "list", "--json").json == []
    assert list_actions(old, "other_version")
    settle(machines.laptop)
    assert "Be brief." in machines.laptop("approve", "--json").stdout


def test_concurrent_commands_migrate_once(machines: Machines) -> None:
    texts = ["first", "second", "third"]
    commands = [machines.laptop.start("send", "core", text) for text in texts]
    assert [command.wait(200) for command in commands] == [0, 0, 0]
    machines.server("tick")
    assert sorted(text for text in list_texts(machines.server) if text in texts) == texts
    backup = machines.laptop.get_peer_dir("kay") / migration.BACKUP_FOLDER
    assert query(backup, "PRAGMA user_version") == [(20,)]


@pytest.mark.slow
def test_old_job_migrates_once_the_old_service_has_stopped(machines: Machines) -> None:
    laptop, old = machines.laptop, machines.old_laptop
    folder = str(laptop.get_peer_dir("kay"))
    old("config", "schedule", "5m")
    marks.set_mark(folder, marks.ENABLED)
    job = re.search(r" peer (tick .*?) >>", machines.tools.crontab or "")
    assert job
    old(*shlex.split(job[1]))
    wait_until(lambda: marks.is_served(folder))
    old_pid = json.loads((laptop.home / "service.status").read_bytes())[0]
    version_file = old.source / "peer/kernel/base/version.py"
    removed = version_file.rename(old.source / "removed")  # As an installer does.
    try:
        wait_until(lambda: laptop.run(shlex.split(job[1])).exit_code == 0)
        assert wait_for_service(folder).state == "syncing"
        wait_until(lambda: any("/do" in each.text for each in machines.telegram.messages))
    finally:
        os.kill(old_pid, signal.SIGKILL)
        removed.rename(version_file)
        for path in laptop.home.glob("peers/*/"):
            disable_service(str(path))


@pytest.mark.parametrize(
    ("name", "file"),
    [("core", "run.lock"), ("core", "tasks/a/attempt.lock"), ("clerk", "turn.lock")],
)
def test_running_work_postpones_the_migration(
    machines: Machines, monkeypatch: pytest.MonkeyPatch, name: str, file: str
) -> None:
    """FORMAT-30."""
    monkeypatch.setattr(migration, "_STOP_TIMEOUT_MS", 0)
    server = machines.server
    (server.get_peer_dir(name) / file).parent.mkdir(parents=True, exist_ok=True)
    before = read_files(server.home)
    with lock.try_acquire(str(server.get_peer_dir(name)), file), pytest.raises(HumanNeededError):
        migration.migrate_home(str(server.home))
    assert read_files(server.home) == before


@pytest.mark.parametrize("version", [15, 21, SCHEMA_VERSION, SCHEMA_VERSION + 1])
def test_peer_of_another_version_leaves_the_home_unchanged(
    machines: Machines, version: int
) -> None:
    """FORMAT-30."""
    server = machines.server
    query(folder := server.get_peer_dir("stock"), f"PRAGMA user_version = {version}")
    if is_older := version == 15:
        identity = folder / "identity.json"
        identity.write_text(identity.read_text().replace('"format":2', '"format":1'))
    before = read_files(server.home)
    assert ("0.5.0" in server("status", code=6 if is_older else 1).stderr) == is_older
    assert read_files(server.home) == before


def test_damage_in_one_peer_leaves_all_peers_old(machines: Machines) -> None:
    """FORMAT-30."""
    (machines.server.get_peer_dir("core") / "home.db").write_text("junk" * 999)
    machines.server("status", code=6)
    assert query(machines.server.get_peer_dir("clerk"), "PRAGMA user_version") == [(20,)]


def test_full_disk_at_the_last_peer_leaves_all_peers_old(
    machines: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect, home = sqlite3.connect, machines.server.home

    def connect_without_room(path: str, **options: Any) -> Any:
        db = connect(path, **options)
        if Path(path).parent.name.startswith("core."):
            db.execute("PRAGMA max_page_count = 1")
        return db

    before = read_files(home)
    with monkeypatch.context() as patch:
        patch.setattr(sqlite3, "connect", connect_without_room)
        with pytest.raises(HomeError):
            migration.migrate_home(str(home))
    assert before.items() <= read_files(home).items()
    assert migration.migrate_home(str(home))


def migrate_until_killed(home: str, last_step: int) -> None:
    """Die before a numbered step: the renaming of a file, a commit, or the copying of turns."""
    steps, connect = itertools.count(), sqlite3.connect

    def count_step(name: str, *_: object) -> None:
        is_step = name.startswith(("os.rename", "COMMIT", "INSERT INTO turn "))
        if is_step and next(steps) == last_step:
            os.kill(os.getpid(), signal.SIGKILL)

    def connect_traced(path: str, **options: Any) -> Any:
        db = connect(path, **options)
        db.set_trace_callback(count_step)
        return db

    pytest.MonkeyPatch().setattr(sqlite3, "connect", connect_traced)
    sys.addaudithook(count_step)
    migration.migrate_home(home)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_kill_at_each_step_gives_the_same_home_backup_and_report(
    machines: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FORMAT-2. A host and one agent suffice for a kill between their commits."""
    now_ms = SystemClock().wall_ms()
    monkeypatch.setattr(SystemClock, "wall_ms", lambda self: now_ms)
    home, original = machines.server.home, machines.server.base / "original"
    for name in ("stock", "writer"):
        shutil.rmtree(machines.server.get_peer_dir(name))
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
    assert step > 12


@pytest.mark.slow
def test_private_backup_leads_back_to_the_release_and_forward_again(machines: Machines) -> None:
    server, old = machines.server, machines.old_server
    settle(server)
    old("inbox", code=1)
    server("uninstall", "--yes")
    for backup in server.home.glob(f"peers/*/{migration.BACKUP_FOLDER}"):
        assert not any(path.stat().st_mode & 0o077 for path in (backup, *backup.iterdir()))
        shutil.copytree(backup, backup.parent, dirs_exist_ok=True)
        (backup.parent / "home.db-wal").unlink(missing_ok=True)
    for name in ("core", "clerk", "stock", "writer"):
        old("member", "repair", "--as", name)
    for cli, text in ((old, "back?"), (server, "forward?")):
        cli("send", "clerk", text, "--kind", "question")
        settle(cli)
        cli("tick")
        assert f"got {text}" in list_texts(cli)
