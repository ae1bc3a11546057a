"""Open work with teammates, plans, files and chats continues across a takeover and a move back."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Peer
from peer.agents.turn import run_turn_in_process
from peer.agents.watch import AgentWatch
from peer.interfaces.terminal.agent import AgentConversation, find_agent
from tests.support.moves import echo, list_served, take_turns
from tests.support.refunds import take_over

pytestmark = pytest.mark.integration
each_route = pytest.mark.parametrize("moves_back", [False, True])


def change_host(office, moves_back):
    """Let the standby take over, perhaps move the agent back, and return its machine."""
    take_over(office)
    office.pass_ticks(2, office.laptop, office.mini)
    if not moves_back:
        return office.mini
    move_back(office)
    return office.server


def move_back(office):
    office.pass_ticks(2)
    office.move(office.server, living=office.mini)
    office.pass_ticks(2)


def serve_sales(office, function):
    """Let the teammate take a turn if one is due."""
    office.laptop("tick")
    with office.laptop.open("sales") as agent:
        turn = run_turn_in_process(agent, function, Peer.from_local)
    assert turn
    assert not turn.error
    office.laptop("tick")


def ask_about(name, text):
    def ask(turn):
        turn.ask(name, text)
        return "NO_REPLY"

    return ask


@pytest.fixture
def team(prepared):
    """Return the office with the teammate `sales` on the laptop."""
    prepared.laptop.add_agent("sales")
    prepared.pass_ticks(2)
    return prepared


@each_route
def test_request_gets_the_answer_of_a_teammate(team, moves_back):
    """STANDBY-3."""
    team.ask("Ask sales.")
    take_turns(team.server, ask_about("sales", "Price?"))
    team.pass_ticks(1)
    serve_sales(team, lambda _: "It is 14.")
    assert list_served(change_host(team, moves_back)) == ["It is 14."]
    assert team.laptop("approve", "--json").json == []
    team.laptop("tick")
    assert team.list_answers() == ["It is 14."]


@each_route
def test_accepted_teammate_gets_its_answer(team, moves_back):
    """STANDBY-3, CAUSE-27."""
    team.laptop("send", "sales", "Ask for the price.", "--kind", "question")
    serve_sales(team, ask_about("books", "Price?"))
    team.pass_ticks(2)
    approvals = team.laptop("approve", "--json").json
    assert approvals
    for approval in approvals:
        team.laptop("approve", approval["id"])
    team.pass_ticks(2)
    assert list_served(team.server) == ["Price?"]
    serve_sales(team, echo)
    team.pass_ticks(1)
    team.prepare()  # The acceptance has widened the grants.

    team.laptop("send", "sales", "Ask for the size.", "--kind", "question")
    serve_sales(team, ask_about("books", "Size?"))
    assert list_served(change_host(team, moves_back)) == ["Size?"]
    serve_sales(team, echo)
    assert team.list_answers() == ["Price?", "Size?"]
    assert team.laptop("approve", "--json").json == []


@each_route
def test_owners_plan_continues(prepared, moves_back):
    """STANDBY-3."""
    office = prepared
    office.ask("Two.", "--after", office.ask("One."))
    office.pass_ticks(1)
    host = change_host(office, moves_back)
    assert list_served(host) == ["One."]
    office.pass_ticks(2, office.laptop, host)
    [text] = list_served(host)
    assert text.startswith("Two.")


@each_route
def test_agents_plan_continues(team, moves_back):
    """STANDBY-3."""

    def plan(turn):
        turn.ask("sales", "Two.", after=turn.ask("sales", "One."))
        return "NO_REPLY"

    team.ask("Plan it.")
    take_turns(team.server, plan)
    team.pass_ticks(1)
    serve_sales(team, lambda _: "First.")
    host = change_host(team, moves_back)
    serve_sales(team, lambda turn: turn.messages[0].text[:4])
    assert list_served(host) == ["First.", "Two."]


@each_route
@pytest.mark.parametrize("is_received", [False, True])
def test_attachment_arrives(prepared, tmp_path, moves_back, is_received):
    """STANDBY-3."""
    office, path = prepared, tmp_path / "prices.csv"
    path.write_text("birch,14\n" * 20_000)
    office.ask("Count.", "--attach", str(path))
    office.pass_ticks(3 * is_received)

    def count(turn):
        [file] = turn.messages[0].attachments
        return str(Path(file).read_text().count("birch"))

    take_turns(change_host(office, moves_back), count)
    office.laptop("tick")
    assert office.list_answers() == ["20000"]


@pytest.mark.parametrize("name", ["kay", "mini"])
def test_open_chat_shows_each_answer_once(prepared, name):
    """STANDBY-3. The chat is on a third machine, or on the standby."""
    office = prepared
    shown: list[str] = []
    machine = office.mini if name == "mini" else office.laptop
    with machine.open(name) as host, AgentWatch(host, "books") as watch:
        chat = AgentConversation(host, find_agent(host, "books"), watch, has_editor=True)

        def poll_after(serving):
            take_turns(serving)
            for _ in range(2):
                office.pass_ticks(1, serving, office.laptop, office.mini)
                shown.extend(each.text for each in chat.poll().entries if each.kind == "received")

        chat.poll()
        chat.send("One.", (), "")
        poll_after(office.server)
        chat.send("Two.", (), "")
        poll_after(change_host(office, moves_back=False))
        chat.send("Three.", (), "")
        move_back(office)
        poll_after(office.server)
    assert [text for text in shown if "seems dead" not in text] == ["One.", "Two.", "Three."]


@pytest.mark.parametrize("standby", ["mini", "laptop"])
def test_two_agents_of_a_host_both_carry_on(prepared, standby):
    """STANDBY-3."""
    office, laptop, machine = prepared, prepared.laptop, getattr(prepared, standby)
    office.server.add_agent("sales")
    laptop("member", "admit", "sales")
    office.pass_ticks(2)
    machine("agent", "move", "sales", str(machine.base / "sales"), "--standby", "--yes")
    office.pass_ticks(3)
    office.ask("One.")
    laptop("send", "sales", "Two.", "--kind", "question")
    office.pass_ticks(6, laptop, office.mini)
    assert (list_served(office.mini), machine.take_turn("sales")) == (["One."], ["Two."])
    move_back(office)
    rows = office.server("agent", "list", "--json").json
    hosts = {row["name"]: row["machine"] for row in rows}
    assert hosts == {"books": "server", "sales": "mini" if standby == "mini" else "kay"}
    assert office.list_answers() == ["Done.", "One."]
