"""Calls and rules are stated once and in plain words, and only correctable fields are offered."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from peer import Peer, Turn
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.transport import Call, NotSentError, Reply
from peer.agents.turn import TurnFunction, run_turn_in_process
from tests.support.agent_machines import Machine
from tests.support.held_calls import create_shop, hold_call, hold_calls
from tests.support.turns import AcceptingService
from tests.support.web_client import ParsedPage, WebClient

pytestmark = pytest.mark.costly
MAILBOX = """
[connections.mail]
address = "desk@shop.test"
password = "${MAIL_PASSWORD}"
imap = "imaps://127.0.0.1:1"
smtp = "smtps://127.0.0.1:1"
"""
EVENT = (
    "BEGIN:VCALENDAR\r\nBEGIN:VEVENT\r\nSUMMARY:Dentist\r\nDTSTART:20270301T090000Z\r\n"
    "END:VEVENT\r\nEND:VCALENDAR\r\n"
)


class ClosedService(AcceptingService):
    """A shop that cannot be reached."""

    def send(self, call: Call, idempotency_key: str) -> Reply:
        raise NotSentError("the connection was refused")


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_shop(tmp_path, monkeypatch)


def read(machine: Machine, path: str) -> str:
    return " ".join(ParsedPage(WebClient(machine).log_in().get(path)).text.split())


def take_turn(machine: Machine, name: str, function: TurnFunction) -> None:
    machine("send", name, "Go on.", "--kind", "question")
    machine("tick")
    with machine.open(name) as agent:
        turn = run_turn_in_process(agent, function, Peer.from_local, lambda _: AcceptingService())
    assert turn is not None
    assert not turn.error, turn.error
    machine("tick")


def test_files_and_headers_are_shown_but_not_offered_for_correction(shop: Machine) -> None:
    (offer := shop.base / "clerk/offer.pdf").write_bytes(b"%PDF")

    def upload(turn: Turn) -> None:
        data, headers = {"title": "Offer", "mode[upload]": "fast"}, {"Accept": "text/plain"}
        turn.call("shop", "POST", "/files", data=data, headers=headers, upload={"file": offer})

    take_turn(shop, "clerk", upload)
    page = WebClient(shop).log_in().get("/")
    assert "offer.pdf (4 bytes" in page
    labels = re.findall(r'<label>([^<]+) <\w+ name="value-', page)
    assert labels == ["title", "mode.upload", "part 1 of the URL"]


def test_short_call_is_stated_once_and_one_request_waits_once(shop: Machine) -> None:
    bodies = [{"order": 7, "note": "It broke."}, {"code": "a" * 60}, {"text": "One.\nTwo."}]
    ids = hold_calls(shop, bodies)
    web = WebClient(shop).log_in()
    assert ['class="fields"' in web.get(f"/approvals/{id}") for id in ids] == [False, True, True]
    assert 'order: 7, note: "It broke."' in read(shop, f"/approvals/{ids[0]}")
    [request] = shop("request", "list", "--json").json
    for path in ("/requests", f"/requests/{request['id']}"):
        assert re.findall("Waits for (.*?) since", read(shop, path)) == ["decisions on 3 calls"]


def test_rule_has_no_markup_and_no_quotes_around_a_number(shop: Machine) -> None:
    shop("approve", hold_call(shop, {"amount": 19.5, "code": "007", "a; b": "`x`"}), "--always")
    expected = 'amount is exactly 19.5; code is exactly "007"; "a; b" is exactly "`x`";'
    assert expected in read(shop, "/approvals")


def test_backticks_and_times_of_a_call_and_its_rule_stay_as_written(shop: Machine) -> None:
    [id] = hold_calls(shop, [{"at": "2027-03-01 09:00 UTC"}], target="POST /refunds?`q`=1")
    assert "and not in the body: `q`" in read(shop, "/")
    shop("approve", id, "--always")
    grants = WebClient(shop).log_in().get("/agents/clerk").partition("let it call shop")[2]
    rule = ParsedPage(grants.partition("</li>")[0]).text
    assert '"`q`" is exactly 1 in the query; at is exactly "2027-03-01 09:00 UTC"' in rule


def test_terminal_points_out_a_changed_sign_and_logs_the_fields(shop: Machine) -> None:
    id = hold_call(shop, {"amount": 12, "weight": "5 kg"})
    shop("agent", "pause", "clerk")
    result = shop("approve", id, "--set", "amount=-12", "--set", "weight=5 g", "--json")
    assert result.json["state"] == "approved"
    assert "in amount, the sign changes, from 12 to -12" in result.stderr
    assert 'in weight, the unit changes, from "5 kg" to "5 g"' in result.stderr
    log = shop("agent", "log", "clerk").stdout
    assert 'POST /refunds on shop\n    amount: -12, weight: "5 g"' in log


def test_calendar_entry_is_headed_by_its_event(shop: Machine) -> None:
    hold_calls(shop, [EVENT], target="PUT /calendar/1.ics")
    heading = 'save a calendar entry in shop event: Dentist, start: "2027-03-01 09:00 UTC"'
    assert heading in read(shop, "/")
    assert "DTSTART:20270301T090000Z" in read(shop, "/")


def test_mail_is_headed_by_its_sender_recipient_and_subject(shop: Machine) -> None:
    def write(turn: Turn) -> None:
        mail = {"to": ["ann@example.org"], "subject": "Your lamp", "text": "Dear Ann,\n\nsorry."}
        turn.call("mail", "send", data=mail)

    (shop.base / "desk").mkdir()
    (shop.base / "desk/agent.toml").write_text(MAILBOX)
    shop.add_agent("desk")
    shop("agent", "secret", "desk", "MAIL_PASSWORD", "--file", "-", stdin="a test password")
    take_turn(shop, "desk", write)
    text = read(shop, "/")
    assert re.search(
        r'wants to send a mail from desk@shop.test .*ann@example.org.*subject: "Your lamp"', text
    )


def test_repeat_of_a_failed_call_is_revoked(shop: Machine) -> None:
    web = WebClient(shop).log_in()
    web.post(f"/approvals/{hold_call(shop, {'amount': 12})}/approve")
    with shop.open("clerk") as agent:
        send_approved_calls(agent, lambda _: ClosedService())
    page = web.get("/approvals")
    assert "the approved call has failed, and may be repeated unchanged until <time" in page
    [path] = re.findall(r'action="(/approvals/\w+/revoke)"', page)
    assert "may be repeated" not in web.post(path)
    assert shop("approve", "--all", "--json").json == []
