"""The migration of homes, a shared folder and a steward's backup that release 0.4.0 has written."""

from __future__ import annotations

import re
import shlex
import tomllib
from collections.abc import Iterator

import pytest

from peer.home.storage.paths import read_identity
from tests.support.releases.machines import (
    Machines,
    check_kills,
    check_schemas,
    check_steward_backup,
    check_totals,
    list_actions,
    list_texts,
    query,
    read_files,
    reset_machines,
    write_machines,
)
from tests.support.releases.network_0_4 import finish_task, write_network
from tests.support.releases.programs import ANY_PEER, settle, wait_for_processes

pytestmark = [pytest.mark.integration, pytest.mark.posix, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    with write_machines(tmp_path_factory.mktemp("release"), "0.4", write_network) as machines:
        yield machines


@pytest.fixture
def machines(written: Machines) -> Iterator[Machines]:
    with reset_machines(written):
        yield written


def test_first_command_keeps_members_mail_knowledge_orders_and_held_mail(
    machines: Machines,
) -> None:
    """FORMAT-2."""
    laptop, server = machines.laptop, machines.server
    keys = {path: path.read_bytes() for path in laptop.home.glob("*/*/key*")}
    [old_hit] = machines.old_laptop("knowledge", "search", "valves", "--json").json["hits"]

    assert "backup-0.4" in laptop("tick", "--all", env=ANY_PEER).stderr
    check_schemas(laptop)
    assert {path: path.read_bytes() for path in keys} == keys
    assert list_actions(laptop, "upgraded")
    states = {row["name"]: row["state"] for row in laptop("member", "list", "--json").json}
    assert (states["core"], states["scout"]) == ("alive", "halted")
    assert "Track prices." in laptop("charter", "show").stdout
    [unread] = [row for row in laptop("inbox", "--json").json if row["text"] == "unread"]
    laptop("message", "show", unread["id"], "--save", ".")
    assert (laptop.base / "prices.txt").read_text() == "14 euros"
    [hit] = laptop("knowledge", "search", "valves", "--json").json["hits"]
    assert hit["id"] == old_hit["id"]
    assert list_texts(laptop)["in the folder"] == list_texts(server)["undelivered"] == 1

    laptop("resume", "scout")
    server("tick")
    assert "held" not in laptop("inbox", "--as", "scout").stdout
    [request] = laptop("approve", "--json").json
    laptop("approve", request["id"])
    server("tick")
    assert "held" in laptop("inbox", "--as", "scout").stdout


@pytest.mark.extensions("coding")
def test_settings_skills_spending_and_tasks_are_kept(machines: Machines) -> None:
    """FORMAT-180."""
    laptop = machines.laptop
    folder = laptop.get_peer_dir("kay")
    old_tasks = machines.old_laptop("task", "list", "--all", "--json").json
    assert "ping.timeout_s" in laptop("config", "show", "--json").stderr
    text = (folder / "settings.toml").read_text()
    assert "# For the nightly script." in text
    assert tomllib.loads(text)["work"]["trusted_squads"] == "dev"
    assert tomllib.loads(text)["memory"] == {"inject": "words"}
    assert (folder / "skills/sort/SKILL.md").exists()
    assert "2.5" in laptop("status", "spend", "--json").stdout
    tasks = laptop("task", "list", "--all", "--json").json
    assert sorted(task["state"] for task in tasks) == ["done", "done", "scheduled"]
    assert {task["id"] for task in tasks} == {task["id"] for task in old_tasks}
    for task in tasks:
        laptop("task", "show", task["id"])
    laptop("task", "merge")
    assert (laptop.base / "shop/work.txt").read_text() == "line\nline\n"
    finish_task(laptop)
    laptop("task", "merge")
    assert (laptop.base / "shop/work.txt").read_text() == "line\nline\nline\n"


@pytest.mark.slow
@pytest.mark.extensions("coding")
def test_task_on_another_machine_stops_and_can_be_retried(machines: Machines) -> None:
    """FORMAT-180. Its reports would no longer be understood."""
    old, laptop, server = machines.old_laptop, machines.laptop, machines.server
    old("squad", "add", "dev", "kay", "core")
    machines.old_server("config", "set", "work.worker", "yes")
    for released in (machines.old_server, machines.old_server, old):
        settle(released)
    task = old("do", "Again.", "--method", "echo", "--on", "core", "--json").json["id"]
    settle(old)
    assert task[:8] in laptop("status").stderr
    assert laptop("task", "show", task, "--json").json["state"] == "failed"
    settle(server)
    laptop("task", "retry", task)
    for cli in (laptop, server, laptop, server, laptop):
        settle(cli)
    assert laptop("task", "show", task, "--json").json["state"] == "done"


@pytest.mark.slow
def test_link_and_mixed_versions_lose_no_mail(machines: Machines) -> None:
    """FORMAT-31."""
    laptop, old_server = machines.laptop, machines.old_server
    laptop("knowledge", "add", "Pumps need oil.", "--everywhere")
    for _ in range(2):
        settle(laptop)
    assert laptop("knowledge", "search", "pumps", "--as", "pia", "--json").json["hits"]
    assert "core" in list_actions(laptop, "other_version")[0]["remedy"]
    laptop("send", "core", "from new")
    assert old_server("tick", "--json").json["quarantined"] == 0
    old_server("send", "kay", "from old")
    assert list_texts(old_server)["from new"] == list_texts(laptop)["from old"] == 1


@pytest.mark.slow
def test_job_of_the_release_migrates_its_home_and_keeps_ticking(machines: Machines) -> None:
    """FORMAT-192."""
    server = machines.server
    machines.old_server("config", "schedule", "install", "--no-daemon")
    wait_for_processes(server)
    [command] = re.findall(r" peer (tick .*?) >>", machines.tools.crontab or "")
    query(server.get_peer_dir("core"), "DELETE FROM key_value WHERE name = 'tick_started_at'")
    result = server(*shlex.split(command))
    assert "upgraded from version 0.4" in result.stderr
    assert "core" in result.stdout


@pytest.mark.slow
@pytest.mark.parametrize(
    ("use", "undo"),
    [
        ("steward rotate --add KEY --threshold charter=2", ""),
        ("steward reset kay --since 1s --drop all", ""),
        ("steward delegate lab --to KEY --role delegation", "steward delegate lab --to KEY"),
        ("charter sign budget.toml", "charter sign charter.toml"),
    ],
)
def test_rule_that_would_be_lost_is_refused(machines: Machines, use: str, undo: str) -> None:
    """FORMAT-30, FORMAT-181."""
    laptop = machines.laptop
    budget = '[[budgets]]\nresource = "send"\namount = 9\nper = "1d"\n'
    (laptop.base / "budget.toml").write_text(budget)
    key = f"ann:{read_identity(str(laptop.get_peer_dir('pia'))).key}"
    machines.old_laptop(*use.replace("KEY", key).split())
    before = read_files(laptop.base)
    error = laptop("status", code=6).stderr
    assert read_files(laptop.base) == before
    assert f"`peer {' '.join(undo.split()[:2]) or 'knowledge export'}" in error
    assert "e84f3f314" in error
    if undo:
        machines.old_laptop(*undo.replace("KEY", key).split())
        laptop("tick")


@pytest.mark.slow
def test_stewards_backup_signs_on_a_new_machine(machines: Machines) -> None:
    """FORMAT-2."""
    check_steward_backup(machines)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_kill_at_each_step_gives_the_same_files(
    machines: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FORMAT-2."""
    check_kills(machines.laptop, monkeypatch, 1)


@pytest.mark.extensions("coding")
def test_all_totals_are_kept(machines: Machines) -> None:
    """FORMAT-2."""
    check_totals(machines, "task list --all")
