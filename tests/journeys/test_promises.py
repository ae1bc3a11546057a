"""One journey through each of the product's promises, with real processes and only commands."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.journeys.team import Account, add_agent, make_routine_due, pair_phone
from tests.support.bots.telegram import TelegramServer
from tests.support.links import invite_bridge
from tests.support.polling import wait_until
from tests.support.processes import is_running
from tests.support.servers.json_server import Json, serve_json

pytestmark = [pytest.mark.journey, pytest.mark.posix]

TOKEN = "made-up-7Qm2Vx9Lk4"
REFUND = """peer call shop POST /refunds --data '{"order": 1042}'"""
# The first run stops here until it is killed.
HANG_ONCE = "[ -e pid ] || { echo $$ $PPID > pid.new; mv pid.new pid; sleep 600; }"
CURIOUS = """\
import os, pathlib
from peer import CallError

def turn(turn):
    pathlib.Path("seen").write_text(f"{os.environ} {turn.prompt}")
    try:
        turn.call("shop", "POST", "/expired", data={})
    except CallError as error:
        pathlib.Path("error").write_text(str(error))
    return turn.call("shop", "POST", "/refunds", data={"order": 1042})
"""
Shop = tuple[str, list[Json]]


@pytest.fixture
def shop() -> Iterator[Shop]:
    """Yield the address and the requests of a service that repeats the token in its replies."""

    def respond(request: Json) -> tuple[int, Json]:
        status = 403 if request["path"].endswith("/expired") else 200
        return status, {"receipt": len(requests), "token": TOKEN}

    with serve_json(respond, {"/api/orders": {"open": [1042]}}) as (url, requests):
        yield url, requests


def add_clerk(account: Account, url: str, runner: str, *allowed: str, **files: str) -> Path:
    definition = (
        f'{runner}\n[connections.shop]\nurl = "{url}/api"\nallow = {list(allowed)}\n'
        'headers = { Authorization = "Bearer ${SHOP_TOKEN}" }\n'
    )
    directory = add_agent(account, "clerk", agent_toml=definition, **files)
    (account.base / "token").write_text(TOKEN)
    account("agent", "secret", "clerk", "SHOP_TOKEN", "--file", "token")
    (account.base / "token").unlink()
    return directory


def ask(account: Account, name: str, text: str) -> None:
    account("send", name, text, "--kind", "question")
    account("tick")


def wait_for_turns(account: Account, name: str, *outcomes: str) -> Any:
    """Return an agent's log once its turns have these outcomes."""
    return wait_until(
        lambda: account("agent", "log", name, "--json").json,
        satisfies=lambda log: tuple(turn["outcome"] for turn in log) == outcomes,
    )


def wait_for_answer(account: Account) -> str:
    def list_answers() -> list[str]:
        inbox = account("inbox", "--json").json
        return [message["text"] for message in inbox if message["kind"] == "answer"]

    [answer] = wait_until(list_answers)
    return answer


def test_routine_reports_once_when_it_is_due(laptop: Account) -> None:
    definition = 'run = "grep -q Report && cat sales.txt"\n'
    definition += '[routines.sales]\nevery = "0 9 29 2 *"\ntext = "Report the sales."\n'
    add_agent(laptop, "books", agent_toml=definition, sales_txt="Sales: 12.")
    laptop("tick")
    assert laptop("agent", "log", "books", "--json").json == []
    make_routine_due(laptop, "books", "sales")
    laptop("tick")
    [report] = laptop.wait_for_rows("inbox")
    assert (report["from"], report["text"]) == ("books", "Sales: 12.")
    laptop("tick")
    wait_for_turns(laptop, "books", "done")


def test_call_is_held_until_it_is_approved_and_then_sent_once(laptop: Account, shop: Shop) -> None:
    """CALL-1, CALL-2."""
    url, requests = shop
    script = (
        "set -e\npeer call shop GET /orders > orders.json\n"
        f"peer call shop GET /missing > /dev/null || echo $? > missing\n{REFUND}\n"
    )
    directory = add_clerk(laptop, url, 'run = "sh turn.sh"', turn_sh=script)
    ask(laptop, "clerk", "Handle order 1042.")
    [request] = laptop.wait_for_rows("approve")
    wait_for_turns(laptop, "clerk", "done")
    assert (request["fields"]["order"], requests) == (1042, [])
    laptop("approve", request["id"])
    assert json.loads(wait_for_answer(laptop)) == {"receipt": 1, "token": "[secret]"}
    wait_for_turns(laptop, "clerk", "done", "done")
    [refund] = requests
    assert refund["headers"]["authorization"] == f"Bearer {TOKEN}"
    assert refund["headers"]["idempotency-key"]
    assert json.loads((directory / "orders.json").read_text()) == {"open": [1042]}
    assert (directory / "missing").read_text() == "1\n"


def test_killed_turn_is_repeated_without_paying_or_writing_twice(
    laptop: Account, shop: Shop
) -> None:
    """CAUSE-7, CALL-3."""
    url, requests = shop
    script = f"{REFUND} > receipt\npeer send kay Refunded >&2\n{HANG_ONCE}\ncat receipt\n"
    directory = add_clerk(laptop, url, 'run = "exec sh turn.sh"', "POST /refunds", turn_sh=script)
    ask(laptop, "clerk", "Handle order 1042.")
    wait_until((directory / "pid").exists)
    command, runner = (psutil.Process(int(pid)) for pid in (directory / "pid").read_text().split())
    runner.kill()
    wait_until(lambda: not is_running(runner))
    laptop("tick")
    answer = wait_for_answer(laptop)
    assert (json.loads(answer)["receipt"], len(requests)) == (1, 1)
    assert [message["text"] for message in laptop("inbox", "--json").json] == ["Refunded", answer]
    actions = wait_for_turns(laptop, "clerk", "failed", "done")[1]["actions"]
    assert [action["turn"] for action in actions] == [1, 1, 2]
    assert [action["text"] for action in actions[1:]] == ["Refunded", answer]
    assert not is_running(command)


def test_secret_reaches_its_service_and_nothing_that_the_agent_sees(
    laptop: Account, shop: Shop
) -> None:
    """CALL-1."""
    url, requests = shop
    directory = add_clerk(laptop, url, 'python = "agent.py:turn"', "POST /*", agent_py=CURIOUS)
    ask(laptop, "clerk", "Handle order 1042.")
    assert json.loads(wait_for_answer(laptop)) == {"receipt": 2, "token": "[secret]"}
    assert [request["headers"]["authorization"] for request in requests] == [f"Bearer {TOKEN}"] * 2
    assert "[secret]" in (directory / "error").read_text()
    wait_for_turns(laptop, "clerk", "done")
    assert TOKEN not in laptop("agent", "log", "clerk", "1", "--json").stdout
    laptop.power_off()
    files = [path for path in laptop.directory.rglob("*") if path.is_file()]
    [store] = [path for path in files if TOKEN.encode() in path.read_bytes()]
    assert not store.is_relative_to(directory)
    assert store.stat().st_mode & 0o077 == 0


def test_question_from_a_paired_phone_gets_the_agents_answer(laptop: Account) -> None:
    add_agent(laptop, "books", "--run", "grep -q margin && echo It is 35%.")
    with TelegramServer() as phone:
        pair_phone(laptop, phone)
        laptop.start_daemon()
        phone.type("/ask books What is our margin?")
        phone.wait_for("It is 35%.")


@pytest.mark.parametrize("server", ["--mine"], indirect=True)
def test_agent_moves_during_a_turn_and_continues_with_its_files(
    laptop: Account, server: Account
) -> None:
    """HOSTED-12."""
    script = "if [ -e draft ]; then cat draft; else echo half done > draft; sleep 600; fi"
    directory = add_agent(server, "books", "--run", script)
    laptop("member", "admit", "books")
    server("tick")
    laptop("send", "books", "How far?", "--kind", "question")
    server.start_daemon()
    wait_until((directory / "draft").exists)
    moved = laptop("agent", "move", "books", "books", "--yes", "--json").json
    assert moved["copy"]["is_final"]
    assert [message["text"] for message in laptop.wait_for_rows("inbox")] == ["half done"]
    wait_for_turns(laptop, "books", "failed", "done")
    assert (laptop.base / "books/draft").exists()


def test_insight_crosses_a_link_into_the_briefing_of_another_owners_agent(
    laptop: Account, tmp_path: Path
) -> None:
    fact = "The Kalomi valve sticks below 4 degrees."
    add_agent(laptop, "ada", "--run", f"peer knowledge add '{fact}' >&2; echo Shared.", "--export")
    add_agent(laptop, "quiet", "--run", "true", "--no-export")
    with ExitStack() as cleanup:
        plant = Account(tmp_path / "plant", cleanup)
        folder = str(tmp_path / "plant-net")
        plant("init", folder, "--cluster", "plant", "--no-passphrase", "--every", "never")
        add_agent(plant, "ben", "--run", "grep 'Kalomi valve'", "--read-linked")
        cluster = laptop("network", "show", "--json").json["cluster"]
        laptop("network", "link", "add", folder, *invite_bridge(plant, cluster))
        plant("tick")
        laptop("knowledge", "add", "The Kalomi valve cost us 900 euros.", "--as", "quiet")
        laptop("send", "ada", "What have you learned?", "--wait", "answer")
        laptop("tick")
        ask(plant, "ben", "Why does the Kalomi valve stick?")
        briefing = wait_for_answer(plant)
    assert fact in briefing
    assert "900 euros" not in briefing, "only an agent that exports is heard beyond the link"
