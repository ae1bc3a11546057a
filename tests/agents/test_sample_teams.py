"""The teams of `sample_network/`, from their shipped files and against local servers.

Functions or scripted replies take the place of models, so the instructions are not judged.
"""

from __future__ import annotations

import csv
import io
import itertools
import re
import runpy
from contextlib import chdir
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Turn
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.http import HttpTransport
from peer.agents.definition import engine_keys as definition
from peer.agents.definition.config import load_agent_config
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.agents.web import fetch
from tests.support import homes
from tests.support.agent_machines import ADD, Machine, create_laptop
from tests.support.agents.model_replies import build_call, build_reply, respond_in_order
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.servers.json_server import serve_json
from tests.support.servers.raw_http import build_response, serve_http
from tests.support.teams import STRIPE_KEY, TEAMS, copy_team, serve_stripe


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    """Return a machine whose model agents count as sandboxed, so that `accept_from` matters."""
    for name in ("find_sandbox_problem", "check_engines", "list_login_warnings"):
        monkeypatch.setattr(definition, name, lambda *_: ())
    return create_laptop(tmp_path, monkeypatch)


def add_team(machine: PeerCli, team: Path, *options: str) -> None:
    options = options or ("--engine", "claude")
    for path in team.glob("*/agent.toml"):  # The test may run at the hour of a routine.
        path.write_text(re.sub(r'every = "(0 .*|5m)"', 'every = "1d"', path.read_text()))
    for row in machine(*ADD, "--team", str(team), *options, "--yes", "--json").json["agents"]:
        assert row["omissions"] == []
        for key in row["missing_secrets"]:
            machine("agent", "secret", row["name"], key, "--file", "-", stdin=STRIPE_KEY)


def take_turn(laptop: Machine, name: str, function: TurnFunction) -> str | None:
    """Return the error of an agent's turn, "" if it succeeds, or None if none is due."""
    laptop("tick")
    with laptop.open(name) as agent, chdir(load_agent_config(agent.home).directory):
        turn = run_turn_in_process(agent, function, Peer.from_local, partial(HttpTransport, agent))
    return turn and turn.error


def load_script(path: str) -> dict[str, Any]:
    """Return the global variables of a shipped agent."""
    variables: dict[str, Any] = runpy.run_path(str(TEAMS / path / "agent.py"))["turn"].__globals__
    return variables


def read_mail(machine: PeerCli, sender: str) -> list[str]:
    machine("tick")
    return [row["text"] for row in machine("inbox", "--json").json if row["from"] == sender]


def list_approvals(machine: PeerCli) -> list[dict[str, Any]]:
    machine("tick")
    return list(machine("approve", "--json").json)


@pytest.mark.integration
@pytest.mark.posix
def test_shop_reports_and_refunds_only_after_approval(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    peer("init", str(peer.share), "--no-passphrase", "--every", "never")
    shop = copy_team("shop", tmp_path)
    [example] = re.findall("(?m)^charge=.*", (shop / "clerk/agent.toml").read_text())
    form = example.replace("ID", "ch_1042")
    call = build_call("call_api", connection="stripe", method="POST", path="/refunds", data=form)
    model = respond_in_order(build_reply(tool_calls=[call]), build_reply("NO_REPLY"))
    with serve_stripe(shop) as stripe, serve_json(model) as (url, requests):
        peer("config", "set", "providers.local.url", url)
        add_team(peer, shop, "--engine", "local:small", "--no-sandbox")
        peer("agent", "run", "books", "report")
        [report] = wait_until(lambda: read_mail(peer, "books"), timeout_s=200, interval_s=2)
        assert ("101.50 EUR (3)" in report, requests) == (True, [])
        peer("send", "clerk", "Refund order 1042.", "--kind", "question")
        [held] = wait_until(lambda: list_approvals(peer), timeout_s=200, interval_s=2)
        assert stripe["refunds"] == []
        peer("approve", held["id"])
        wait_until(lambda: "done" in read_mail(peer, "clerk"), timeout_s=200, interval_s=2)
    assert [(each["charge"], each["amount"]) for each in stripe["refunds"]] == [("ch_1042", 1250)]
    assert all(text in str(requests[-1]) for text in ("Our refund policy", example, "re_1"))
    assert STRIPE_KEY not in str(requests)


@pytest.mark.costly
def test_books_adds_up_all_pages_and_sends_the_clerk_a_spreadsheet(laptop: Machine) -> None:
    shop = copy_team("shop", laptop.base)
    books = load_script("shop/books")["turn"]
    rows: list[dict[str, str]] = []

    def read_spreadsheet(turn: Turn) -> None:
        [path] = turn.messages[0].attachments
        rows.extend(csv.DictReader(Path(path).read_text("utf-8-sig").splitlines()))

    with serve_stripe(shop) as stripe:
        first = stripe["charges"][0]
        stripe["charges"] += [first | {"id": f"ch_{n}", "currency": "jpy"} for n in range(100)]
        stripe["charges"] += [
            first | {"id": "ch_old", "created": first["created"] - 86_400},
            first | {"id": "ch_bad", "status": "failed", "description": "=1+1"},
        ]
        dispute = {"status": "needs_response", "amount": 777, "evidence_details": {"due_by": None}}
        stripe["disputes"] += [first | dispute, first | {"status": "won", "amount": 888}]
        add_team(laptop, shop)
        laptop("agent", "run", "books", "report")
        assert take_turn(laptop, "books", books) == ""
        laptop("send", "clerk", "Who has paid?", "--kind", "question")
        assert take_turn(laptop, "clerk", lambda turn: turn.ask("books", "Payments?")) == ""
        assert take_turn(laptop, "books", books) == ""
        assert take_turn(laptop, "clerk", read_spreadsheet) == ""
    [report] = read_mail(laptop, "books")
    assert re.findall(r"\S+(?= EUR)", report) == ["7.77", "101.50", "18.00", "119.50"]
    assert "180000 JPY (103)" in report
    assert (len(rows), rows[-1]["description"]) == (105, "'=1+1")


@pytest.mark.parametrize("separator", [",", ";", "\t"])
def test_books_spreadsheet_has_no_formula_with_any_separator(separator: str) -> None:
    build_row = load_script("shop/books")["build_row"]
    charge = {"id": "ch_1", "created": 86_400, "status": "succeeded", "currency": "eur"}
    charge |= {"amount": 5, "amount_captured": 5, "amount_refunded": 0, "receipt_email": None}
    file = io.StringIO(newline="")
    for start in itertools.product(["", "a", ",", ";", "\t", "\r", "\n", '"', " "], repeat=3):
        for sign in "=+-@":
            text = f"{''.join(start)}{sign}1+1"
            buyer = {"billing_details": {"name": text, "email": ""}, "description": text}
            csv.writer(file).writerow(build_row(charge | buyer))
    file.seek(0)
    cells = [cell for row in csv.reader(file, delimiter=separator) for cell in row]
    assert [cell for cell in cells if cell.lstrip().startswith(tuple("=+-@"))] == []


@pytest.mark.costly
def test_books_answers_each_message_of_a_turn(laptop: Machine) -> None:
    shop = copy_team("shop", laptop.base)
    days = ["2026-03-01", "2026-03-02", "2026-03-03"]
    with serve_stripe(shop):
        add_team(laptop, shop)
        for day in ("2026-02-30", *days):
            laptop("send", "books", day, "--kind", "question" if day == days[0] else "note")
        laptop("agent", "run", "books", "report")
        while take_turn(laptop, "books", load_script("shop/books")["turn"]) == "":
            pass
    texts = read_mail(laptop, "books")
    assert [sum(part in text for text in texts) for part in (*days, "101.50")] == [1] * 4
    assert len(texts) == 5  # One explains the invalid date.


@pytest.mark.costly
def test_digest_comes_from_the_sources_without_an_approval(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.agents.web.addresses.is_public", lambda _: True)
    monkeypatch.setattr(
        fetch, "fetch_page", lambda url, **_options: fetch._download(url).content.decode()
    )
    feed = "<rss><item><title>Postage rises</title><link>https://a.example/7</link></item></rss>"

    def edit(turn: Turn) -> str:
        if answers := [message.text for message in turn.messages if message.kind == "answer"]:
            return answers[0]
        sources = re.findall(r"https://(\S+)", Path("AGENTS.md").read_text())
        turn.ask("scout", " ".join(f"{url}/{source}" for source in sources))
        return "NO_REPLY"

    def scout(turn: Turn) -> str:
        return "\n".join(map(turn.read_page, turn.messages[0].text.split()))

    with serve_http(lambda _: build_response(feed, content_type="application/rss+xml")) as (url, _):
        add_team(laptop, copy_team("research", laptop.base))
        laptop("agent", "run", "editor", "digest")
        for name, function in (("editor", edit), ("scout", scout), ("editor", edit)):
            assert take_turn(laptop, name, function) == ""
    [digest] = read_mail(laptop, "editor")
    assert digest.count("https://a.example/7") == 3


@pytest.mark.costly
def test_monitor_reports_each_change_once_and_wakes_the_model_only_for_a_failure(
    laptop: Machine,
) -> None:
    team = copy_team("servers", laptop.base)
    script = load_script("servers/monitor")
    save_state = script["save_state"]
    script.update(RETRY_DELAY_S=0)
    statuses = [500, 200]  # A single error is no outage.

    def run_check() -> tuple[list[str], bool]:
        laptop("agent", "run", "monitor", "check")
        take_turn(laptop, "monitor", script["turn"])
        has_woken = take_turn(laptop, "oncall", lambda turn: turn.send("kay", "Restart.")) == ""
        return sorted(text.split()[0] for text in read_mail(laptop, "monitor")), has_woken

    def die_after_sending(failing: object, unsent: object) -> None:
        if not unsent:
            script.update(save_state=save_state)
            raise SystemExit
        save_state(failing, unsent)

    with serve_http(lambda _: build_response("Buy", statuses.pop(0))) as (url, _):
        (team / "monitor/servers.txt").write_text(f"{url} Buy\n{url.removeprefix('http://')}\n")
        add_team(laptop, team)
        assert run_check() == ([], False)
        statuses += [503] * 3 + [200]
        script.update(save_state=die_after_sending)
        assert run_check() == (["FAILING"], True)
        assert run_check() == (["FAILING"], False)
        [alarm] = (row for row in laptop("inbox", "--json").json if row["from"] == "monitor")
        assert (alarm["kind"], alarm["severity"], alarm["to"]) == ("alert", "critical", "kay")
        assert "FAILING" in laptop("status", "--json").stdout
        assert run_check() == (["FAILING", "RECOVERED", "resolved"], False)
    outcomes = [row["outcome"] for row in laptop("agent", "log", "monitor", "--json").json]
    assert outcomes == ["done", "failed", "done", "done"]
    assert read_mail(laptop, "oncall") == ["Restart."]
    with laptop.open("kay") as host:
        assert homes.list_problems(host) == []


def test_monitor_finds_missing_words_closed_ports_full_disks_and_invalid_lines() -> None:
    script = load_script("servers/monitor")
    find_problem = partial(script["find_problem"], was_failing=False)
    with serve_http(lambda _: build_response("Sold out")) as (url, _):
        assert (find_problem(f"{url}/ü"), bool(find_problem(f"{url} Buy"))) == ("", True)
    assert all(map(find_problem, [url, url.removeprefix("http://"), "shop", "http://["]))
    with chdir(TEAMS / "servers/monitor"):
        [disk] = script["read_checks"]()
    script.update(FULL_PERCENT=101, RECOVERED_PERCENT=0)
    assert (find_problem(disk), bool(find_problem(disk, was_failing=True))) == ("", True)


@pytest.mark.costly
def test_agency_uploads_the_coders_file_only_after_approval(laptop: Machine) -> None:
    team = copy_team("agency", laptop.base)
    servers = load_script("agency/servers")["turn"]
    (team / "coder/für dich.html").write_text("<p>Bread")

    def build_page(turn: Turn) -> None:
        turn.reply(turn.messages[0], "Built.", attachments=["für dich.html"])

    with serve_http(lambda _: build_response(status=201)) as (url, requests):
        path = team / "servers/agent.toml"
        site = url.replace("://", "://you:${SITE_PASSWORD}@")
        path.write_text(re.sub(r"https://\S+\.org", site, path.read_text()))
        add_team(laptop, team)
        page = laptop("send", "coder", "Build it.", "--kind", "question").stdout.split()[0]
        laptop("send", "servers", "Deploy it.", "--kind", "question", "--after", page)
        assert take_turn(laptop, "coder", build_page) == ""
        wait_until(lambda: take_turn(laptop, "servers", servers) == "")
        [held] = list_approvals(laptop)
        assert requests == []
        laptop("approve", held["id"])
        with laptop.open("servers") as agent:
            send_approved_calls(agent, partial(HttpTransport, agent))
        assert take_turn(laptop, "servers", servers) == ""
        laptop("send", "servers", "Status?", "--kind", "question")
        assert take_turn(laptop, "servers", servers) == ""
    upload, check = requests
    assert (upload.target, upload.body) == ("/site/f%C3%BCr%20dich.html", "<p>Bread")
    assert (upload.method, check.method) == ("PUT", "PROPFIND")
    assert "Deployed für dich.html." in read_mail(laptop, "servers")
