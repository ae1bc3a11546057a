"""Two machines whose homes a real release has written, and ways to inspect those homes."""

from __future__ import annotations

import itertools
import os
import re
import shutil
import signal
import sqlite3
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from multiprocessing import get_context
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from peer.home import lock
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.storage.database import Database
from peer.home.storage.paths import list_outdated_peers
from peer.service.migration.home import migrate_home
from tests.support.bots.telegram import TelegramServer
from tests.support.peer_cli import PeerCli
from tests.support.releases.programs import ReleasedCli, export_release, wait_for_processes
from tests.support.scheduler_tools import FakeSchedulerTools
from tests.support.servers.json_server import Json, Response, serve_json

FAKE_CLAUDE = """\
#!/bin/sh
case "$*" in *--version*) echo 2.1.200; exit ;; auth*) echo '{"loggedIn":true}'; exit ;; esac
echo line >> work.txt
echo '{"type":"result","result":"Done.","total_cost_usd":1.25}'
"""


class Machines(NamedTuple):
    """A laptop and a server, each with the commands of a release and of this version."""

    old_laptop: ReleasedCli
    old_server: ReleasedCli
    laptop: PeerCli
    server: PeerCli
    tools: FakeSchedulerTools
    telegram: TelegramServer
    shop_url: str
    calls: list[Json]


def respond_as_shop(request: Json) -> Response:
    """Answer with the path, but give no valid reply to `/lost`."""
    return 0 if request["path"] == "/lost" else 200, request["path"]


@contextmanager
def write_machines(
    base: Path, release: str, write: Callable[[Machines], None]
) -> Iterator[Machines]:
    """Have a release write the files of two machines, and save them for `reset_machines`."""
    export_release(release, base / "source")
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
    with TelegramServer() as telegram, serve_json(respond_as_shop) as (url, calls):
        machines = Machines(old[0], old[1], new[0], new[1], tools, telegram, url, calls)
        with ExitStack() as locks:  # A service would decide the order of events.
            for cli in old:
                cli.home.mkdir(0o700)
                locks.enter_context(lock.try_acquire(str(cli.home), lock.SERVICE_LOCK))
            write(machines)
        shutil.copytree(base / "live", base / "saved", symlinks=True)
        yield machines
    shutil.rmtree(base)


@contextmanager
def reset_machines(machines: Machines) -> Iterator[Machines]:
    """Restore all files in place, because homes and jobs contain absolute paths."""
    base = machines.laptop.base.parent
    shutil.rmtree(base)
    shutil.copytree(base.with_name("saved"), base, symlinks=True)
    machines.telegram.messages.clear()
    machines.calls.clear()
    yield machines
    wait_for_processes(machines.laptop)
    wait_for_processes(machines.server)


def connect_chat(machines: Machines) -> None:
    """Give the laptop its chat on Telegram."""
    laptop, account = machines.old_laptop, machines.telegram.account
    (token := laptop.base / "token").write_text(account.token)
    token.chmod(0o600)
    with (laptop.get_peer_dir("kay") / "settings.toml").open("a") as file:
        file.write(f'[telegram]\nchat = "7"\ntoken = "{token}"\nurl = "{account.url}"\n')


def find_approval(cli: PeerCli, text: str, *options: str) -> Any:
    """Return the only listed approval that has a text."""
    listed = cli("approve", "--json", *options).json
    [row] = [row for row in listed if text in f"{row['summary']} {row['text']}"]
    return row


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
        elif path.is_file() and not name.endswith(("lock", "-wal", "-shm", ".new", "reserve")):
            files[name] = path.read_bytes()
    return files


def list_texts(cli: PeerCli) -> Counter[str]:
    return Counter(message["text"] for message in cli("inbox", "--all", "--json").json)


def list_actions(cli: PeerCli, kind: str) -> list[Any]:
    return [item for item in cli("status", "--json").json["action_items"] if item["kind"] == kind]


def count_calls(machines: Machines) -> Counter[str]:
    return Counter(call["path"] for call in machines.calls)


def check_schemas(cli: PeerCli) -> None:
    """Check that every database of a home has the definitions of a new one."""
    sql = (
        "SELECT name, sql FROM sqlite_master WHERE name NOT GLOB 'track_*' AND sql <> ''"
        " AND name NOT GLOB '*memory_*' AND name NOT GLOB '*knowledge_fts*'"  # Made on demand.
    )

    def normalize(rows: list[Any]) -> dict[str, str]:
        return {name: re.sub(r'--.*|[\s"]', "", text) for name, text in rows}

    with closing(Database(":memory:")) as new:
        schema = normalize(new.read(sql))
    for path in cli.home.rglob("home.db"):
        if not path.parent.name.startswith("backup-"):
            assert normalize(query(path.parent, sql)) == schema


def check_totals(machines: Machines, *commands: str) -> None:
    """Give each turn and task some usage, and compare all costs before and after the migration.

    Args:
        machines: The machines, which have not been migrated yet.
        commands: Further commands of the release whose JSON is a list with `id` and `cost`.
    """
    usage = "tokens = tokens + 10 * rowid, micro_usd = micro_usd + rowid % 3 * 70001"
    for path in machines.server.base.parent.rglob("peers/*/home.db"):
        for table, changes in (
            ("turn", f"{usage}, engine = 'api small'"),
            ("turn", "charge = rowid % 2 * 500"),
            ("agent_run", usage),
        ):
            with suppress(sqlite3.OperationalError):  # The release has no such table or column.
                query(path.parent, f"UPDATE {table} SET {changes}")

    def read_totals(cli: PeerCli) -> dict[str, Any]:
        summary = cli("status", "spend", "--json").json
        rows = [summary | {"model": "all"}, *summary["groups"]]
        totals = {"model": {row["model"]: (row["tokens"], row["cost"]) for row in rows}}
        totals["unknown"] = summary.get("unpriced_runs")
        for command in commands:
            rows = cli(*command.split(), "--json").json
            totals[command] = {row["id"]: row["cost"] for row in rows if row["cost"]}
        return totals

    before = [read_totals(cli) for cli in (machines.old_laptop, machines.old_server)]
    assert any(totals["model"]["all"][1] for totals in before)
    for old, cli in zip(before, (machines.laptop, machines.server), strict=True):
        new = read_totals(cli)
        assert new == old | ({"unknown": new["unknown"]} if old["unknown"] is None else {})


def _migrate_until_killed(home: str, last_step: int) -> None:
    """Die before a numbered step: the renaming of a file, a commit, or a new column."""
    steps, connect = itertools.count(), sqlite3.connect

    def count_step(name: str, *_: object) -> None:
        is_step = name.startswith(("os.rename", "COMMIT", "ALTER TABLE turn ADD COLUMN charge"))
        if is_step and next(steps) == last_step:
            os.kill(os.getpid(), signal.SIGKILL)

    def connect_traced(path: str, **options: Any) -> Any:
        db = connect(path, **options)
        db.set_trace_callback(count_step)
        return db

    pytest.MonkeyPatch().setattr(sqlite3, "connect", connect_traced)
    sys.addaudithook(count_step)
    migrate_home(home)


def check_kills(cli: PeerCli, monkeypatch: pytest.MonkeyPatch, stride: int) -> None:
    """Kill the migration at every nth step, and check that its repeat gives the same files."""
    now_ms = SystemClock().wall_ms()
    monkeypatch.setattr(SystemClock, "wall_ms", lambda self: now_ms)
    monkeypatch.setattr(SystemEntropy, "random_bytes", lambda self, count: bytes(count))
    original = cli.base.with_name("original")
    shutil.copytree(cli.base, original, symlinks=True)

    def read_result() -> dict[str, object]:
        migrate_home(str(cli.home))
        # A version of an agent's copy only has to grow.
        return {
            name: content
            for name, content in read_files(cli.base).items()
            if "backup-" in name or not name.endswith(("/row_change", "/sqlite_sequence"))
        }

    expected = read_result()
    for step in itertools.count(0, stride):
        shutil.rmtree(cli.base)
        shutil.copytree(original, cli.base, symlinks=True)
        child = get_context("fork").Process(
            target=_migrate_until_killed, args=(str(cli.home), step)
        )
        child.start()
        child.join()
        if child.exitcode == 0:
            break
        assert child.exitcode == -signal.SIGKILL
        assert list_outdated_peers(str(cli.home))
        assert read_result() == expected, step
    assert step > 12


def check_steward_backup(machines: Machines) -> None:
    """Check that a steward's backup by the release can halt a member from a new machine."""
    old = machines.old_laptop
    (phrase := old.base / "phrase").write_text("four made up words here\n")
    phrase.chmod(0o600)
    (stick := old.base / "stick").mkdir()
    old("steward", "protect", "--new-passphrase-file", str(phrase))
    old("steward", "backup", str(stick), "--passphrase-file", str(phrase))
    shutil.rmtree(old.home)
    machines.laptop("steward", "restore", str(stick))
    machines.laptop("halt", "core", "--passphrase-file", str(phrase))
    machines.server.run(["tick"])
    assert machines.server("network", "show", "--json").json["halts"]
