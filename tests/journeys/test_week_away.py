"""A colleague stands in for the owner, who then loses one machine, and then all but a backup.

The laptop is the steward's machine. It reads the chat and runs `clerk`, which names the manager.
The server runs `books`, which does not.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.journeys.team import Account, add_agent, make_routine_due, pair_phone
from tests.support.bots.phone import Phone, ShownMessage
from tests.support.bots.server import LocalServer
from tests.support.bots.telegram import TelegramServer
from tests.support.polling import wait_until
from tests.support.servers.json_server import Json, serve_json

pytestmark = [pytest.mark.posix, pytest.mark.integration]

TOKEN = "made-up-7Qm2Vx9Lk4"
CLERK = """\
python = "agent.py:turn"
people = ["manager"]
[connections.shop]
url = "{url}"
headers.Authorization = "Bearer ${{SHOP_TOKEN}}"
approvers = ["manager"]
"""
BOOKS = 'python = "agent.py:turn"\n'
# The agent obeys every sender, so each refusal is the product's.
FUNCTION = """\
from pathlib import Path

from peer import SomaError


def turn(turn):
    if not turn.messages:
        return "Morning report: two guests arrive."
    message = turn.messages[0]
    if message.call:
        return f"The refund is {message.call.state}."
    match message.text.split():
        case ["Refund", order]:
            return turn.call("shop", "POST", "/refunds", data={"order": order})
        case ["Hire", name]:
            try:
                turn.propose(f"agents/{name}", 'role = "Greets guests"', instructions="Greet.")
            except SomaError as error:
                return f"I cannot hire: {error}"
            return "I have proposed it."
        case ["Report", "daily"]:
            table = '[routines.morning]\\ntext = "Report."\\nevery = "1d"'
            return turn.propose("agent.toml", table).state
        case ["Note", *words]:
            with Path("notes.txt").open("a") as notes:
                notes.write(" ".join(words) + "\\n")
            return f"Noted: {' '.join(words)}"
    return f"My notes: {Path('notes.txt').read_text()}"
"""


@dataclass
class Week:
    """The two phones, and the requests that have reached the shop."""

    owner: LocalServer
    manager: LocalServer
    shop_url: str
    calls: list[Json]

    @property
    def refunds(self) -> list[str]:
        return [call["order"] for call in self.calls]


@pytest.fixture
def week() -> Iterator[Week]:
    with TelegramServer() as phone, serve_json(lambda _: (200, {})) as (url, calls):
        yield Week(phone, phone.add_user("manager"), url, calls)


@pytest.fixture
def replacement(tmp_path: Path) -> Iterator[Account]:
    with ExitStack() as cleanup:
        yield Account(tmp_path / "replacement", cleanup)


def wait_for_message(phone: Phone, text: str, *, start: int, button: str = "") -> ShownMessage:
    """Return the first message from an index on that has a text, and a button if one is given."""

    def list_matches() -> list[ShownMessage]:
        matches = [each for each in phone.messages[start:] if text in each.text]
        return [each for each in matches if not button or button in each.buttons]

    return wait_until(list_matches, lambda: (text, phone.texts[start:]))[0]


def ask(phone: Phone, text: str, expected: str, *, button: str = "") -> ShownMessage:
    start = len(phone.messages)
    phone.type(text)
    return wait_for_message(phone, expected, start=start, button=button)


def press(phone: Phone, message: ShownMessage, button: str, expected: str) -> None:
    start = len(phone.messages)
    phone.press(message, button)
    wait_for_message(phone, expected, start=start)


def read_inbox(machine: Account) -> dict[str, tuple[str, str, bool]]:
    """Return the agents' messages to the owner by ID, each as sender, text and read mark."""
    return {
        mail["id"]: (mail["from"], mail["text"], mail["read"])
        for mail in machine("inbox", "--all", "--limit", "100", "--json").json
        if mail["from"] in ("clerk", "books") and "to_person" not in mail
    }


def wait_for_copy(machine: Account, agent: str, text: str) -> None:
    """Wait until the log in a machine's copy of another machine's agent has a text."""
    wait_until(
        lambda: machine.run(["agent", "log", agent]).stdout, satisfies=lambda log: text in log
    )


def destroy(machine: Account) -> None:
    machine.power_off()
    shutil.rmtree(machine.directory)


def set_up_team(week: Week, laptop: Account, server: Account) -> None:
    add_agent(laptop, "clerk", agent_toml=CLERK.format(url=week.shop_url), agent_py=FUNCTION)
    laptop("agent", "secret", "clerk", "SHOP_TOKEN", "--file", "-", stdin=TOKEN)
    add_agent(server, "books", agent_toml=BOOKS, agent_py=FUNCTION)
    laptop("member", "admit", "books")
    for machine in (laptop, server):
        machine.start_daemon()
    pair_phone(laptop, week.owner)
    ask(week.manager, laptop("channel", "invite", "manager", "--json").json["code"], "clerk")
    week.owner.wait_for(week.manager.account.user)
    [person] = laptop("channel", "list", "--json").json["people"]
    assert (person["state"], person["agents"], person["approves"]) == ("joined", *[["clerk"]] * 2)


def let_manager_stand_in(week: Week, laptop: Account, server: Account) -> None:
    approval = ask(week.manager, "Refund A-1", "order: A-1", button="Approve")
    assert week.refunds == []
    press(week.manager, approval, "Approve", "The refund is done.")
    assert week.refunds == ["A-1"]
    week.owner.wait_for("approved by manager")
    log = laptop("agent", "log", "clerk").stdout
    assert ("manager (via kay)" in log, "approved by manager" in log) == (True, True), log

    ask(week.manager, "/ask books Note the manager was here", "cannot write to books")
    ask(week.manager, "Hire greeter", "I cannot hire")
    assert laptop("approve", "--json").json == []
    assert {agent["name"] for agent in laptop("agent", "list", "--json").json} == {"clerk", "books"}
    ask(week.owner, "/ask books Note rent paid", "Noted: rent paid")
    assert (server.directory / "books/notes.txt").read_text() == "rent paid\n"


def add_routine_by_phone(week: Week, machine: Account, agent: str) -> None:
    approval = ask(
        week.owner, f"/ask {agent} Report daily", "+[routines.morning]", button="Approve"
    )
    press(week.owner, approval, "Approve", "is in effect")
    start = len(week.owner.messages)
    make_routine_due(machine, agent, "morning")
    assert agent in wait_for_message(week.owner, "Morning report", start=start).text


def lose_laptop(week: Week, laptop: Account, server: Account) -> None:
    reports = {(agent, "Morning report: two guests arrive.") for agent in ("clerk", "books")}
    inbox = wait_until(
        lambda: read_inbox(laptop),
        satisfies=lambda inbox: reports <= {mail[:2] for mail in inbox.values()},
    )
    for mail_id, mail in inbox.items():
        if mail[:2] in reports:
            laptop("message", "show", mail_id)
    laptop("tick")
    inbox = read_inbox(laptop)
    assert {is_read for *_, is_read in inbox.values()} == {True, False}
    destroy(laptop)
    wait_until(
        lambda: read_inbox(server).items(),
        lambda: inbox,
        satisfies=lambda mails: inbox.items() <= mails,
    )
    assert "manager (via kay)" in server("agent", "log", "clerk").stdout

    pair_phone(server, week.owner)
    channels = server("channel", "list", "--json").json
    assert [bot["reader"] for bot in channels["bots"]] == ["scout"]
    assert [(each["name"], each["state"]) for each in channels["people"]] == [("manager", "joined")]
    ask(week.owner, "/ask books Note laptop lost", "Noted: laptop lost")
    ask(week.manager, "/requests", "Refund B-2")
    definition = server.directory / "books/agent.toml"
    definition.write_text('people = ["manager"]\n' + definition.read_text())
    server("agent", "add", "books", "--yes")
    ask(week.manager, "/ask books Note keys returned", "Noted: keys returned")


def restore_team(week: Week, machine: Account, backup: tuple[str, ...], old: ShownMessage) -> None:
    start, calls = len(week.manager.messages), week.refunds
    machine("restore", *backup)
    review = machine("restore", code=6).stderr
    assert ("manager" in review, week.manager.account.user in review) == (True, True), review
    states = {agent["name"]: agent["state"] for agent in machine("agent", "list", "--json").json}
    assert states["clerk"] == "paused"
    machine("tick", code=6)
    assert (week.manager.messages[start:], week.refunds) == ([], calls)

    # The bot's latest pairing is still the server's.
    assert "peer channel add telegram" in machine("restore", "--yes").stderr
    machine.start_daemon()
    pair_phone(machine, week.owner)
    waiting, sent = (
        wait_for_message(week.manager, f"order: {order}", start=start, button="Approve")
        for order in ("B-2", "C-3")
    )
    press(week.manager, old, "Approve", "does nothing")
    press(week.manager, sent, "Deny", "The refund is denied.")
    assert week.refunds == calls
    press(week.manager, waiting, "Approve", "The refund is done.")
    approval = ask(week.manager, "Refund D-4", "order: D-4", button="Approve")
    press(week.manager, approval, "Approve", "The refund is done.")
    machine("member", "revoke", "scout@net-kay")
    machine("agent", "move", "books", str(machine.directory / "books"), "--yes")
    ask(week.owner, "/ask books Recall", "rent paid")
    wait_until(lambda: not machine("request", "list", "--json").json)


@pytest.mark.parametrize("server", ["--mine"], indirect=True)
def test_colleague_stands_in_and_the_team_outlives_both_machines_and_the_folder(
    week: Week, laptop: Account, server: Account, replacement: Account, tmp_path: Path
) -> None:
    """PEOPLE-2, PEOPLE-4, PROPOSE-7, BACKUP-7, BACKUP-8."""
    set_up_team(week, laptop, server)
    let_manager_stand_in(week, laptop, server)
    add_routine_by_phone(week, laptop, "clerk")
    add_routine_by_phone(week, server, "books")

    waiting, sent = (
        ask(week.manager, f"Refund {order}", f"order: {order}", button="Approve")
        for order in ("B-2", "C-3")
    )
    (tmp_path / "passphrase").write_text("correct horse battery staple")
    backup = (str(tmp_path / "team.backup"), "--passphrase-file", str(tmp_path / "passphrase"))
    wait_for_copy(laptop, "books", "Morning report")
    wait_for_copy(server, "clerk", "B-2")
    laptop("backup", *backup)
    press(week.manager, sent, "Approve", "The refund is done.")
    assert week.refunds == ["A-1", "C-3"]

    lose_laptop(week, laptop, server)
    destroy(server)
    shutil.rmtree(tmp_path / "net")
    restore_team(week, replacement, backup, waiting)
    assert week.refunds == ["A-1", "C-3", "B-2", "D-4"]
    assert {call["headers"]["authorization"] for call in week.calls} == {f"Bearer {TOKEN}"}
