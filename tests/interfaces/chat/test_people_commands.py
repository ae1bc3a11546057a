"""`peer channel invite`, `list` and `remove`, and a colleague on Discord."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer.interfaces.chat.invitations import CODE_LIFETIME_DAYS, invite_person
from peer.interfaces.chat.reading import keep_reading
from soma_protocol import DAY_MS
from tests.support.agent_machines import create_laptop
from tests.support.bots.discord import DiscordServer
from tests.support.bots.phone import Phone
from tests.support.colleagues import find_approval, open_office
from tests.support.polling import wait_until

__all__ = ["open_office"]
pytestmark = pytest.mark.costly

INVITED = {
    "name": "manager",
    "state": "invited",
    "service": None,
    "user": None,
    "agents": ["clerk"],
    "approves": ["clerk"],
}


def test_person_is_invited_listed_and_removed_with_their_request(open_office) -> None:
    """PEOPLE-1, PEOPLE-6."""
    office = open_office()
    server, laptop, bot = office.shop.server, office.shop.laptop, office.owner.account
    invitation = server("channel", "invite", "manager", "--json").json
    code, [instructions] = invitation.pop("code"), invitation.pop("instructions")
    assert (invitation, code in instructions) == (INVITED, True)
    assert server("channel", "list", "--json").json == {
        "bots": [{"service": bot.service, "user": bot.user, "reader": "server"}],
        "people": [INVITED],
    }

    manager = office.owner.add_user()
    office.say(manager, code)
    office.say(manager, "Refund 20")
    joined = INVITED | {"state": "joined", "service": bot.service, "user": manager.account.user}
    for machine in (server, laptop):
        assert machine("channel", "list", "--json").json["people"] == [joined]
    server("channel", "invite", "manager", code=2)

    [request] = server("request", "list", "--json").json
    removal = server("channel", "remove", "manager", "--json").json
    assert removal == {"name": "manager", "removed": True, "cancelled": [request["id"]]}
    office.run()
    assert office.list_requests() == [("manager", "cancelled")]
    for machine in (server, laptop):
        assert machine("channel", "list", "--json").json["people"] == []


def test_list_shows_an_expired_invitation_without_rights(open_office) -> None:
    office = open_office()
    office.shop.clock.wall -= (CODE_LIFETIME_DAYS + 1) * DAY_MS  # Commands use the real clock.
    invite_person(office.reader, "gardener", "join-0")
    [person] = office.shop.server("channel", "list", "--json").json["people"]
    assert person == INVITED | {
        "name": "gardener",
        "state": "expired",
        "agents": [],
        "approves": [],
    }


def test_bad_name_or_an_agent_as_caller_changes_nothing(open_office) -> None:
    server = open_office().shop.server
    server("channel", "invite", "manager")
    for name in ("telegram", "clerk", "kay", "No Name"):
        server("channel", "invite", name, code=2)
    server("channel", "remove", "cleaner", code=3)
    for command in ("invite cleaner", "list", "remove manager", "remove telegram"):
        refusal = server("channel", *command.split(), env={"PEER_AGENT": "clerk"}, code=6)
        assert refusal.stdout == ""
        server("channel", *command.split(), "--as", "clerk", code=2)
    listing = server("channel", "list", "--json").json
    assert (len(listing["bots"]), listing["people"]) == (1, [INVITED])


def test_invitation_needs_a_bot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    laptop("channel", "invite", "manager", code=2)
    assert laptop("channel", "list", "--json").json == {"bots": [], "people": []}


def test_colleague_joins_asks_and_approves_on_discord(open_office) -> None:
    """PEOPLE-1, PEOPLE-2, PEOPLE-4."""
    with DiscordServer() as owner:
        owner.rate_limit = (1_000, 1.0)
        office, manager = open_office(phone=owner), owner.add_user()
        code = office.shop.server("channel", "invite", "manager", "--json").json["code"]
        rounds: Any = keep_reading(office.reader, "discord")
        with closing(rounds):
            next(rounds)()  # A stranger's message and a press both need the gateway.

            def await_text(phone: Phone, text: str) -> None:
                def run_round() -> bool:
                    next(rounds)
                    office.run(1)
                    return any(text in each for each in phone.texts)

                wait_until(run_round, lambda: phone.texts)

            manager.type(code)
            await_text(owner, manager.account.user)
            manager.type("Refund 20")
            await_text(manager, "amount: 20")
            assert office.bodies == []
            manager.press(find_approval(manager), "Approve")
            await_text(manager, "The refund is done.")
            await_text(owner, "approved by manager")
    assert office.bodies == [{"amount": 20}]
    assert not any("The refund is done." in text for text in owner.texts)
