"""Every machine of the owner shows an agent's standby and its takeover (STANDBY-2)."""

from __future__ import annotations

import pytest

from peer.agents.oversight.troubles import list_troubles
from tests.support.agent_machines import Machine
from tests.support.browser import NEEDS_BROWSER, serve_without_ticks
from tests.support.standbys import change_definition, has_agent, read_standby

pytestmark = pytest.mark.integration


def read_items(machine):
    return {item["kind"]: item for item in machine("status", "attention", "--json").json}


def take_over(office):
    """Let mini take over from the server, which stays silent."""
    office.ask("One.")
    office.pass_ticks(5, office.laptop, office.mini)
    assert office.find_host() == "mini"


def restore(machine, backup, name):
    """Return a new machine with the home in a backup."""
    restored = Machine(machine.base.parent / name)
    restored.base.mkdir()
    options = ("--passphrase-file", str(machine.base / "phrase"), "--yes")
    restored("restore", str(backup), "--agents", str(restored.base / "agents"), *options)
    return restored


def back_up(machine):
    (machine.base / "phrase").write_text("a long and unusual passphrase 42")
    backup = machine.base / "backup"
    machine("backup", str(backup), "--passphrase-file", str(machine.base / "phrase"))
    return backup


def test_confirmation_says_when_the_standby_asks_and_which_one_it_replaces(office):
    def read_plan(machine):
        result = machine.run(["agent", "move", "books", str(machine.base / "books"), "--standby"])
        return " ".join(result.stderr.split())

    assert "because books has no sandbox" in read_plan(office.mini)
    office.pretend_sandbox()
    office.prepare()
    plan = read_plan(office.laptop)
    assert "replace mini as its standby" in plan
    assert "take over by itself when server is dead and work is due" in plan
    assert "count server as dead after about 2 min of silence" in plan
    assert "new key" not in plan


def test_all_machines_show_a_ready_standby_until_it_is_silent(office):
    assert read_standby(office.server) is None
    office.prepare()
    office.pass_ticks(1)
    for machine in office.machines:
        assert "mini is ready for books" in machine("status").stdout
        assert "standby: mini, ready" in machine("agent", "show", "books").stdout
    office.pass_ticks(8, office.server, office.laptop)
    for machine in (office.server, office.laptop):
        assert "mini is not ready for books" in machine("status").stdout
        assert "not responding" in read_items(machine)["standby"]["text"]


def test_stewards_machine_is_shown_as_a_standby_until_it_is_silent(office):
    office.prepare(office.laptop)
    office.pass_ticks(1)
    assert read_standby(office.server)["is_ready"]
    office.pass_ticks(8, office.server, office.mini)
    assert not read_standby(office.server)["is_responding"]


def test_lead_is_told_that_a_standby_continues_a_dead_agent(office):
    office.prepare()
    office.mini.add_agent("boss", "--lead")
    office.laptop("member", "admit", "boss")
    office.pass_ticks(1)
    office.pass_ticks(10, office.laptop, office.mini)
    with office.mini.open("mini") as host:
        [text] = [each.text for each in list_troubles(host, "boss") if each.key == "dead/books"]
    assert "Its standby mini continues its work" in text
    assert read_items(office.laptop)["offline_agent"]["remedy"].startswith("mini takes over books")


def test_remedy_for_a_dead_host_is_the_approval_and_no_move(office):
    office.prepare()
    office.ask("One.")
    office.pass_ticks(9, office.laptop, office.mini)
    office.pass_ticks(1, office.laptop)
    for machine in (office.laptop, office.mini):
        [approval] = machine("approve", "--json").json
        remedy = read_items(machine)["silent_machine"]["remedy"]
        assert remedy == f"let mini take over books with `peer approve {approval['id']}`"


def test_status_shows_a_takeover_and_the_old_host_becomes_a_ready_standby(office):
    for machine in (office.server, office.mini):
        machine.env = {**machine.env, "HOME": str(machine.base / "user")}
        (machine.base / "user/out").mkdir(parents=True)
    change_definition(office, lambda text: 'write = ["~/out"]\n' + text)
    office.pretend_sandbox()
    office.prepare()
    take_over(office)
    for machine in (office.mini, office.laptop):
        item = read_items(machine)["taken_over"]
        assert item["text"] == "mini has taken over books; its calls are held until server stops it"
        assert "to move it back, run `peer agent move books" in item["remedy"]
        assert not read_standby(machine)["is_ready"]
        assert "mini has taken over books: `peer agent show books`" in machine("status").stdout
    office.server.run(["tick", "--as", "books"])
    assert not [item for item in read_items(office.server).values() if "remove" in item["remedy"]]

    office.pass_ticks(3)
    for machine in office.machines:
        standby = read_standby(machine)
        assert (standby["machine"], standby["problems"]) == ("server", [])
        assert standby["move_command"] == f"peer agent move books {office.directory}"
        assert not {"taken_over", "moved_agent", "revoked_key"} & read_items(machine).keys()
        assert "mini has taken over books" in machine("status").stdout
    rules = office.laptop("approve", "--all", "--json").json
    assert [rule["from"] for rule in rules if "/refunds" in rule["text"]] == ["mini"]

    office.move(office.server, living=office.mini)
    office.pass_ticks(3)
    standby = read_standby(office.laptop)
    assert (standby["machine"], standby["problems"]) == ("mini", [])
    for machine in office.machines:
        assert "taken over" not in machine("status").stdout
        assert "move it back" not in machine("agent", "show", "books").stdout


def test_restored_standby_is_ready_and_takes_over(office):
    office.pretend_sandbox()
    office.prepare()
    office.mini = restore(office.mini, back_up(office.mini), "new-mini")
    office.machines = (office.server, office.laptop, office.mini)
    office.pass_ticks(3)
    assert read_standby(office.laptop)["problems"] == []
    take_over(office)


def test_old_backup_of_the_host_leaves_the_agent_with_the_standby(office):
    office.pretend_sandbox()
    office.prepare()
    backup = back_up(office.server)
    take_over(office)
    server = restore(office.server, backup, "new-server")
    office.pass_ticks(3, server, office.laptop, office.mini)
    assert office.find_host(server) == "mini"
    assert not has_agent(server)
    assert read_standby(server)["problems"] == []


def test_old_backup_of_the_standby_continues_the_agent_that_it_had_taken_over(office):
    office.pretend_sandbox()
    office.prepare()
    backup = back_up(office.mini)
    take_over(office)
    office.pass_ticks(2)
    mini = restore(office.mini, backup, "new-mini")
    machines = (office.server, office.laptop, mini)
    (office.mini.base / "books").rename(office.mini.base / "lost")
    office.pass_ticks(4, *machines)
    assert [office.find_host(machine) for machine in machines] == ["mini"] * 3
    assert list(filter(has_agent, machines)) == [mini]


def test_uninstall_warns_that_a_machine_is_a_standby(office):
    office.prepare()
    result = office.mini.run(["uninstall", "--purge"])
    assert "the standby of books" in " ".join(result.stderr.split())


@NEEDS_BROWSER
def test_dashboard_shows_the_standby_and_the_takeover(office):
    office.pretend_sandbox()
    office.prepare()
    take_over(office)
    with serve_without_ticks(office.mini, "mini") as browser:
        browser.visit("/agents/books")
        assert "Its calls are held until server stops it" in browser.read("#standby")
        browser.check_layout("standby-agent")
        browser.visit("/network?member=books")
        assert "server is not ready to take over" in browser.read("#peer-books")
        browser.check_layout("standby-network")
