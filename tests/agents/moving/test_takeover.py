"""A standby continues an agent whose machine has died, and gives it back."""

from __future__ import annotations

import pytest

from tests.support.moves import list_served

pytestmark = pytest.mark.integration


def test_sandboxed_agent_answers_from_the_standby_and_moves_back(office):
    laptop, server, mini = office.laptop, office.server, office.mini
    office.pretend_sandbox()
    office.prepare()
    office.ask("One.")
    office.pass_ticks(2, laptop, mini)
    assert office.find_host(mini) == "server"
    office.pass_ticks(1, laptop, mini)
    assert office.find_host(mini) == "mini"
    assert (mini.base / "books/NOTES.md").read_text() == "Birch costs 14."
    laptop("tick")
    assert list_served(mini) == ["One."]

    office.pass_ticks(2)
    assert office.find_host(server) == "mini"
    assert not list(server.home.glob("peers/books.*/home.db"))
    assert office.move(server, living=mini)["admitted"]
    office.ask("Two.")
    office.pass_ticks(1)
    assert list_served(server) == ["Two."]
    laptop("tick")
    assert office.list_answers() == ["One.", "Two."]
    assert [office.find_host(machine) for machine in office.machines] == ["server"] * 3


def test_agent_without_a_sandbox_takes_one_approval_on_any_machine(office):
    laptop, mini = office.laptop, office.mini
    office.prepare()
    office.ask("One.")
    office.pass_ticks(5, laptop, mini)
    assert office.find_host() == "server"
    [approval] = laptop("approve", "--json").json
    laptop("approve", approval["id"])
    office.pass_ticks(2, laptop, mini)
    assert list_served(mini) == ["One."]
