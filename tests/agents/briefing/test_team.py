"""An agent knows its team, and everything that it is told about it is true."""

from __future__ import annotations

import pytest

from peer import Turn
from peer.agents.turns.limits import pause_agent
from peer.interfaces.mcp.operation_tools import list_operation_handlers
from tests.support.agents.five_agents import FiveAgents, index_team
from tests.support.agents.five_agents import five as five  # noqa: PLC0414
from tests.support.agents.office import SANDBOXED
from tests.support.agents.turn_helpers import rest
from tests.support.web_client import WebClient

pytestmark = pytest.mark.integration
ALERT = "The disk of web1 is full."


def call_team_tool(turn: Turn) -> str:
    [tool] = (each for each in list_operation_handlers("turn") if each.__name__ == "team")
    return "\n".join(tool(turn.peer))


def wait_for_owner(turn: Turn) -> None:
    turn.ask("kay", "Which dates?")


def test_briefing_tool_command_and_dashboard_agree_on_a_troubled_team(five: FiveAgents) -> None:
    five.configure("boss", lead=False)  # Its host's notes would start further turns.
    five.configure("research", lead=True)
    five.ask("ops", "Check.", lambda turn: turn.alert(ALERT))
    five.ask("ops", "Again.", lambda turn: turn.resolve_alert(turn.alert("It is cold.")))
    five.ask("research", "Price?", lambda turn: turn.share("It is 14.", topics=["prices"]) and "14")
    five.configure("coder", max_turns=1)
    five.ask("coder", "Build it.")
    five.sync()
    five.stopped.add("server")
    for _ in range(8):  # An agent without work does not tick.
        five.clock.advance(120_000)
        five.tick("coder", "research", "mini", "kay")
    pause_agent(five.peers["boss"])
    texts: list[str] = []
    rows = []

    def look(turn: Turn) -> None:
        texts.extend([turn.prompt, call_team_tool(turn)])
        rows.extend(turn.list_team())

    team = index_team(five.ask("writer", "Hello.", look))
    assert {name: (row.kind, row.machine, row.state) for name, row in team.items()} == {
        "boss": ("agent", "kay", "paused"),
        "coder": ("agent", "mini", "paused"),
        "ops": ("agent", "server", "dead"),
        "research": ("agent", "mini", "idle"),
        "kay": ("machine", "", "alive"),
        "mini": ("machine", "", "alive"),
        "server": ("machine", "", "dead"),
    }
    assert rows == [*team.values()]
    assert team["coder"].reason == "it has taken 1 turn within 24 hours"
    assert [(each.topic, each.insights, each.answers) for each in team["research"].record] == [
        ("prices", 1, 0),
        ("general", 0, 1),
    ]
    for text in texts:
        assert "| server (machine, dead)" in text
        assert "| kay (this machine): your owner\n" in text
    client = WebClient(five.laptop).log_in()
    texts += [five.laptop("member", "list").stdout, client.get("/network"), client.get("/")]
    for text in texts:
        assert [word in text for word in (ALERT, "prices", "lead")] == [True] * 3
    assert not any("It is cold" in text for text in texts[1:-1]), "the others have messages too"
    assert texts[0].count("It is cold") == texts[0].count("This alert is out of date") == 1
    members = {row["name"]: row for row in five.laptop("member", "list", "--json").json}
    assert {name: members[name]["activity"] for name in team} == {
        name: row.state for name, row in team.items()
    }
    assert [name for name, row in members.items() if row["is_lead"]] == ["research"]


def test_halt_and_a_missing_heartbeat_are_shown_at_once(five: FiveAgents) -> None:
    five.laptop("halt", "coder")
    five.machines["server"].add_agent("monitor")
    five.laptop("member", "admit", "monitor")
    team = index_team(five.ask("writer", "Hello."))
    assert (team["coder"].state, team["research"].state) == ("halted", "idle")
    assert (team["monitor"].kind, team["monitor"].machine) == ("agent", "server")
    assert team["monitor"].is_agent


def test_answer_replaces_the_notice_that_its_question_waits(five: FiveAgents) -> None:
    five.configure("boss", **SANDBOXED)
    five.sync()
    five.ask("boss", "Launch it.", lambda turn: turn.ask("ops", "Deploy the site.") and None)
    five.sync(2)
    [approval] = five.laptop("approve", "--json").json
    five.laptop("approve", approval["id"])
    five.sync(3)
    assert five.take_turn("ops", lambda _: "Deployed.")
    continued = five.take_turn("boss")
    assert continued is not None
    assert [message.text for message in continued.messages] == ["Deployed."]
    assert index_team(continued)["ops"].open_requests == []
    for turn in (continued, five.ask("boss", "Any news?")):
        assert "Deployed." in turn.prompt
        assert "take messages from you" not in turn.prompt


def test_answer_ends_a_request_that_an_old_copy_and_heartbeat_still_show(five: FiveAgents) -> None:
    five.ask("boss", "Launch it.", lambda turn: turn.ask("ops", "Deploy the site.") and None)
    five.take_turn("ops", wait_for_owner)
    five.sync(2)
    [question] = [each for each in five.api().inbox() if each.text == "Which dates?"]
    assert index_team(five.ask("writer", "Hello."))["ops"].open_requests == ["Deploy the site."]
    five.api().reply(question.id, "May.")
    five.take_turn("ops", lambda _: "Deployed.")
    continued = five.take_turn("boss")  # Its machine has not ticked since.
    assert continued is not None
    assert (index_team(continued)["ops"].open_requests, index_team(continued)["ops"].work) == (
        [],
        "",
    )


def test_alert_and_answers_of_an_unaccepted_agent_reach_only_the_user(five: FiveAgents) -> None:
    """TEAM-2."""
    five.configure("research", **SANDBOXED)
    five.ask("research", "Check.", lambda turn: turn.alert(ALERT))
    five.sync(2)
    texts = []
    turn = five.ask("writer", "Hello.", lambda turn: texts.append(call_team_tool(turn)))
    assert ALERT not in turn.prompt + texts[0]
    assert index_team(turn)["research"].record == []
    assert ALERT in five.laptop("member", "list").stdout


def test_overlap_covers_a_request_on_its_way_but_no_ancestor(five: FiveAgents) -> None:
    text = "Translate the pricing page into French"

    def list_similar(turn: Turn | None) -> list[str]:
        assert turn is not None
        return [row.name for row in turn.briefing.team if row.similar_requests]

    five.ask("boss", text, lambda turn: turn.ask("writer", text) and None)
    assert (
        list_similar(five.take_turn("writer", lambda turn: turn.ask("coder", text) and None)) == []
    )
    five.sync(2)
    assert list_similar(five.take_turn("coder", wait_for_owner)) == []
    five.sync(2)
    five.api().reply(five.turns["boss"][0].request, "It is urgent.")
    assert list_similar(five.take_turn("boss", rest)) == []

    other = "Renew the certificate of the bakery domain"
    five.api().send("ops", other, kind="question")
    assert list_similar(five.ask("writer", other)) == ["ops"]
    five.take_turn("ops")
    five.sync(2)
    assert list_similar(five.ask("writer", f"{other}!")) == []


def test_overlap_skips_the_steps_before_and_after_a_request(five: FiveAgents) -> None:
    text = "Translate the pricing page into French"

    def plan(turn: Turn) -> None:
        turn.ask("ops", text, after=turn.ask("coder", text))

    def translate(turn: Turn) -> str:
        assert not index_team(turn)["ops"].similar_requests
        return "Done."

    five.ask("boss", "Go abroad.", plan)
    five.sync(2)
    assert five.take_turn("coder", translate)
    five.sync(3)
    assert five.take_turn("ops", wait_for_owner)
    five.sync(2)
    five.api("boss").reply(five.turns["coder"][0].request, "Check it again.")
    team = index_team(five.take_turn("coder") or pytest.fail("coder took no turn"))
    assert (team["ops"].open_requests, team["ops"].similar_requests) == ([text], [])
    assert index_team(five.ask("writer", text))["ops"].similar_requests == [text]
