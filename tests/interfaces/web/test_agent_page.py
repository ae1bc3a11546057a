"""The chat, the files and the approvals on an agent's page, and `peer message trace`."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from peer import Peer, Turn
from peer.agents.connections.actions import attach_journal
from peer.agents.live.presence import list_shown
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.bus.mail.send import send_items
from peer.home.agent_programs import PROGRAM_MARKERS
from peer.interfaces.formatting.terminal import display_width
from peer.trust.approvals.kinds import build_approval
from peer.trust.approvals.store import Approval
from soma_protocol.messages import ActionList, Note, ReportedCall
from tests.support.agent_machines import Machine, create_laptop
from tests.support.shared_approvals import Refunds, ask_for_refund, install_refunds
from tests.support.web_client import ORIGIN, ParsedPage, WebClient

pytestmark = pytest.mark.costly
HOSTILE = '"><script>alert(1)</script>\x1b[2J\n' + "茶" * 90


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = create_laptop(tmp_path, monkeypatch)
    machine.add_agent("clerk")
    return machine


def take_turn(machine: Machine, function: TurnFunction, name: str = "clerk") -> None:
    machine("tick")
    with machine.open(name) as agent:
        turn = run_turn_in_process(agent, function, Peer.from_local)
    assert turn is not None
    assert turn.outcome == "done", turn.error
    machine("tick")


def test_upload_is_sent_once_and_never_served_as_a_page(laptop: Machine) -> None:
    """WEB-12."""
    web = WebClient(laptop).log_in()
    content = HOSTILE.encode() * 5_000
    for _ in range(2):
        web.client.post(
            "/agents/clerk/send",
            data={"form": "once", "text": ""},
            files={"files": ("../a.html", content, "text/html")},
            headers={"origin": ORIGIN},
        )
    [path] = re.findall(r'href="(/files/[^"]+)"', web.get("/agents/clerk"))
    reply = web.client.get(path)
    assert (reply.content, reply.headers["content-type"]) == (content, "application/octet-stream")
    web.get(path.replace("/0/", "/1/"), 404)
    assert laptop.take_turn("clerk") == ["a.html"]


def test_owner_approves_and_answers_in_place(laptop: Machine) -> None:
    def ask(turn: Turn) -> None:
        turn.propose("AGENTS.md", "Sign as the shop.")
        turn.ask("kay", HOSTILE)

    web = WebClient(laptop).log_in()
    web.post("/agents/clerk/send", text="Sign differently.")
    take_turn(laptop, ask)
    page = web.get("/agents/clerk")
    [path] = re.findall(r'action="(/approvals/\w+/approve)"', page)
    assert 'id="chat"' in web.post(path, next="/agents/clerk")
    assert laptop("approve", "--json").json == []
    [request] = laptop("request", "list", "--json").json
    tree = web.get(f"/requests/{request['id']}")
    assert ParsedPage(page + tree).active_content == []
    [question] = re.findall(r'name="re" value="(\w+)"', tree)
    web.post("/agents/clerk/send", text="Yes.", re=question)
    assert f'name="re" value="{question}"' not in web.get(f"/requests/{question}")
    assert laptop.take_turn("clerk") == ["Yes."]
    laptop("tick")
    web.client.get("/agents/clerk", headers={"x-unattended": "1"})
    [answer] = laptop("inbox", "--json").json
    with laptop.open("clerk") as agent:
        assert answer["id"] not in list_shown(agent)
        web.get("/agents/clerk")
        assert answer["id"] in list_shown(agent)
    assert laptop("inbox", "--json").json == []
    assert "Sign differently." not in web.get("/messages")


@pytest.mark.posix
def test_notes_are_not_read_through_a_link(laptop: Machine, tmp_path: Path) -> None:
    (tmp_path / "diary").write_text("A private line.")
    (laptop.base / "clerk/NOTES.md").write_text("Kettles sell well.")
    (laptop.base / "clerk/MEMORY.md").symlink_to(tmp_path / "diary")
    page = WebClient(laptop).log_in().get("/agents/clerk")
    assert ("Kettles sell well." in page, "A private line." in page) == (True, False)


def test_command_prints_the_tree_for_the_user_only(laptop: Machine) -> None:
    """WEB-14."""
    laptop.add_agent("books")
    ids = laptop("send", "clerk", "Ask books.", "--json").json["ids"]
    take_turn(laptop, lambda turn: ids.append(turn.ask("books", HOSTILE)))
    take_turn(laptop, lambda turn: HOSTILE, "books")
    first, second = (laptop("message", "trace", id[:8], "--json").json for id in ids)
    assert (second["request"]["id"], second["request"]["parent"]) == (ids[1], ids[0])
    assert laptop("request", "show", ids[0][:8], "--json").json["trace"] == first["request"]
    assert "trace" not in laptop("request", "show", ids[0], "--json", "--as", "clerk").json
    assert first["request"]["agents"] == ["clerk", "books"]
    assert (second["id"], second["from"], second["to"]) == (ids[1], "clerk", "books")
    assert second["events"]
    text = laptop("message", "trace", ids[0]).stdout
    assert ids[1][:8] in text
    assert "\x1b" not in text
    assert max(map(display_width, text.splitlines())) <= 80
    assert "request" not in laptop("message", "trace", ids[1], "--json", "--as", "clerk").json
    session = {next(iter(PROGRAM_MARKERS)): "1"}
    assert "request" not in laptop("message", "trace", ids[0], "--json", env=session).json
    laptop("message", "trace", ids[1], env=session, code=3)


def test_request_is_not_shown_for_an_agent_named_like_its_first_word(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    def list_approvals(kind: Refunds) -> list[Approval]:
        return [build_approval(kind.peer, "refund", "1042", "clerk of the court waits", "Pay.")]

    install_refunds(monkeypatch)
    monkeypatch.setattr(Refunds, "list_approvals", list_approvals)
    with laptop.open("kay") as host:
        request = ask_for_refund(host)
    assert [row["id"] for row in laptop("approve", "--json").json] == [request.id]
    assert f"/approvals/{request.id}/" not in WebClient(laptop).log_in().get("/agents/clerk")


def test_every_interface_shows_a_messages_actions(laptop: Machine) -> None:
    """CALL-21."""
    call = ReportedCall(
        id="a" * 26, connection="shop", call="POST /refunds", outcome="refused", arguments="<b>7"
    )
    with laptop.open("clerk") as agent:
        attach_journal(agent)
        actions = ActionList(calls=(call,), omitted=2)
        [sent] = send_items(
            agent, ["kay"], [Note(text="Done.")], is_interim=False, actions=actions
        ).ids
    laptop("tick")
    [message] = laptop("inbox", "--json").json
    assert (message["actions"][0]["outcome"], message["omitted_actions"]) == ("refused", 2)
    for command in (["inbox"], ["chat", "clerk"], ["message", "show", sent]):
        assert "POST /refunds <b>7" in laptop(*command).stdout
    page = WebClient(laptop).log_in().get("/agents/clerk")
    assert re.search('data-outcome="refused">[^<]*POST /refunds &lt;b&gt;7<', page)
