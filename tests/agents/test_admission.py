"""An agent that one of the owner's machines adds takes one approval, on any of them."""

from __future__ import annotations

import shlex
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.home.config.settings import build_settings
from peer.interfaces.chat.sync import sync_notifications
from tests.support.agency import SCRIPT, Agency, list_open
from tests.support.agent_machines import ADD, Machine, create_laptop
from tests.support.bots.chats import refuse_process
from tests.support.bots.memory import MemoryPhone
from tests.support.web_client import WebClient

pytestmark = pytest.mark.costly


@pytest.fixture
def agency(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Agency:
    return Agency(tmp_path, monkeypatch)


def get_state(machine: Machine, name: str) -> tuple[str, str]:
    """Return an agent's state and the reason for it."""
    machine("tick")
    [row] = [row for row in machine("agent", "list", "--json").json if row["name"] == name]
    return row["state"], row["reason"]


def list_members(agency: Agency) -> set[str]:
    agency.laptop("tick")
    rows = agency.laptop("member", "list", "--json").json
    return {row["name"] for row in rows if row["state"] != "revoked"} - {"kay", "server", "mini"}


def read_inbox(machine: Machine) -> list[str]:
    return [row["text"] for row in machine("inbox", "--json").json]


@pytest.mark.parametrize("decider", ["laptop", "mini"])
def test_printed_step_admits_a_team_from_any_machine(agency: Agency, decider: str) -> None:
    """HOSTED-18."""
    printed = agency.add(agency.server, one=SCRIPT, two=SCRIPT)
    assert "fingerprint" not in printed
    step = shlex.split(printed.splitlines()[-1].removeprefix("next: peer "))
    agency.sync()
    status = agency.laptop("status").stdout
    assert status.count("server has added the agent one") == 1
    assert "member admit" not in status
    assert list_members(agency) == set()
    getattr(agency, decider)(*step)
    agency.sync(3)
    assert [get_state(agency.server, name)[0] for name in ("one", "two")] == ["idle", "idle"]
    for machine in agency.machines:
        assert machine("approve", "--all", "--json").json == []
        assert read_inbox(machine) == []


def test_approval_outlasts_a_steward_that_is_off_and_can_be_taken_back(agency: Agency) -> None:
    """HOSTED-18."""
    kept, denied = (agency.server.add_agent(name)["approval"] for name in ("kept", "denied"))
    agency.server("approve", kept, denied)
    assert "starts once kay" in get_state(agency.server, "kept")[1]
    agency.mini("tick")
    agency.mini("approve", denied, "--deny")
    assert f"reverse that with `peer approve {denied}`" in get_state(agency.server, "denied")[1]
    assert list_members(agency) == {"kept"}
    agency.server("approve", denied)
    agency.sync()
    assert list_members(agency) == {"kept", "denied"}


def test_approval_does_not_cover_an_agent_that_is_added_again(agency: Agency) -> None:
    """HOSTED-18."""
    first = agency.server.add_agent("books")["approval"]
    agency.server("approve", first)
    agency.server("tick")
    agency.server("agent", "remove", "books")
    second = agency.server.add_agent("books")["approval"]
    assert list_members(agency) == set()
    assert "no request of books with the approved key" in agency.laptop("status").stdout
    agency.laptop("approve", first, code=3)
    agency.sync()
    assert [row["id"] for row in list_open(agency.laptop)] == [second]
    assert "approved key" not in agency.laptop("status").stdout
    assert list_members(agency) == set()


def test_name_that_is_taken_meanwhile_stays_with_its_holder(agency: Agency) -> None:
    id = agency.server.add_agent("books")["approval"]
    agency.server("approve", id)
    agency.server("tick")
    code = agency.laptop("member", "invite", "books", "--json").json["code"]
    agency.sync()
    assert "has been taken" in get_state(agency.server, "books")[1]
    assert list_members(agency) == set()
    agency.server("agent", "remove", "books")
    other = Machine(agency.laptop.base.parent / "books")
    other.base.mkdir()
    other("join", str(agency.laptop.share), "--code", code, "--every", "never")
    assert list_members(agency) == {"books"}


def test_passphrase_is_asked_for_only_on_the_stewards_machine(agency: Agency) -> None:
    """HOSTED-18."""
    secret = agency.laptop.base / "secret"
    secret.write_text("correct horse battery staple")
    agency.laptop("steward", "protect", "--new-passphrase-file", str(secret))
    ids = [agency.server.add_agent(name)["approval"] for name in ("one", "two", "three")]
    agency.server("approve", *ids[:2])
    agency.sync(3)
    [note] = read_inbox(agency.server)
    assert "needs its passphrase; run `peer member admit " in note
    assert "needs its passphrase" in agency.laptop("status").stdout
    assert "nothing was decided" in agency.laptop("approve", ids[2], code=6).stderr
    agency.laptop("approve", ids[2], "--passphrase-file", str(secret))
    assert list_members(agency) == {"three"}
    agency.laptop(*shlex.split(note.split("`")[1])[1:], "--passphrase-file", str(secret))
    agency.sync()
    assert list_members(agency) == {"one", "two", "three"}
    assert "its passphrase" not in agency.laptop("status").stdout


def test_colleague_and_agent_cannot_admit(agency: Agency, monkeypatch: pytest.MonkeyPatch) -> None:
    """HOSTED-18."""
    colleague = agency.laptop.invite("ben", "--squad", "dev")
    assert colleague.add_agent("spy")["approval"] is None
    with monkeypatch.context() as patch:  # Its machine pretends to be one of the steward's.
        patch.setattr("peer.agents.admission.find_admitter", lambda _: "kay")
        colleague("approve", colleague(*ADD, "spy", "--yes", "--json").json["approval"])
        patch.setattr("peer.bus.mail.approvals.list_own_machines", lambda _: ["kay"])
        colleague("tick")
    id = agency.server.add_agent("books")["approval"]
    agency.sync()
    for machine in agency.machines:
        machine("approve", id, env={"GEMINI_CLI": "1"}, code=6)
    assert list_members(agency) == {"ben"}
    assert "peer member admit spy --fingerprint" in agency.laptop("status").stdout


def test_revoking_an_own_machine_asks_for_no_coordinator(agency: Agency) -> None:
    assert "coordinator" not in agency.laptop("member", "revoke", "server").stdout


def test_chat_and_dashboard_approve_new_agents(
    agency: Agency, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HOSTED-18."""
    monkeypatch.setattr("peer.engines.environment.start_user_process", refuse_process)
    phone = MemoryPhone().install(monkeypatch)
    with agency.mini.open("mini") as reader:
        reader.settings = build_settings(phone.write_settings(agency.mini.base))
        sync_notifications(reader)
        agency.server.add_agent("books", "--role", "Keeps the books")
        agency.sync(1)
        sync_notifications(reader)
        [message] = [each for each in phone.messages if "has added the agent books" in each.text]
        assert "Keeps the books" in message.text
        phone.press(message, "Approve")
        sync_notifications(reader)
    id = agency.server.add_agent("desk")["approval"]
    web = WebClient(agency.server, "server").log_in()
    assert "server has added the agent desk" in web.get("/")
    web.post(f"/approvals/{id}/approve")
    agency.mini("tick")
    agency.server("tick")
    agency.laptop("tick", env={"GEMINI_CLI": "1"})  # An agent's command signs nothing.
    assert len(agency.laptop("network", "show", "--json").json["waiting"]) == 2
    assert list_members(agency) == {"books", "desk"}


def test_killed_commands_are_finished_by_the_next_ticks(agency: Agency) -> None:
    """HOSTED-18."""

    def kill(step: str, machine: Machine, *command: str) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(step, Mock(side_effect=KeyboardInterrupt))
            assert machine.run([*command]).exit_code != 0

    add = (*ADD, "books", "books", "--run", "cat", "--yes")
    kill("peer.interfaces.installation.agents._start_agent", agency.server, *add)
    agency.sync()
    [approval] = list_open(agency.mini)
    agency.mini("approve", approval["id"])
    kill("peer.agents.admission.store_decision", agency.server, "tick")
    kill("peer.bus.mail.approvals.share_rules", agency.server, "tick")
    agency.server("tick")
    kill("peer.agents.admitter.admit_peer", agency.laptop, "tick")
    assert list_members(agency) == {"books"}
    agency.sync()
    assert [read_inbox(machine) for machine in agency.machines] == [[], [], []]


def test_several_names_share_one_roster_or_none_is_admitted(agency: Agency) -> None:
    commands = [agency.server.add_agent(name)["admit_command"] for name in ("one", "two")]
    first, second = (("--fingerprint", command.split()[-1]) for command in commands)
    admit = ("member", "admit", "one", "two")
    assert "nobody was admitted" in agency.laptop(*admit, "three", code=3).stderr
    agency.laptop(*admit, *second, *first, code=6)
    for options in (first, ("--rekey",), ("one",)):
        agency.laptop(*admit, *options, code=2)
    assert list_members(agency) == set()
    admissions = agency.laptop(*admit, *first, *second, "--json").json
    assert [each["changed"] for each in admissions] == [True, True]
    assert admissions[0]["roster"] == admissions[1]["roster"]
    assert list_members(agency) == {"one", "two"}
    assert list_open(agency.laptop) == []


def test_several_agents_of_another_machine_are_admitted_with_one_command(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    laptop = create_laptop(tmp_path, monkeypatch)
    server = laptop.invite("server", "--mine")
    names = ("clerk", "books", "buyer")
    for name in names:
        server.add_agent(name)
    laptop("member", "admit", *names)
    laptop("tick")
    machines = {row["name"]: row["machine"] for row in laptop("member", "list", "--json").json}
    assert [machines[name] for name in names] == ["server"] * 3
