"""The migration of homes that the real release 0.6.0 has written, and networks of both versions."""

from __future__ import annotations

import shutil
import sqlite3
import tomllib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer.home import lock
from peer.home.local_peer import open_peer
from peer.home.storage.database import SCHEMA_VERSION
from peer.home.storage.paths import read_identity
from peer.service.migration import home as migration
from peer.service.migration import old_work
from peer.service.migration.backups import WAY_BACK_FILE
from peer.trust.approvals.kinds import build_approval, hash_content
from soma_protocol.errors import HomeError, HumanNeededError
from tests.conftest import PACKAGES
from tests.support.peer_cli import ROOT
from tests.support.polling import wait_until
from tests.support.releases.machines import (
    Machines,
    check_kills,
    check_schemas,
    check_steward_backup,
    check_totals,
    count_calls,
    find_approval,
    list_actions,
    list_texts,
    query,
    read_files,
    reset_machines,
    write_machines,
)
from tests.support.releases.network_0_6 import write_network
from tests.support.releases.programs import ReleasedCli, settle

pytestmark = [pytest.mark.integration, pytest.mark.posix, pytest.mark.timeout(900)]
BACKUP_FOLDER = "backup-0.6"


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    with write_machines(tmp_path_factory.mktemp("release"), "0.6", write_network) as machines:
        yield machines


@pytest.fixture
def machines(written: Machines) -> Iterator[Machines]:
    with reset_machines(written):
        yield written


def test_every_database_gets_the_schema_of_a_new_one_and_a_private_backup(
    machines: Machines,
) -> None:
    """FORMAT-2. The laptop has the copies."""
    triggers = "SELECT name FROM sqlite_master WHERE type = 'trigger'"
    for cli in (machines.laptop, machines.server):
        folders = {path.parent: query(path.parent, triggers) for path in cli.home.rglob("home.db")}
        before = read_files(cli.base)
        migration.migrate_home(str(cli.home))
        after = read_files(cli.base)
        changed = {name for name in before if before[name] != after.get(name)}
        names = {Path(name).name for name in changed if "home.db" not in name}
        assert names <= {"identity.json", "agent.toml", "definition.spare"}
        check_schemas(cli)
        assert len(folders) == 6
        for folder, old_triggers in folders.items():
            assert {*query(folder, triggers)} >= {*old_triggers}
            backup = folder / BACKUP_FOLDER
            assert not any(path.stat().st_mode & 0o077 for path in (backup, *backup.iterdir()))
            name = str(folder.relative_to(cli.base) / "home.db/call")
            assert query(backup, "SELECT * FROM call") == before[name]


def test_unfinished_work_ends_once_and_the_phone_gets_the_report(machines: Machines) -> None:
    """FORMAT-180, FORMAT-181."""
    laptop, server = machines.laptop, machines.server
    clerk = server.get_peer_dir("clerk")
    schedule = "SELECT name, next_at FROM routine ORDER BY name"
    due_times = query(clerk, schedule)
    [(key,)] = query(clerk, "SELECT id FROM call WHERE path = '/lost'")
    earlier = list_texts(machines.old_laptop)
    (server.base / "clerk/inbox").rename(server.base / "unmounted")
    settle(server)  # The first command is a tick, whose output has no reader.
    (server.base / "unmounted").rename(server.base / "clerk/inbox")
    settle(laptop)
    assert sum("`accept_from = " in text for text in machines.telegram.texts) == 1
    assert not any("before the crash" in text for text in machines.telegram.texts)
    assert len(laptop("request", "list", "clerk", "--json").json) == 7
    sql = "SELECT state FROM call WHERE path = '/refunds' ORDER BY journal_id"
    assert query(clerk, sql) == [("held",), ("withdrawn",)]  # Two requests have shared it.

    laptop("approve", find_approval(laptop, "/refunds")["id"])
    laptop("message", "reply", list_actions(laptop, "question")[0]["id"], "five")
    for name in ("books", "clerk"):
        server("agent", "resume", name)
    settle(server)
    assert count_calls(machines) == {"/refunds": 1, "/credits": 1}
    server("approve", find_approval(server, "Be brief.")["id"], "--deny")
    server("approve", find_approval(server, "AGAIN")["id"])
    settle(server)
    laptop("tick")
    assert [call["headers"]["idempotency-key"] for call in machines.calls[2:]] == [key]
    news = list_texts(laptop) - earlier
    answers = ["posted /refunds", "posted /credits", "got ask kay five", "got ask books seven"]
    assert [news[text] for text in answers] == [1] * 4, news
    assert news["survived"], news
    assert not any(text.startswith(("before the", "ran ", "got New")) for text in news), news
    assert query(clerk, schedule) == due_times
    assert query(clerk, "SELECT count(*) FROM approval WHERE kind = 'proposed_change'") == [(1,)]

    query(clerk, "UPDATE routine SET next_at = 1 WHERE every = '' AND set_by = 'agent'")
    settle(server)
    assert query(clerk, "SELECT text FROM turn_cause WHERE kind = 'routine'") == [("the reminder",)]
    assert query(clerk, "SELECT length(sha256), is_absent FROM watched_file") == [(64, 0)]
    assert not laptop("message", "quarantine", "list", "--json").json
    assert not list_actions(laptop, "agent_copy")


def test_no_right_grows_and_the_report_names_only_affected_agents(machines: Machines) -> None:
    """FORMAT-181."""
    server = machines.server
    report = " ".join(server("agent", "list").stderr.split())
    [item] = list_actions(server, "upgraded")
    assert Path(item["remedy"].split()[-1]).read_text().split() == report.split()
    lines = [line.split(": ", 1) for line in report.split(" - ") if ": " in line]
    for word, names in {
        "--package": "reader, scout, vault",
        "leak": "scout",
        "searches the web": "reader, vault",
        "`announce`": "clerk",
        "`accept_from = ": "reader, scout",
        "/notes?draft=1": "clerk",
        "/tags?name=*": "clerk",
    }.items():
        assert [agents for agents, text in lines if word in text] == [names]
    text = (server.base / "reader/agent.toml").read_text()
    assert text.startswith("# Keep this.")
    assert tomllib.loads(text)["accept_from"] == ["books", "clerk"]
    definition = tomllib.loads((server.base / "clerk/agent.toml").read_text())
    rules = ["POST /logs", "POST /lost", "POST /notes?draft=1"]
    assert definition["connections"]["shop"]["allow"] == rules

    for recipient in ("reader", "vault"):
        server("send", recipient, "again", "--as", "scout")
    server("agent", "resume", "clerk")
    for path in ("/notes?draft=1", "/notes?draft=2", "/tags?name=*"):
        server("send", "clerk", f"post {path}", "--kind", "question")
    settle(server)
    assert count_calls(machines) == {"/credits": 1, "/notes?draft=1": 1}
    sql = "SELECT DISTINCT state FROM turn_cause"
    assert query(server.get_peer_dir("reader"), sql) == [("unaccepted",)]
    assert query(server.get_peer_dir("vault"), sql) == [("pending",)]
    # The earlier decisions can be revoked by the IDs that are shown.
    for subject in ("write to vault", "its own routine"):
        row = find_approval(server, subject, "--all")
        assert (row["state"], len(row["id"])) == ("approved", 8)
        server("approve", row["id"], "--deny")
    sql = "SELECT 1 FROM routine WHERE text = 'its own routine'"
    assert not query(server.get_peer_dir("clerk"), sql)
    [(turn,)] = query(
        server.get_peer_dir("clerk"), "SELECT id FROM turn WHERE instr(changes, 'plan.md')"
    )
    server("agent", "undo", "clerk", "--turn", str(turn), "--yes")
    assert not (server.base / "clerk/plan.md").exists()


def test_ended_approval_of_a_sender_stays_ended_and_an_edited_file_is_kept(
    machines: Machines,
) -> None:
    """FORMAT-181. An agent's further connection had ended the approval."""
    server = machines.server
    with (server.base / "vault/agent.toml").open("a") as file:
        file.write('[connections.bank]\nmcp = "http://127.0.0.1:1/mcp"\n')
    machines.old_server("agent", "add", "vault", "--yes")
    (server.get_peer_dir("vault") / "logins/bank").mkdir(parents=True)  # A login creates it.
    edited = server.base / "reader/agent.toml"
    edited.write_text(text := f"web = true\n{edited.read_text()}")
    [report] = migration.migrate_home(str(server.home))
    assert not query(server.get_peer_dir("vault"), "SELECT 1 FROM approval")
    assert edited.read_text() == text
    assert "- reader: its agent.toml could not" in report
    assert "`peer agent secret vault bank`" in report


@pytest.mark.slow
def test_agent_without_a_sandboxed_teammate_does_not_hear_a_later_one(machines: Machines) -> None:
    """FORMAT-181."""
    for name in ("scout", "vault"):
        machines.old_laptop("member", "revoke", name)
    machines.old_server("tick", "--as", "reader")
    [report] = migration.migrate_home(str(machines.server.home))
    text = (machines.server.base / "reader/agent.toml").read_text()
    assert tomllib.loads(text)["accept_from"] == ["books", "clerk"]
    assert '`accept_from = ["books", "clerk"]`' in report


@pytest.mark.slow
def test_failed_request_is_not_reported_again(machines: Machines) -> None:
    """FORMAT-180. A second notice would give an agent that has asked another turn."""
    old, server = machines.old_server, machines.server
    (old.base / "books/agent.toml").write_text('run = "false"\n')
    old("agent", "add", "books", "--yes")
    old("agent", "resume", "books")
    old("send", "books", "count?", "--kind", "question")
    settle(old)
    books = server.get_peer_dir("books")
    sql = "SELECT id FROM item WHERE is_local AND auto AND kind = 'note'"
    assert len(notices := query(books, sql)) >= 2  # One is for clerk.
    settle(server)
    assert query(books, sql) == notices


def test_report_names_the_file_of_a_missing_directory_and_starts_with_limits(
    machines: Machines,
) -> None:
    """FORMAT-181. Once the file is back, `agent add` would remove the key that it lacks."""
    for name in ("reader", "books"):
        shutil.rmtree(machines.server.base / name)
    [report] = migration.migrate_home(str(machines.server.home))
    assert "- reader: its agent.toml could not" in report
    assert report.index("--package") < report.index("`allow`") < report.index("PROPFIND")
    assert max(map(len, report.splitlines()[:-1])) <= 80  # The last line is a path.


@pytest.mark.slow
@pytest.mark.parametrize("is_server_first", [True, False])
def test_machines_that_are_upgraded_in_turn_catch_up(
    machines: Machines, is_server_first: bool
) -> None:
    """FORMAT-31, FORMAT-180."""
    laptop = machines.old_laptop if is_server_first else machines.laptop
    server = machines.server if is_server_first else machines.old_server
    server("agent", "resume", "clerk")
    server("send", "clerk", "to the server?", "--kind", "question")
    laptop("send", "clerk", "across versions?", "--kind", "question")
    for cli in (server, laptop, server, laptop):
        settle(cli)
    assert list_texts(laptop)["got across versions?"] == 1
    assert list_actions(laptop, "other_version")
    laptop, server = machines.laptop, machines.server
    for cli in (laptop, server, laptop, server, laptop):
        settle(cli)
    assert list_texts(laptop)["got to the server?"] == 1
    assert find_approval(laptop, "/refunds")["state"] == "open"
    assert "across versions?" in laptop("agent", "log", "clerk").stdout
    for cli in (laptop, server):
        kinds = {item["kind"] for item in cli("status", "--json").json["action_items"]}
        assert not {kind for kind in kinds if "cop" in kind or "version" in kind}


@pytest.mark.slow
def test_agent_moves_from_the_copy_of_a_machine_that_was_lost_with_the_release(
    machines: Machines,
) -> None:
    """FORMAT-180."""
    laptop = machines.laptop
    laptop("member", "revoke", "core")
    laptop("agent", "move", "clerk", "clerk", "--yes")
    settle(laptop)
    for path in ("/refunds", "/credits", "/lost"):
        assert find_approval(laptop, f"POST {path} on")["state"] == "open"
    assert not machines.calls


@pytest.mark.slow
def test_link_forwards_and_a_changed_charter_gets_its_turn(machines: Machines) -> None:
    """FORMAT-180."""
    old, laptop, server = machines.old_laptop, machines.laptop, machines.server
    (old.base / "charter.toml").write_text('values = ["Be kind."]\n')
    old("charter", "sign", "charter.toml")
    plant, options = str(old.base / "plant"), ("--no-passphrase", "--every", "never")
    old("init", plant, "--cluster", "plant.lab", *options, "--as", "pia")
    old("network", "link", "add", plant)
    old("knowledge", "add", "Valves stick in frost.", "--everywhere", "--as", "pia")
    for released in (old, old, machines.old_server):
        settle(released)
    assert "reader, vault: sees no insights of plant.lab" in server("agent", "list").stderr
    laptop("knowledge", "add", "Pumps need oil.", "--everywhere", "--as", "pia")
    server("agent", "resume", "books")
    for cli in (laptop, laptop, server):
        settle(cli)
    for word in ("frost", "pumps"):
        assert any(
            hit["words"] for hit in server("knowledge", "search", "--json", word).json["hits"]
        )
    sql = "SELECT state FROM turn_cause WHERE kind = 'charter'"
    assert query(server.get_peer_dir("books"), sql) == [("handled",)]


@pytest.mark.slow
@pytest.mark.extensions("coding")
def test_queued_task_runs_although_the_migration_lacked_the_coding_tools(
    machines: Machines, tmp_path: Path
) -> None:
    """FORMAT-180, FORMAT-190."""
    server = machines.server
    task = machines.old_laptop("do", "1", "--method", "sleep", "--on", "core", "--json").json["id"]
    for package in PACKAGES:
        shutil.copytree(ROOT / package, tmp_path / package)
    shutil.rmtree(tmp_path / "peer/coding")
    ReleasedCli(server.base, server.env, source=tmp_path)("config", "show")
    assert query(server.get_peer_dir("core"), "SELECT total(charge) FROM run") == [(0,)]
    for cli in (server, server, machines.laptop):
        settle(cli)
    assert machines.laptop("task", "show", task, "--json").json["state"] == "done"


def test_decision_of_an_extension_stays_in_effect(machines: Machines) -> None:
    """FORMAT-180. Version 0.6 hashed its content without a salt."""
    folder = machines.server.get_peer_dir("core")
    digest = hash_content("lesson", "task", "Be brief.", None)[1]
    query(
        folder,
        "INSERT INTO approval (id, kind, subject, digest, summary, text, decider, state, reason,"
        f" at, is_lasting, details) VALUES ('{'a' * 16}', 'lesson', 'task', '{digest}', '',"
        " 'Be brief.', 'user', 'approved', '', '', 0, '{}')",
    )
    migration.migrate_home(str(machines.server.home))
    peer = open_peer(str(folder), read_identity(str(folder)))
    with closing(peer.home):
        assert build_approval(peer, "lesson", "task", "", "Be brief.").state == "approved"


def test_malformed_copy_does_not_prevent_the_migration(machines: Machines) -> None:
    copy = machines.laptop.get_peer_dir("kay") / "copies/clerk"
    query(copy, "UPDATE turn SET causes = '[1]'")
    [report] = migration.migrate_home(str(machines.laptop.home))
    assert "The copy of clerk could not be converted" in report
    assert (copy / "unusable.db").exists()
    assert not (copy / "home.db").exists()
    assert query(copy / BACKUP_FOLDER, "SELECT 1 FROM call")


@pytest.mark.slow
def test_concurrent_commands_migrate_once(machines: Machines) -> None:
    texts = ["first", "second", "third"]
    commands = [machines.laptop.start("send", "core", text) for text in texts]
    assert [command.wait(200) for command in commands] == [0, 0, 0]
    machines.server("tick")
    received = list_texts(machines.server)
    assert [received[text] for text in texts] == [1, 1, 1]
    backup = machines.laptop.get_peer_dir("kay") / BACKUP_FOLDER
    assert query(backup, "PRAGMA user_version") == [(22,)]


@pytest.mark.parametrize(
    ("name", "file"),
    [("core", "tasks/a/attempt.lock"), ("clerk", "turn.lock"), ("clerk", "calls.lock")],
)
def test_running_work_postpones_the_migration(
    machines: Machines, monkeypatch: pytest.MonkeyPatch, name: str, file: str
) -> None:
    """FORMAT-30."""
    monkeypatch.setattr(old_work, "_STOP_TIMEOUT_MS", 0)
    server = machines.server
    (server.get_peer_dir(name) / file).parent.mkdir(parents=True, exist_ok=True)
    before = read_files(server.home)
    with lock.try_acquire(str(server.get_peer_dir(name)), file), pytest.raises(HumanNeededError):
        migration.migrate_home(str(server.home))
    assert read_files(server.home) == before


@pytest.mark.parametrize("version", [21, SCHEMA_VERSION + 1])
def test_peer_of_another_version_leaves_the_home_unchanged(
    machines: Machines, version: int
) -> None:
    """FORMAT-30."""
    query(machines.server.get_peer_dir("core"), f"PRAGMA user_version = {version}")
    before = read_files(machines.server.home)
    with pytest.raises(HomeError):
        migration.migrate_home(str(machines.server.home))
    assert read_files(machines.server.home) == before


def test_damage_in_one_peer_leaves_all_peers_old(machines: Machines) -> None:
    """FORMAT-30."""
    (machines.server.get_peer_dir("core") / "home.db").write_text("junk" * 999)
    with pytest.raises(HumanNeededError):
        migration.migrate_home(str(machines.server.home))
    assert query(machines.server.get_peer_dir("clerk"), "PRAGMA user_version") == [(22,)]


def test_full_disk_at_the_last_peer_leaves_all_peers_old(
    machines: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FORMAT-2."""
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
    assert read_files(home) == before
    (blocker := machines.server.get_peer_dir("core") / "upgrade.txt").mkdir()
    with pytest.raises(HomeError) as raised:
        migration.migrate_home(str(home))
    assert Path(raised.value.remedy.split()[-1]).name == WAY_BACK_FILE
    blocker.rmdir()
    assert migration.migrate_home(str(home))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize(
    ("name", "stride"),
    [
        ("server", 7),
        *(pytest.param(name, 1, marks=pytest.mark.slow) for name in ("server", "laptop")),
    ],
)
def test_kill_at_each_step_gives_the_same_files(
    machines: Machines, monkeypatch: pytest.MonkeyPatch, name: str, stride: int
) -> None:
    """FORMAT-2. A host and one agent or copy suffice for a kill between their commits."""
    cli = getattr(machines, name)
    for agent in ("books", "reader", "scout", "vault"):
        for folder in [*cli.home.glob(f"peers/{agent}.*"), *cli.home.glob(f"*/*/copies/{agent}")]:
            shutil.rmtree(folder)
    check_kills(cli, monkeypatch, stride)


@pytest.mark.slow
def test_backup_leads_back_to_the_release_and_forward_again(machines: Machines) -> None:
    server, old = machines.server, machines.old_server
    settle(server)
    old("inbox", code=1)
    server("uninstall", "--yes")
    folders = sorted(server.home.glob("peers/*/"))
    for folder in folders:
        for name in ("home.db", "identity.json", "settings.toml"):
            shutil.copy(folder / BACKUP_FOLDER / name, folder)
        (folder / "home.db-wal").unlink(missing_ok=True)
        if (definition := folder / BACKUP_FOLDER / "agent.toml").exists():
            shutil.copy(definition, server.base / folder.name.partition(".")[0])
    for folder in folders:
        old("member", "repair", "--as", folder.name.partition(".")[0])
    old("agent", "resume", "clerk")
    for cli, text in ((old, "back?"), (server, "forward?")):
        cli("send", "clerk", text, "--kind", "question")
        settle(cli)
        cli("tick")
        assert f"got {text}" in list_texts(cli)


@pytest.mark.slow
def test_stewards_backup_signs_on_a_new_machine(machines: Machines) -> None:
    """FORMAT-2."""
    check_steward_backup(machines)


@pytest.mark.slow
def test_phone_hears_that_a_refused_migration_has_stopped_the_job(machines: Machines) -> None:
    """NOTIFY-14."""
    folder = machines.laptop.get_peer_dir("kay")
    query(folder, "PRAGMA user_version = 21")
    machines.laptop("tick", "--scheduled", code=1)
    wait_until(lambda: machines.telegram.texts, timeout_s=60)
    query(folder, "PRAGMA user_version = 22")
    settle(machines.laptop)
    assert "Work has stopped" in machines.telegram.texts[0]
    assert sum("Work has resumed" in text for text in machines.telegram.texts) == 1


@pytest.mark.extensions("coding")
def test_all_totals_are_kept(machines: Machines) -> None:
    """FORMAT-2."""
    check_totals(machines, "task list --all")
