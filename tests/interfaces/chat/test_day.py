"""A day from the phone alone, with real processes, while the laptop is off."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.journeys.conftest import laptop, server
from tests.journeys.team import Account, add_agent, make_routine_due, pair_phone
from tests.support.bots.discord import DiscordServer
from tests.support.bots.phone import ShownMessage
from tests.support.bots.server import LocalServer
from tests.support.bots.telegram import TelegramServer
from tests.support.polling import wait_until
from tests.support.processes import find_processes
from tests.support.servers.json_server import serve_json

__all__ = ["laptop", "server"]

pytestmark = [pytest.mark.integration, pytest.mark.posix]

BOOKS = """\
import pathlib, subprocess

def turn(turn):
    if not turn.messages:
        return "Sales were **612** euros."
    if not pathlib.Path("begun").exists():
        pathlib.Path("begun").touch()
        subprocess.run(["sleep", "616"])
    return "The margin is 35%."
"""
CLERK = """\
import pathlib, subprocess

def turn(turn):
    message = turn.messages[0]
    if message.call:
        return "The money is on its way."
    if message.sender == "books":
        return f"Books says: {message.text}"
    assert message.authority == "owner"
    if message.attachments:
        return f"I see {pathlib.Path(message.attachments[0]).read_text()}."
    if "margin" in message.text:
        turn.ask("books", message.text)
    elif "Refund" in message.text:
        turn.call("shop", "POST", "/refunds", data={"order": 1042})
    elif "From now on" in message.text:
        turn.propose("AGENTS.md", "Offer a voucher first.")
    elif "Count" in message.text:
        subprocess.run(["sleep", "617"])
    else:
        return "My rules: " + pathlib.Path("AGENTS.md").read_text()
"""
RUNNER = 'python = "agent.py:turn"\n'


@pytest.fixture(params=[TelegramServer, DiscordServer])
def phone(request: pytest.FixtureRequest) -> Iterator[LocalServer]:
    with request.param() as service:
        yield service


def wait_for_request(phone: LocalServer, text: str) -> ShownMessage:
    return wait_until(
        lambda: [each for each in phone.messages if each.buttons and text in each.text]
    )[0]


@pytest.mark.parametrize("server", ["--mine"], indirect=True)
def test_day_from_the_phone_survives_kills(
    phone: LocalServer, laptop: Account, server: Account
) -> None:
    with serve_json(lambda request: (200, {})) as (url, refunds):
        routine = '[routines.report]\nevery = "1d"\ntext = "Report the sales."\n'
        connection = f'[connections.shop]\nurl = "{url}"\n'
        add_agent(server, "books", agent_toml=RUNNER + routine, agent_py=BOOKS)
        add_agent(server, "clerk", agent_toml=RUNNER + connection, agent_py=CLERK)
        for name in ("books", "clerk"):
            laptop("member", "admit", name)
        laptop.power_off()
        server.start_daemon()
        pair_phone(server, phone)

        make_routine_due(server, "books", "report")
        phone.wait_for("Sales were **612** euros.")
        phone.type("/ask clerk What is our margin?")
        wait_until(lambda: find_processes("616", HOME=server.directory))
        server.power_off()
        server.start_daemon()
        phone.wait_for("Books says: The margin is 35%.")
        phone.send_photo(b"a broken vase")
        phone.wait_for("I see a broken vase.")

        phone.type("Refund order 1042.")
        request = wait_for_request(phone, "order: 1042")
        approval = request.buttons["Approve"]
        server.power_off()
        phone.type("From now on, offer a voucher first.")
        assert refunds == []
        server.start_daemon()
        proposal = wait_for_request(phone, "+Offer a voucher first.")
        wait_until(lambda: phone.has_listener)
        phone.press_data(request, approval)
        phone.press_data(request, approval)
        phone.wait_for("The money is on its way.")
        phone.press(proposal, "Approve")
        wait_until(lambda: not proposal.buttons)

        phone.type("Count the stock.")
        wait_until(lambda: find_processes("617", HOME=server.directory))
        phone.type("stop")
        wait_until(lambda: not find_processes("617", HOME=server.directory))
        phone.type("What are your rules?")
        assert "Offer a voucher first." in phone.wait_for("My rules:").text
        assert len(refunds) == 1
        for text in ("Sales were", "Books says", "I see", "The money"):
            assert sum(text in each for each in phone.texts) == 1
