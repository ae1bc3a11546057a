"""The migration of homes, a shared folder and a steward's backup that release 0.5.0 has written."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest

from tests.support.peer_cli import PeerCli
from tests.support.releases.machines import (
    Machines,
    check_kills,
    check_schemas,
    check_steward_backup,
    check_totals,
    list_actions,
    list_texts,
    query,
    reset_machines,
    write_machines,
)
from tests.support.releases.network_0_5 import write_network
from tests.support.releases.programs import settle

pytestmark = [pytest.mark.integration, pytest.mark.posix, pytest.mark.timeout(900)]
QUOTATION = "Refunds take a week."  # Peers offer this insight as an answer, whatever their version.


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    with write_machines(tmp_path_factory.mktemp("release"), "0.5", write_network) as machines:
        yield machines


@pytest.fixture
def machines(written: Machines) -> Iterator[Machines]:
    with reset_machines(written):
        yield written


def check_agents(server: PeerCli) -> None:
    """Migrate the server, and check its report and the rights of its agents."""
    stock = server.get_peer_dir("stock")
    next_turn = query(stock, "SELECT value FROM key_value WHERE name = 'next_turn_at'")
    report = server("agent", "list").stderr
    check_schemas(server)
    assert re.findall(r"add (\w+) --every", report) == ["stock"]
    assert re.findall(r"add (\w+) --import-mcp", report) == ["writer"]
    assert "plant.lab" in report
    assert query(stock, "SELECT next_at FROM routine") == next_turn
    for name, every in {"clerk": None, "stock": "12h", "writer": "never"}.items():
        sql = "SELECT value FROM key_value WHERE name = 'agent_config'"
        config = json.loads(query(server.get_peer_dir(name), sql)[0][0])
        assert config["every"] == every
        assert not any(config[key] for key in ("exports_insights", "connections", "accept_from"))
    sql = "SELECT json_extract(options, '$.private') FROM task"
    assert query(server.get_peer_dir("core"), sql) == [(1,)]


def test_unfinished_work_ends_once_and_no_right_grows(machines: Machines) -> None:
    """FORMAT-2, FORMAT-180, FORMAT-181."""
    laptop, server = machines.laptop, machines.server
    clerk = server.get_peer_dir("clerk")
    notices = query(clerk, "SELECT id FROM item WHERE is_local AND auto AND kind = 'note'")
    earlier = list_texts(machines.old_laptop)

    check_agents(machines.server)
    settle(laptop)
    [question] = list_actions(laptop, "question")
    laptop("message", "reply", question["id"], "seven")
    for cli in (server, server, laptop):
        settle(cli)
    texts = list_texts(laptop)
    news = [text for text in (texts - earlier).elements() if QUOTATION not in text]
    held = [text.split("> ")[-1] for text in news if "asks for approval" in text]
    assert sorted(held) == ["Count the valves.", "held"]
    answers = sorted(text for text in news if "asks for approval" not in text)
    assert answers == ["got in the folder?", "got seven", "refunded"]
    assert texts["refunding"] == 1
    assert query(clerk, "SELECT count(*) FROM item WHERE kind = 'insight' AND is_local") == [(1,)]
    sql = "SELECT id FROM item WHERE is_local AND auto AND kind = 'note'"
    assert query(clerk, sql) == notices
    shown = machines.telegram.texts
    expected = {"refunded": 1, "got seven": 1, "/do TEXT": 1, "got notified?": 0}
    assert {word: sum(word in text for text in shown) for word in expected} == expected, shown

    [(reminder,)] = query(clerk, "SELECT text FROM routine WHERE set_by = 'agent'")
    assert "Later." in reminder
    query(clerk, "UPDATE routine SET next_at = 1 WHERE set_by = 'agent'")
    query(clerk, "UPDATE turn_cause SET due_at = 1 WHERE state = 'pending' OR due_at > 0")
    for cli in (server, server, laptop):
        settle(cli)
    late = [row["kind"] for row in laptop("inbox", "--json").json if row["text"] == "got"]
    assert {*late} == {"answer", "note"}  # The delayed question, and the reminder.
    assert list_texts(server)["undelivered"] == 1


@pytest.mark.slow
def test_link_keeps_its_knowledge_rosters_and_budget(machines: Machines) -> None:
    """FORMAT-180."""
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
    assert list_texts(laptop)["got from new?"] == 1


@pytest.mark.slow
def test_stewards_backup_signs_on_a_new_machine(machines: Machines) -> None:
    """FORMAT-2."""
    check_steward_backup(machines)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_kill_at_each_step_gives_the_same_files(
    machines: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FORMAT-2. This step reads the databases of a machine and of its agents in both directions."""
    check_kills(machines.server, monkeypatch, 1)


@pytest.mark.extensions("coding")
def test_all_totals_are_kept(machines: Machines) -> None:
    """FORMAT-2."""
    check_totals(machines, "task list --all")
