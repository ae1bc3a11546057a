"""One approval covers the acceptances that a team's definitions imply, on all machines."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.agency import CLERK, MODEL, SCRIPT, WEB, Agency, list_open

pytestmark = pytest.mark.costly


@pytest.fixture
def agency(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Agency:
    """Return five admitted agents, whose lead's first messages wait on two machines."""
    agency = Agency(tmp_path, monkeypatch)
    agency.add(agency.laptop, lead=MODEL)
    agency.add(agency.server, research=WEB, ops=SCRIPT)
    agency.add(agency.mini, writer=WEB, books=CLERK)
    admit_all(agency, 4)
    assert agency.send("lead", "research", "ops", "writer") == ["research", "ops", "writer"]
    agency.sync(3)
    return agency


def admit_all(agency: Agency, count: int) -> None:
    agency.sync()
    ids = [row["id"] for row in list_open(agency.laptop)]
    assert len(ids) == count
    agency.laptop("approve", *ids)
    agency.sync()


def list_summaries(agency: Agency) -> list[str]:
    agency.sync(3)
    return sorted(row["summary"] for row in list_open(agency.laptop))


def approve_team(agency: Agency) -> str:
    [approval] = list_open(agency.laptop)
    agency.laptop("approve", approval["id"])
    assert list_summaries(agency) == []
    return str(approval["id"])


def test_five_agents_need_one_acceptance_which_any_machine_can_end(agency: Agency) -> None:
    """CAUSE-27."""
    [[approval], [on_server], [on_mini]] = map(list_open, agency.machines)
    assert approval["id"] == on_server["id"] == on_mini["id"]
    assert approval["text"].splitlines() == [
        "let books, lead, research, writer write to ops, which has no sandbox",
        "let research hear your other agents, whose data it could leak through the web",
        "let writer hear your other agents, whose data it could leak through the web",
        "books has the connection shop (http://127.0.0.1:9/api)",
    ]
    assert agency.read("ops") == []
    id = approve_team(agency)
    for name in ("research", "ops", "writer"):
        assert agency.read(name) == [f"lead to {name}"]
    assert agency.send("books", "ops", "research", "writer") == []
    assert list_summaries(agency) == []
    for name in ("research", "ops", "writer"):
        assert agency.read(name) == [f"books to {name}"]
    assert [list_open(machine) for machine in agency.machines] == [[], [], []]

    agency.laptop("approve", id, "--deny")
    agency.sync(3)
    assert agency.send("books", "ops", "writer") == ["ops", "writer"]
    assert list_summaries(agency) == [
        "books wants to write to ops, now and in future",
        "writer could leak your other agents' data if it hears them",
    ]
    assert agency.read("ops") == agency.read("writer") == []


def test_acceptance_covers_no_wider_grant_new_holder_or_colleague(agency: Agency) -> None:
    """CAUSE-27."""
    approve_team(agency)
    for name in ("research", "ops", "writer"):
        agency.read(name)
    agency.add(agency.server, research=f'{WEB}hosts = ["example.org"]\n')
    agency.send("books", "research")
    assert list_summaries(agency) == [
        "research could leak your other agents' data if it hears them"
    ]
    assert agency.read("research") == []
    approve_team(agency)

    agency.laptop("agent", "remove", "lead")
    agency.add(agency.laptop, lead=MODEL)
    colleague = agency.laptop.invite("ben", "--squad", "dev")
    agency.laptop("squad", "add", "dev", "kay", "server")
    agency.add(colleague, aide=MODEL)
    agency.laptop("member", "admit", "aide", "--fingerprint", get_fingerprint(agency, "aide"))
    agency.machines.append(colleague)
    agency.sync()
    agency.send("lead", "ops")
    agency.send("aide", "ops")
    assert list_summaries(agency) == [
        "aide wants to write to ops, now and in future",
        "lead wants to write to ops, now and in future",
    ]
    assert agency.read("ops") == []


def get_fingerprint(agency: Agency, name: str) -> str:
    waiting = agency.laptop("network", "show", "--json").json["waiting"]
    return str(next(row["fingerprint"] for row in waiting if row["name"] == name))


def test_denial_refuses_what_waits_there_and_leaves_single_approvals(agency: Agency) -> None:
    """CAUSE-27."""
    [approval] = list_open(agency.server)
    agency.server("approve", approval["id"], "--deny")
    assert list_summaries(agency) == ["writer could leak your other agents' data if it hears them"]
    assert agency.read("ops") == []
    agency.server("approve", approval["id"])
    agency.send("lead", "ops")
    assert list_summaries(agency) == []
    assert (agency.read("ops"), agency.read("writer")) == (["lead to ops"], ["lead to writer"])


def list_awaited_ids(agency: Agency) -> set[str]:
    rows = agency.laptop("request", "list", "--json").json
    return {wait["id"] for row in rows for wait in row["waiting_for"] if wait["kind"] == "approval"}


def test_request_on_another_machine_names_an_approval_that_exists(agency: Agency) -> None:
    [approval] = list_open(agency.laptop)
    assert list_awaited_ids(agency) == {approval["id"]}
    agency.laptop("approve", approval["id"], "--deny")
    agency.sync(3)
    agency.send("books", "ops", "writer")
    assert any("wants to write" in summary for summary in list_summaries(agency))
    assert list_awaited_ids(agency) == {row["id"] for row in list_open(agency.laptop)}


def test_agent_without_a_heartbeat_is_not_offline_while_its_machine_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    agency = Agency(tmp_path, monkeypatch)
    agency.add(agency.server, helper=MODEL)
    agency.sync()
    agency.laptop("approve", *(row["id"] for row in list_open(agency.laptop)))
    result = agency.laptop("send", "helper", "Hello.")
    assert "offline" not in result.stdout + result.stderr
