"""The owner adds a routine from the phone, with real processes, and cannot add a grant there."""

from __future__ import annotations

import pytest

from tests.journeys.conftest import laptop
from tests.journeys.team import Account, add_agent, pair_phone
from tests.support.bots.phone import ShownMessage
from tests.support.bots.telegram import TelegramServer
from tests.support.polling import wait_until

__all__ = ["laptop"]

pytestmark = [pytest.mark.integration, pytest.mark.posix]

CLERK = """\
def turn(turn):
    if not turn.messages or turn.messages[0].authority != "owner":
        return "A scan has arrived."
    folder = turn.messages[0].text.split()[-1]
    table = f'[routines.{folder.rpartition("/")[2]}]\\ntext = "File it."\\nwatch = "{folder}"'
    return turn.propose("agent.toml", table).state
"""


def wait_for_approval(phone: TelegramServer, text: str) -> ShownMessage:
    return wait_until(
        lambda: [each for each in phone.messages if each.buttons and text in each.text]
    )[0]


def test_routine_from_the_phone_runs_and_a_grant_waits_for_a_terminal(laptop: Account) -> None:
    """PROPOSE-6, PROPOSE-7."""
    scans, taxes = laptop.directory / "flat/scans", laptop.directory / "taxes"
    scans.mkdir(parents=True)
    taxes.mkdir()
    definition = f'python = "agent.py:turn"\nread = ["{scans.parent}"]\n'
    add_agent(laptop, "clerk", agent_toml=definition, agent_py=CLERK)
    laptop.start_daemon()
    with TelegramServer() as phone:
        pair_phone(laptop, phone)
        phone.type(f"Watch {scans}")
        phone.press(wait_for_approval(phone, "+[routines.scans]"), "Approve")
        phone.wait_for("The change to agent.toml is in effect")
        (scans / "bill.txt").write_text("12 euros")
        phone.wait_for("A scan has arrived.")

        phone.type(f"Watch {taxes}")
        approval = wait_for_approval(phone, "+[routines.taxes]")
        [waiting] = laptop("approve", "--json").json
        assert [*approval.buttons] == ["Deny"]
        assert f"peer approve {waiting['id']}" in approval.text
        phone.press_data(approval, "y" + approval.buttons["Deny"][1:])
        phone.wait_for("a chat cannot approve this")
        phone.type("/approve")
        wait_until(lambda: sum("+[routines.taxes]" in text for text in phone.texts) == 2)
        assert not any("Approve" in message.buttons for message in phone.messages)
        laptop("approve", waiting["id"])
        wait_until(lambda: sum("is in effect" in text for text in phone.texts) == 2)
