"""The dashboard corrects and decides held calls, and revokes rules."""

from __future__ import annotations

import json
import re
from pathlib import Path
from urllib.parse import urlencode

import pytest

from tests.support import homes
from tests.support.agent_machines import create_laptop
from tests.support.browser import NEEDS_BROWSER, open_dashboard
from tests.support.held_calls import add_clerk, create_shop, hold_call, hold_calls
from tests.support.polling import wait_until
from tests.support.servers.json_server import serve_json
from tests.support.web_client import ORIGIN, ParsedPage, WebClient

HOSTILE = '"></textarea><script>alert(1)</script>\u202e'
LETTER = "Dear Ann,\n\nwe are sorry about the lamp.\nYou will get the money back in four days."


@pytest.mark.costly
def test_selected_approvals_are_decided_only_if_all_still_wait(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ASK-41."""
    laptop = create_shop(tmp_path, monkeypatch)
    ids = [hold_call(laptop, {HOSTILE: HOSTILE * count}, HOSTILE) for count in (1, 2, 30)]
    web = WebClient(laptop).log_in()
    for page in (web.get("/"), web.get("/agents/clerk")):
        assert re.findall(r'name="id-(\w+)"', page) == ids
        assert (ParsedPage(page).active_content, "\u202e" in page) == ([], False)
    selection = {f"id-{id}": "on" for id in ids[:2]}
    web.post("/approvals", 404, decision="deny", **selection, **{"id-aaaaaaaa": "on"})
    assert "my words" in web.post(f"/approvals/{'a' * 8}/approve", 404, **{"value-1": "my words"})
    assert len(laptop("approve", "--json").json) == 3
    web.post("/approvals", 303, decision="deny", **selection)
    assert [row["id"] for row in laptop("approve", "--json").json] == ids[2:]


@pytest.mark.costly
def test_rule_needs_an_answer_for_each_field_and_is_stated_before_it_is_saved(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CALL-37."""
    laptop = create_shop(tmp_path, monkeypatch)
    id = hold_call(laptop, {"order": HOSTILE, "amount": 4})
    web = WebClient(laptop).log_in()
    page = web.get(f"/approvals/{id}/rule")
    assert (" checked" in page, ParsedPage(page).active_content) == (False, [])
    terms = {"allow-0": "exact", "allow-1": "any", "allow-2": "max", "limit-2": "10"}
    for mistake in ({"allow-1": ""}, {"limit-2": "any"}, {"corrections": "7"}):
        web.post(f"/approvals/{id}/approve", 400, always="yes", **terms | mistake)
    page = web.get(f"/approvals/{id}/rule?preview=yes&{urlencode(terms)}")
    assert [row["state"] for row in laptop("approve", "--all", "--json").json] == ["open"]
    web.post(f"/approvals/{id}/approve", 303, always="yes", **terms)
    [rule] = laptop("approve", "--all", "--json").json
    assert "amount is a number up to 10 " in rule["text"]
    assert rule["text"] in ParsedPage(page).text
    with laptop.open("clerk") as agent:
        assert [json.loads(call.data)["amount"] for call in homes.list_calls(agent)] == [4]


@pytest.mark.integration
@NEEDS_BROWSER
def test_call_is_corrected_in_a_browser_and_its_rule_is_revoked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ASK-40: the values that a browser would alter reach the service unchanged."""
    untouched = {"memo": "\nfirst\r\nsecond\rthird\0\u202e ", "tags": ["a", 1.5], "coupon": None}
    with serve_json(lambda _: (200, {})) as (url, requests):
        laptop = create_shop(tmp_path, monkeypatch, url)
        hold_call(laptop, {"text": LETTER, "amount": 5_000, **untouched}, "It arrived broken.")
        hold_call(laptop, {"note": "More words.\n" * 400, "to": "p\u0430y@example.org"})
        with open_dashboard(laptop, "kay") as browser:
            browser.check_layout("approvals")
            browser.find(".approval [form=selection]").click()
            browser.find(".approval summary.primary").click()
            browser.find("[name=value-1]").send_keys("\nKay")
            browser.find("[name=value-2]").send_keys("\b")
            assert not browser.find(".approval [form=selection]").is_selected()
            browser.check_layout("correction")
            browser.press("Correct, then add a rule…", ".terms")
            for number, term in enumerate(("exact", "any", "max", "exact", "exact", "exact")):
                browser.find(f"[name=allow-{number}][value={term}]").send_keys(" ")
            browser.find("[name=limit-2]").send_keys("700")
            browser.check_layout("terms")
            browser.press("Show the rule", ".rule")
            browser.check_layout("rule")
            browser.press("Approve and add the rule")
            browser.check_layout("corrected")
            wait_until(lambda: laptop("tick").exit_code == 0 and requests)
            [body] = [{name: request[name] for name in [*request][:-2]} for request in requests]
            assert body == {"text": f"{LETTER}\nKay", "amount": 500, **untouched}
            [rule] = [row for row in laptop("approve", "--all", "--json").json if not row["fields"]]
            assert ("up to 700" in rule["text"], "Dear Ann" in rule["text"]) == (True, False)
            browser.visit("/agents/clerk")
            browser.check_layout("rules")
            browser.press("Revoke")
            assert [row["state"] for row in laptop("approve", "--all", "--json").json] == ["open"]
            assert browser.console_messages == []


@pytest.mark.costly
def test_changed_sign_is_approved_only_with_the_confirmation_of_exactly_that_correction(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_shop(tmp_path, monkeypatch)
    id = hold_call(laptop, {"amount": 12})
    web, path = WebClient(laptop).log_in(), f"/approvals/{id}/approve"
    page = web.post(path, 200, **{"value-1": "-12"})
    [confirmed] = re.findall(r'name="confirmed" value="(\w+)"', page)
    web.post(path, 200, confirmed=confirmed, **{"value-1": "-120"})
    assert "the sign changes" in web.post(f"/approvals/{id}/rule", 200, **{"value-1": "-12"})
    terms = {"allow-0": "exact", "allow-1": "any", "corrections": '{"amount": "-12"}'}
    web.post(path, 200, always="yes", **terms)
    assert [row["state"] for row in laptop("approve", "--all", "--json").json] == ["open"]
    web.post(path, 303, confirmed=confirmed, **{"value-1": "-12"})
    with laptop.open("clerk") as agent:
        assert [call.data for call in homes.list_calls(agent)] == ['{"amount": -12}']


@pytest.mark.integration
def test_decision_and_revocations_wait_visibly_for_another_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_shop(tmp_path, monkeypatch)
    server = laptop.invite("server", "--mine")
    add_clerk(server, "porter")
    laptop("member", "admit", "porter")
    server("tick")

    def sync() -> None:
        for machine in (laptop, server) * 2 + (laptop,):
            machine("tick")

    [id] = hold_calls(server, [{"amount": 12}], name="porter")
    server("agent", "pause", "porter")
    sync()
    web = WebClient(laptop).log_in()
    terms = {"allow-0": "exact", "allow-1": "any"}
    web.post(f"/approvals/{id}/approve", 303, always="yes", **terms)
    assert "waiting for server" in web.get("/")
    sync()
    assert "waiting for server" not in web.get("/")
    page = web.get("/approvals")
    assert "porter may post to /refunds in shop once" in page
    paths = re.findall(r'action="(/approvals/\w+/\w+)"', page)
    assert len(paths) == 2
    for path in paths:
        assert "server receives" in web.post(path)
    assert web.get("/approvals").count("waiting for server") == 2
    sync()
    assert "porter may" not in web.get("/approvals")
    assert server("approve", "--all", "--json").json == []
    with server.open("porter") as agent:
        assert [(call.state, call.send_count) for call in homes.list_calls(agent)] == [
            ("denied", 0)
        ]


@pytest.mark.slow
def test_200_long_calls_are_paged_and_each_can_be_read_in_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_shop(tmp_path, monkeypatch)
    ids = []
    for name, body in (
        ("clerk", {"text": "<&>" * 5_000 + "The end."}),
        ("many", {f"field{number}": "'" * 90 for number in range(98)}),
        ("medium", {"text": "A line.\n" * 180}),
        ("short", {}),
    ):
        if name != "clerk":
            add_clerk(laptop, name)
        ids += hold_calls(laptop, [body | {"order": n} for n in range(50)], name=name)
    web = WebClient(laptop).log_in()
    pages = [web.get(f"/?attention={number}") for number in range(1, 21)]
    assert max(len(page.encode()) for page in pages) < 100_000
    assert "1–10 of 200" in pages[0]
    assert sorted(re.findall(r'name="id-(\w+)"', "".join(pages))) == sorted(ids)
    assert f"/approvals/{ids[0]}/approve" not in "".join(pages)
    assert "<&>" * 5_000 + "The end." in ParsedPage(web.get(f"/approvals/{ids[0]}")).text


@pytest.mark.integration
def test_new_agent_is_admitted_with_the_stewards_passphrase(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HOSTED-18."""
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    laptop = create_laptop(tmp_path, monkeypatch)
    server = laptop.invite("server", "--mine")
    secret = laptop.base / "secret"
    secret.write_text("correct horse battery staple")
    laptop("steward", "protect", "--new-passphrase-file", str(secret))
    id, other = (server.add_agent(name)["approval"] for name in ("one", "two"))
    for machine in (server, laptop):
        machine("tick")
    web, path = WebClient(laptop).log_in(), f"/approvals/{id}/approve"
    page = web.get("/")
    assert 'name="passphrase"' in page.partition(path)[2].partition("</form>")[0]
    assert f'name="id-{id}"' not in page
    web.post("/approvals", 400, decision="approve", **{f"id-{id}": "on"})
    refused = web.client.post(path, data={"passphrase": "wrong"}, headers={"origin": ORIGIN})
    assert 'data-field="passphrase"' in refused.text
    page = web.post(path, passphrase=secret.read_text())
    assert ("one is admitted" in page, path in page) == (True, False)
    web.post(f"/approvals/{other}/deny")
    for machine in (server, laptop):
        machine("tick")
    members = {row["name"] for row in laptop("member", "list", "--json").json}
    assert members & {"one", "two"} == {"one"}
