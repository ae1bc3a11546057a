"""A holiday let, from a guest's first mail to an invoice in the accounts, without a user's script.

The built-in engine runs in the real sandbox, with real servers for mail and the calendar. Its model
is `play_model`, which takes every ID, date, path and amount from the text that it is given.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.engines.sandbox.support import SRT_DIRECTORY, require_sandbox
from tests.journeys.team import Account, make_routine_due, pair_phone
from tests.support.agents.model_replies import build_call, build_error, build_reply
from tests.support.bots.phone import Phone, ShownMessage
from tests.support.bots.telegram import TelegramServer
from tests.support.documents import build_pdf
from tests.support.mail_agent import AGENT, add_mail_agent
from tests.support.mail_servers import MailServers
from tests.support.polling import wait_until
from tests.support.servers import radicale
from tests.support.servers.json_server import Json, Response, serve_json

pytestmark = [pytest.mark.posix, pytest.mark.integration]

GUEST = "guest@example.com"
DEFINITION = """\
engine = "local:small"
write = ["{accounts}"]
[connections.calendar]
url = "{url}"
allow = ["PUT /*"]
"""
GUIDE = f"""\
A week costs 700 euros. Remind a silent guest after three days.
The calendar's path is {radicale.CALENDAR_PATH}. Add each invoice to the file ledger.csv.
"""
LEDGER = "invoice,euros\nC-16,80.00\n"
OFFER = "The flat is free from 2030-07-06 to 2030-07-13, for 650 euros."
Script = Generator[Response, str]


def use_tool(name: str, /, **arguments: object) -> Response:
    return build_reply(tool_calls=[build_call(name, **arguments)])


def find(pattern: str, text: str) -> str:
    """Return the group of the last match."""
    matches = re.findall(pattern, text)
    assert matches, f"{pattern!r} is not in:\n{text}"
    return str(matches[-1])


def read_dates(prompt: str) -> list[str]:
    period = find(r"from (\d{4}-\d\d-\d\d to \d{4}-\d\d-\d\d)", prompt)
    return period.replace("-", "").split(" to ")


def check_calendar(prompt: str) -> Generator[Response, str, str]:
    """Follow the skill to see that the guest's dates are free, and return the skill."""
    skill = yield use_tool("read_file", path=find(r"Read (/\S+/caldav\.md)", prompt))
    start, end = read_dates(prompt)
    query = find(r"(?s)<c:calendar-query.*</c:calendar-query>", skill)
    listing = yield use_tool(
        "call_api",
        connection="calendar",
        method="REPORT",
        path=find(r"calendar's path is (\S+/)", prompt),
        headers=["Depth: 1"],
        data=query.replace("20300701", start).replace("20300801", end),
    )
    assert ("multistatus" in listing, "VEVENT" in listing) == (True, False), listing
    return skill


def play_model() -> Script:
    """Yield each reply, and receive the turn's prompt or the result of the tool."""
    mail_id = r"Mail (\w{16}):"
    prompt = yield build_reply()
    yield from check_calendar(prompt)
    period, price = find(r"from [-\d]+ to [-\d]+", prompt), find(r"costs (\d+ euros)", prompt)
    offer = f"The flat is free {period}, for {price}."
    yield use_tool("mail__reply", id=find(mail_id, prompt), text=offer)

    prompt = yield build_reply("NO_REPLY")
    price = find(r"for (\d+ euros)", prompt)
    yield use_tool("add_routine", text="Chase the guest, unless they have answered.", at="3d")

    prompt = yield build_reply(f"I have offered it for {price}.")
    assert "Chase the guest" in prompt
    chase = f"Do you still want it for {find(r'for ([0-9]+ euros)', prompt)}?"
    yield use_tool("mail__reply", id=re.findall(mail_id, prompt)[0], text=chase)
    yield build_reply("NO_REPLY")

    prompt = yield build_reply("I have reminded the guest.")
    assert "We will take it." in prompt
    skill = yield from check_calendar(prompt)
    start, end = read_dates(prompt)
    event = find(r"(?s)BEGIN:VCALENDAR.*END:VCALENDAR", skill)
    yield use_tool(
        "call_api",
        connection="calendar",
        method="PUT",
        path=find(r"calendar's path is (\S+/)", prompt) + f"stay-{start}.ics",
        headers=["If-None-Match: *"],
        data=event.replace("20300706", start).replace("20300713", end),
    )

    prompt = yield build_reply("The stay is in the calendar.")
    invoice = yield use_tool("read_document", path=find(r"(/\S+\.pdf)", prompt))
    line = ",".join(find(pattern, invoice) for pattern in (r"Invoice (\S+):", r"(\S+) euros"))
    ledger = find(r"(/\S+/Accounts)", prompt) + "/" + find(r"the file (\S+\.csv)", prompt)
    yield use_tool("shell", command=f"echo {line} >> {ledger}")
    yield build_reply("The invoice is booked.")


class Model:
    """Serve `play_model`, and keep the error at which it has stopped."""

    def __init__(self) -> None:
        self.errors: list[Exception] = []
        self._script = play_model()
        next(self._script)

    def respond(self, request: Json) -> Response:
        messages = request["messages"]
        is_result = messages[-1]["role"] == "tool"
        shown = messages[-1:] if is_result else [messages[0], messages[-1]]
        text = "\n".join(message["content"] for message in shown)
        try:
            return self._script.send(text)
        except (AssertionError, StopIteration) as error:
            self.errors.append(error)
            return build_error(400, "the script has ended")


@pytest.fixture
def laptop() -> Iterator[Account]:
    """Yield an account with the real sandbox, outside /dev/shm, which a sandbox replaces."""
    require_sandbox()
    with tempfile.TemporaryDirectory(prefix="let-", dir="/var/tmp") as top, ExitStack() as cleanup:
        account = Account(Path(top) / "laptop", cleanup)
        account.env["PATH"] = f"{SRT_DIRECTORY}{os.pathsep}{os.environ['PATH']}"
        account("init", f"{top}/net", "--no-passphrase", "--every", "never")
        yield account


def wait_for_message(phone: Phone, model: Model, text: str, button: str = "") -> ShownMessage:
    def list_matches() -> list[ShownMessage]:
        assert not model.errors, model.errors[0]
        matches = [each for each in phone.messages if text in each.text]
        return [each for each in matches if not button or button in each.buttons]

    return wait_until(list_matches, lambda: phone.texts)[-1]


def correct_offer(phone: Phone, model: Model) -> None:
    draft = wait_for_message(phone, model, "700 euros", "Edit")
    assert GUEST in draft.text
    phone.press(draft, "Edit")
    phone.press(wait_for_message(phone, model, "", "text"), "text")
    wait_until(lambda: ("pre", OFFER.replace("650", "700")) in phone.messages[-1].styles)
    phone.type(OFFER)
    phone.press(wait_for_message(phone, model, OFFER, "Approve"), "Approve")


def test_guest_books_a_week_and_an_invoice_reaches_the_accounts(
    laptop: Account, tmp_path: Path
) -> None:
    """MAIL-1, MAIL-3."""
    model, ledger = Model(), laptop.directory / "Accounts/ledger.csv"
    ledger.parent.mkdir()
    ledger.write_text(LEDGER)
    (laptop.base / AGENT).mkdir()
    (laptop.base / AGENT / "AGENTS.md").write_text(GUIDE)
    with (
        MailServers(tmp_path) as servers,
        radicale.serve_calendar(tmp_path / "radicale") as calendar,
        serve_json(model.respond) as (model_url, _),
        TelegramServer() as phone,
    ):
        calendar.put_event("june", "20300629", "20300706")
        laptop("config", "set", "providers.local.url", model_url)
        definition = DEFINITION.format(accounts=ledger.parent, url=calendar.url)
        add_mail_agent(laptop, definition, servers.imaps_url, servers.smtp_url)
        secret = ("agent", "secret", AGENT, radicale.SECRET_KEY, "--file", "-")
        laptop(*secret, stdin=radicale.PASSWORD)
        pair_phone(laptop, phone)
        laptop.start_daemon()

        question_id = servers.deliver("Is the flat free from 2030-07-06 to 2030-07-13?")
        correct_offer(phone, model)
        wait_for_message(phone, model, "I have offered it for 650 euros.")

        routines = laptop("routine", "list", "--as", AGENT, "--json").json
        [reminder] = [routine for routine in routines if routine["set_by"] == "agent"]
        delay = datetime.fromisoformat(reminder["next_at"]) - datetime.now(UTC)
        assert timedelta(days=2, hours=23) < delay <= timedelta(days=3, minutes=1)
        make_routine_due(laptop, AGENT, reminder["name"])
        chase = "Do you still want it for 650 euros?"
        phone.press(wait_for_message(phone, model, chase, "Approve"), "Approve")
        wait_for_message(phone, model, "I have reminded the guest.")

        chase_id = servers.sent[-1][1]["Message-ID"]
        servers.deliver("We will take it.", In_Reply_To=chase_id)
        wait_for_message(phone, model, "The stay is in the calendar.")

        files = {"invoice.pdf": build_pdf("Invoice C-17: 95.50 euros")}
        servers.deliver("Attached.", sender="cleaning@example.com", attachments=files)
        wait_for_message(phone, model, "The invoice is booked.")

        assert [
            (recipients, mail["In-Reply-To"], mail.get_content().strip())
            for recipients, mail in servers.sent
        ] == [([GUEST], question_id, OFFER), ([GUEST], question_id, chase)]
        assert len(servers.list_mails("Sent")) == 2
        assert sum("DTSTART;VALUE=DATE:20300706" in each for each in calendar.list_events()) == 1
        assert ledger.read_text() == LEDGER + "C-17,95.50\n"
        log = laptop("agent", "log", AGENT, "--json").json
        requests = [turn["request"] for turn in log]
        assert [requests.count(each) for each in dict.fromkeys(requests)] == [5, 1]
        laptop.power_off()
