"""The dashboard's board of requests, its forms, and the first screen."""

from __future__ import annotations

import re
from pathlib import Path
from unittest import mock

import pytest

from peer import Peer, Turn
from peer.agents.connections.transport import NoReplyError
from peer.agents.runner import lifecycle
from peer.agents.snapshots.changes import FileChange, TurnChanges, save_changes
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.interfaces.web.changes import describe_changes
from soma_protocol import DAY_MS
from tests.support.agent_machines import Machine, create_laptop
from tests.support.network import FakeClock
from tests.support.turns import AcceptingService
from tests.support.web_client import ParsedPage, WebClient

pytestmark = pytest.mark.costly
HOSTILE = '"><img src=x onerror=alert(1)>'
DEFINITION = """\
routines.sales.text = "Report the sales."
connections.shop = { url = "https://shop.test", allow = ["POST /refunds"] }
"""


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = create_laptop(tmp_path, monkeypatch)
    (machine.base / "clerk").mkdir()
    (machine.base / "clerk/agent.toml").write_text(DEFINITION)
    machine.add_agent("clerk")
    return machine


def take_turn(machine: Machine, function: TurnFunction) -> None:
    """Let the agent take a turn, with a service that accepts every call."""
    machine("tick")
    with machine.open("clerk") as agent:
        assert run_turn_in_process(agent, function, Peer.from_local, lambda _: AcceptingService())
    machine("tick")


def list_states(machine: Machine) -> list[str]:
    return [row["state"] for row in machine("request", "list", "--all", "--json").json]


def test_failed_request_needs_the_user_until_it_is_retried_or_cancelled(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """WEB-15."""
    monkeypatch.setattr(lifecycle, "MAX_FAILURES", 1)
    laptop("charter", "goal", "add", "let", HOSTILE)
    sent = laptop("send", "clerk", HOSTILE, "--kind", "question", "--goal", "let", "--json")
    [request_id] = sent.json["ids"]
    take_turn(laptop, lambda turn: turn.call(HOSTILE, "GET", "/"))
    laptop.take_turn("clerk")  # The new goal has a request too.
    [agent] = laptop("status", "--json").json["agents"]
    assert (agent["open_requests"], agent["failed_requests"]) == (1, 1)
    web = WebClient(laptop).log_in()
    assert 'primary" href="/requests"' in web.get("/")
    assert f'href="/requests/{request_id}"' in web.get("/")
    for path in ("/requests", "/requests?view=goals", f"/requests/{request_id}"):
        page = web.get(path)
        assert 'action="/run/request/retry"' in page
        assert (HOSTILE in ParsedPage(page).text, ParsedPage(page).active_content) == (True, [])
    page = web.post("/run/request/retry", id=request_id, next="/requests?view=goals&agent=clerk")
    assert ('class="goal"' in page, 'class="form-result"' in page) == (True, True)
    assert laptop("request", "show", request_id, "--json").json["state"] == "queued"
    page = web.post("/run/request/cancel", id=request_id, next=f"/requests/{request_id}")
    assert ("cancelled" in list_states(laptop), 'name="re"' in page) == (True, False)
    assert f'href="/requests/{request_id}"' in web.get("/requests?view=finished")
    [agent] = laptop("status", "--json").json["agents"]
    assert (agent["open_requests"], agent["failed_requests"]) == (0, 0)


def test_reply_reopens_the_run_of_a_routine_but_a_line_of_the_chat_does_not(
    laptop: Machine,
) -> None:
    """REQUEST-3."""
    laptop("agent", "run", "clerk", "sales")
    take_turn(laptop, lambda turn: "14 orders.")
    [request] = laptop("request", "list", "--all", "--json").json
    web = WebClient(laptop).log_in()
    assert f'name="re" value="{request["id"]}"' in web.get(f"/requests/{request['id']}")
    web.post("/agents/clerk/send", text="And yesterday?", re=request["id"])
    laptop("tick")
    assert list_states(laptop) == ["queued"]
    assert laptop.take_turn("clerk") == ["And yesterday?"]
    web.post("/agents/clerk/send", text="Order towels.")
    laptop("tick")
    assert sorted(list_states(laptop)) == ["done", "queued"]


def test_request_for_a_machine_without_a_copy_is_listed_with_a_gap(laptop: Machine) -> None:
    """WEB-15."""
    server = laptop.invite("server", "--mine")
    server.add_agent("books")
    laptop("member", "admit", "books")
    [request_id] = laptop("send", "books", "How much?", "--kind", "question", "--json").json["ids"]
    web = WebClient(laptop).log_in()
    for path in ("/", "/requests", "/agents/books"):
        page = web.get(path)
        assert (f'href="/requests/{request_id}"' in page, 'class="gap"' in page) == (True, True)
    assert 'action="/run/request/cancel"' in web.get(f"/requests/{request_id}")


def test_first_screen_lists_the_calls_and_files_of_today(laptop: Machine) -> None:
    def refund(turn: Turn) -> str:
        turn.call("shop", "POST", "/refunds", data=HOSTILE)
        return str(turn.call("shop", "POST", "/payouts"))  # It is held.

    [request_id] = laptop("send", "clerk", "Refund.", "--kind", "question", "--json").json["ids"]
    take_turn(laptop, refund)
    file = FileChange(path="ledger.csv", change="modified", reason="")
    with laptop.open("clerk") as agent, agent.home.transaction():
        save_changes(agent.home, 1, TurnChanges(files=[file], file_count=1))
    page = WebClient(laptop).log_in().get("/")
    section = page.partition('id="changes"')[2].partition("</section>")[0]
    assert [text in section for text in ("/refunds", "ledger.csv", "/payouts")] == [1, 1, 0]
    assert (section.count(f"/requests/{request_id}"), ParsedPage(page).active_content) == (2, [])
    with laptop.open("kay") as host:
        tomorrow = FakeClock()
        tomorrow.wall = host.clock.wall_ms() + DAY_MS
        host.clock = tomorrow
        assert describe_changes(host)["count"] == 0


def test_page_of_a_request_has_only_its_own_approval(laptop: Machine) -> None:
    for text in ("Pay for May.", "Pay for June."):
        laptop("send", "clerk", text, "--kind", "question")
        take_turn(laptop, lambda turn: turn.call("shop", "POST", "/payouts"))
    web = WebClient(laptop).log_in()
    first, second = laptop("request", "list", "--json").json
    for request in (first, second):
        ids = re.findall(r"/approvals/(\w+)/approve", web.get(f"/requests/{request['id']}"))
        assert ids == [wait["id"] for wait in request["waiting_for"]]


def test_request_that_no_agent_has_is_counted_and_has_a_page(laptop: Machine) -> None:
    """WEB-15."""
    ask = ("send", "clerk", "Pay.", "--kind", "question", "--json")
    [first_id] = laptop(*ask).json["ids"]
    [second_id] = laptop(*ask, "--after", first_id).json["ids"]
    laptop("tick")
    assert laptop("status", "--json").json["open_requests"] == 2
    web = WebClient(laptop).log_in()
    page = web.get(f"/requests/{second_id}")
    assert ("/run/request/cancel" in page, 'name="re"' in page) == (True, False)
    laptop("request", "cancel", first_id)
    laptop("tick", "--all")
    laptop("inbox", "--mark-read")
    status = laptop("status", "--json").json
    assert (status["open_requests"], status["failed_requests"]) == (1, 1)
    assert [item["kind"] for item in status["action_items"]] == ["unserved_request"]
    assert f'primary" href="/requests/{second_id[:8]}"' in web.get("/")
    assert "/run/request/retry" in web.get(f"/requests/{second_id[:8]}")
    laptop("squad", "add", "crew", "clerk")
    [offer_id] = laptop("send", "crew", *ask[2:], "--open").json["ids"]
    assert "/run/request/cancel" in web.get(f"/requests/{offer_id}")


def test_unknown_call_is_no_longer_marked_once_its_repeat_is_denied(laptop: Machine) -> None:
    def is_marked() -> bool:
        page = WebClient(laptop).log_in().get("/")
        section = page.partition('id="changes"')[2].partition("</section>")[0]
        assert "/refunds" in section
        return 'data-state="unknown"' in section

    laptop("send", "clerk", "Refund.", "--kind", "question")
    with mock.patch.object(AcceptingService, "send", side_effect=NoReplyError("it closed")):
        take_turn(laptop, lambda turn: str(turn.call("shop", "POST", "/refunds")))
    assert is_marked()
    [approval] = laptop("approve", "--json").json
    laptop("approve", approval["id"], "--deny")
    assert not is_marked()


def test_menu_labels_a_count_of_unread_messages_as_such(laptop: Machine) -> None:
    laptop("send", "clerk", "How are we?", "--kind", "question")
    take_turn(laptop, lambda turn: "Fine.")
    page = WebClient(laptop).log_in().get("/requests")
    [link] = re.findall(r'<a href="/requests" aria-current.*?</a>', page)
    assert ParsedPage(link).text.split()[:3] == ["Requests", "1", "unread"]
