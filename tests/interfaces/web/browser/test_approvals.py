"""Held calls are read, corrected, paged and revoked in a browser, on a page that stays current."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from peer import Peer
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.transport import Call, Reply
from peer.agents.runner import lifecycle
from peer.agents.turn import run_turn_in_process
from peer.home.clock import SystemClock
from soma_protocol import DAY_MS
from tests.support.agent_machines import Machine
from tests.support.browser import NEEDS_BROWSER, Browser, serve_without_ticks
from tests.support.held_calls import create_shop, hold_call, hold_calls
from tests.support.turns import AcceptingService

pytestmark = [pytest.mark.integration, NEEDS_BROWSER]
_FOCUS_BEHIND_CONFIRMATION = """
    const [button] = arguments, confirmation = document.querySelector(".form-result");
    document.documentElement.style.scrollBehavior = "auto";
    scrollBy(0, button.getBoundingClientRect().top - confirmation.getBoundingClientRect().top);
    button.focus()"""


class RecordingService(AcceptingService):
    """A shop that keeps the body of each call."""

    def __init__(self) -> None:
        self.bodies: list[str] = []

    def send(self, call: Call, idempotency_key: str) -> Reply:
        self.bodies.append(call.data)
        return super().send(call, idempotency_key)


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    with pytest.MonkeyPatch.context() as patch:
        yield create_shop(tmp_path_factory.mktemp("approvals"), patch)


@pytest.fixture(scope="module")
def browser(shop: Machine) -> Iterator[Browser]:
    with serve_without_ticks(shop, "kay") as window:
        yield window


@pytest.fixture(autouse=True)
def _end_requests(shop: Machine) -> Iterator[None]:
    yield
    for request in shop("request", "list", "--json").json:
        shop("request", "cancel", request["id"])
    while shop.take_turn("clerk"):
        pass


def test_new_approvals_arrive_and_typed_text_stays_with_its_own(
    shop: Machine, browser: Browser
) -> None:
    first, second = hold_calls(shop, [{"order": 1}, {"text": "A line.\n" * 30 + "The end."}])
    browser.visit("/")
    browser.find(f"#approval-{second} .fold > summary").send_keys("\n")
    for id in (first, first, second):
        browser.find(f"#denying-{id} > summary").send_keys("\n")
    browser.find(f"#deny-{second} [name=text]").send_keys("Too long")
    third = hold_call(shop, {"order": 3})
    browser.wait_until(lambda: browser.count(f"#approval-{third}"))
    shop("approve", first, "--deny")
    browser.wait_until(lambda: not browser.count(f"#approval-{first}"))
    reasons = [browser.find(f"#deny-{id} [name=text]") for id in (second, third)]
    assert [reason.get_property("value") for reason in reasons] == ["Too long", ""]
    assert "The end." in browser.read(f"#approval-{second} .fold[open]")


def test_call_is_named_from_its_fields_and_a_doubtful_correction_needs_a_second_press(
    shop: Machine, browser: Browser
) -> None:
    body = {"order": "007", "amount": 12, "weight": "5 kg", "notify": True}
    [id] = hold_calls(shop, [body], "It arrived broken.", "POST /orders/7/refunds")
    browser.visit("/")
    heading = browser.read(f"#approval-{id} .call")
    assert heading.startswith("clerk wants to post to /orders/7/refunds in shop order: 007, amount")
    browser.find(f"#approving-{id} > summary").send_keys("\n")
    browser.find(f"#address-{id} > summary").send_keys("\n")
    assert "path." not in browser.text
    browser.find("[name=value-4]").send_keys(" euros")
    browser.press("Approve", ".field-error")
    assert "must remain a number" in browser.read("label:has([name=value-4]) + .field-error")
    browser.check_layout("approval-error")
    for number, text in ((3, "008"), (4, "-12"), (5, "5 g"), (6, "false")):
        field = browser.find(f"[name=value-{number}]")
        field.send_keys(text if number == 6 else "\b" * 9 + text)
    browser.press("Approve", ".slip")
    assert "sign changes, from 12 to -12" in browser.read("#slip-4")
    assert 'unit changes, from "5 kg" to "5 g"' in browser.read("#slip-5")
    assert [row["id"] for row in shop("approve", "--json").json] == [id]
    browser.check_layout("approval-slips")
    browser.find("[name=confirmed]").send_keys(" ")
    browser.press("Approve")
    with shop.open("clerk") as agent:
        service = RecordingService()
        send_approved_calls(agent, lambda _: service)
    [data] = service.bodies
    browser.wait_until(lambda: "POST /orders/7/refunds on shop" in browser.read("#changes"))
    assert json.loads(data) == {"order": "008", "amount": -12, "weight": "5 g", "notify": False}
    assert 'order: 008, amount: -12, weight: "5 g", notify: false' in browser.read("#changes")
    browser.visit(browser.find("#changes .log a").get_dom_attribute("href"))
    assert ("amount: -12" in browser.text, "{" in browser.text) == (True, False)


def test_slip_that_is_put_right_needs_no_confirmation(shop: Machine, browser: Browser) -> None:
    id = hold_call(shop, {"amount": 20})
    browser.visit(f"/approvals/{id}")
    browser.find(f"#approving-{id} > summary").send_keys("\n")
    browser.find("[name=value-1]").send_keys("\b\b-12")
    browser.press("Approve", ".slip")
    assert browser.driver.execute_script("return document.forms[1].checkValidity()")
    browser.press("Approve", "label:has([name=confirmed]) + .field-error")
    browser.find("[name=value-1]").send_keys("\b\b\b12")
    browser.press("Approve")
    with shop.open("clerk") as agent:
        service = RecordingService()
        send_approved_calls(agent, lambda _: service)
    assert [json.loads(data) for data in service.bodies] == [{"amount": 12}]


def test_long_list_is_paged_and_a_long_call_has_its_own_page(
    shop: Machine, browser: Browser
) -> None:
    bodies = [
        {"order": number, "text": "More words. " * 1_000 + "The end."} for number in range(11)
    ]
    ids = hold_calls(shop, [{"order": "A-1", "amount": 40}, *bodies])
    browser.visit("/")
    assert "1–10 of 12" in browser.read("#pager-attention")
    browser.check_layout("team-busy")
    browser.find("#pager-attention [rel=next]").send_keys("\n")
    browser.wait_until(lambda: "11–12 of 12" in browser.text)
    for id in ids[10:]:
        browser.find(f"#select-{id}").send_keys(" ")
    browser.press("Deny selected")
    assert [row["id"] for row in shop("approve", "--json").json] == ids[:10]
    browser.find(f"#approval-{ids[1]} a.primary").send_keys("\n")
    browser.wait_until(lambda: "The end." in browser.read("#whole-approval .fields"))
    browser.check_layout("approval-long")


def test_rule_and_unused_approval_are_revoked_in_one_place(shop: Machine, browser: Browser) -> None:
    id = hold_call(shop, {"amount": 30})
    browser.visit("/")
    browser.find(f"#approval-{id} a.button").send_keys("\n")
    browser.wait_until(lambda: "part 1 of the URL" in browser.read(".terms"))
    browser.find("[name=allow-0][value=exact]").send_keys(" ")
    browser.find("[name=allow-1][value=max]").send_keys(" ")
    browser.press("Show the rule", "fieldset:has([name=limit-1]) .slip")
    browser.find("[name=limit-1]").send_keys("50")
    browser.press("Show the rule", ".rule")
    browser.driver.refresh()
    browser.press("Approve and add the rule")
    browser.find("#agents h2 a[href='/approvals']").send_keys("\n")
    browser.wait_until(lambda: "amount: 30" in browser.read("#unused"))
    assert "amount is a number up to 50" in browser.read("#rules")
    browser.check_layout("rules-busy")
    for section in ("#unused", "#rules"):
        browser.press("Revoke", within=section)
    assert "clerk may" not in browser.text
    browser.check_layout("rules-empty")
    assert shop("approve", "--all", "--json").json == []
    with shop.open("clerk") as agent:
        service = RecordingService()
        send_approved_calls(agent, lambda _: service)
    assert service.bodies == []


def test_call_is_no_longer_a_change_of_today_on_the_next_day(
    shop: Machine, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop("approve", hold_call(shop, {"amount": 77}))
    with shop.open("clerk") as agent:
        send_approved_calls(agent, lambda _: AcceptingService())
    browser.visit("/")
    assert "amount: 77" in browser.read("#changes")
    read_clock = SystemClock.wall_ms
    with monkeypatch.context() as patch:
        patch.setattr(SystemClock, "wall_ms", lambda clock: read_clock(clock) + DAY_MS)
        browser.visit("/")
        assert "No agent has made a changing call" in browser.read("#changes")


def test_no_outcome_yet_and_queued_again_do_not_outlast_their_subjects(
    shop: Machine, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    id = hold_call(shop, {"amount": 20})
    browser.visit("/")
    browser.find(f"#approving-{id} > summary").send_keys("\n")
    browser.press("Approve")
    with shop.open("clerk") as agent:
        send_approved_calls(agent, lambda _: RecordingService())
        browser.wait_until(lambda: "/refunds" in browser.read("#changes"))
        assert "no outcome yet" not in browser.text
        monkeypatch.setattr(lifecycle, "MAX_FAILURES", 1)
        run_turn_in_process(agent, lambda turn: turn.call("unknown", "GET", "/"), Peer.from_local)

    browser.visit("/requests")
    browser.driver.execute_script(
        "const wait = setTimeout; setTimeout = (f, ms) => wait(f, ms / 3)"
    )
    browser.press("Retry")
    assert "queued again" in browser.text
    browser.wait_until(lambda: "queued again" not in browser.text)
    assert browser.read(".requests .badge") == "queued"


def test_confirmation_does_not_cover_the_focused_button(shop: Machine, browser: Browser) -> None:
    first, second = hold_calls(shop, [{"order": 1}, {"order": 2}])
    browser.set_viewport(390, "light", 500)
    browser.visit("/")
    browser.find(f"#approving-{first} > summary").send_keys("\n")
    browser.press("Approve")
    button = browser.find(f"#approving-{second} > summary")
    browser.driver.execute_script(_FOCUS_BEHIND_CONFIRMATION, button)
    script = "return arguments[0].getBoundingClientRect()"
    covered, cover = (
        browser.driver.execute_script(script, each)
        for each in (button, browser.find(".form-result"))
    )
    browser.set_viewport(1280, "light")
    assert covered["bottom"] <= cover["top"]


def test_step_of_a_failed_call_leads_to_the_revocation_of_its_approval(
    shop: Machine, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop("approve", hold_call(shop, {"amount": 77}))
    monkeypatch.setattr(AcceptingService, "send", lambda *_: Reply("Log in.", True, 401))
    with shop.open("clerk") as agent:
        send_approved_calls(agent, lambda _: AcceptingService())
    [request] = shop("request", "list", "--json").json
    assert "--deny" in shop("request", "show", request["id"]).stdout
    browser.visit(f"/requests/{request['id']}")
    assert "covers one repeat" in browser.text
    assert "--deny" not in browser.text
    browser.find("[data-kind=call] summary").send_keys("\n")
    browser.find("[data-kind=call] a[href^='/approvals']").send_keys("\n")
    browser.wait_until(lambda: "amount: 77" in browser.read("#unused"))
    browser.press("Revoke", within="#unused")
    browser.visit(f"/requests/{request['id']}")
    assert "covers one repeat" not in browser.text
