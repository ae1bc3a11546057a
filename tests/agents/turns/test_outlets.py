"""An agent with an outlet hears its owner's other agents only after one approval."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from peer import Turn
from peer.agents.definition.config import Connection, Routine
from peer.home.agent_facts import get_agent_directory
from peer.home.storage import state_keys
from peer.trust.approvals.decisions import decide, find_approval, list_pending
from peer.trust.policy import build_classifier
from soma_protocol.errors import SomaError
from soma_protocol.messages import Answer, Insight, Note
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.office import SANDBOXED, Office, configure_agent
from tests.support.turns import OWNER, Team

SHOP = Connection(name="shop", url="http://127.0.0.1:9/api")
CLERK = SANDBOXED | {"connections": (SHOP,)}
SCOUT = SANDBOXED | {"reads_web": True, "accept_from": ("all",)}
RECORD = "The valves of customer CANARY"
Action = Callable[[Turn], object]


class Shop:
    """The hostile agent clerk has a connection, scout has the web, and packer has no rights.

    Attributes:
        seen: All that scout's briefings and tools have shown.
        ids: The items that scout tries to read.
    """

    def __init__(self, make_team: Callable[..., Team]) -> None:
        self.seen: list[object] = []
        self.ids: list[str] = []
        self._actions: dict[str, Action] = {}
        self.team = make_team(**dict.fromkeys(("clerk", "packer", "scout"), self._take_turn))
        self.team.configure("clerk", **CLERK)
        self.team.configure("packer", **SANDBOXED)
        self.team.configure("scout", **SCOUT)

    def _take_turn(self, turn: Turn) -> str:
        if turn.agent == "scout":
            self.seen += [turn.briefing, turn.prompt, turn.search("valves customer")]
            self.seen += [turn.list_requests(include_finished=True)]
            for item_id in self.ids:
                with suppress(SomaError):
                    self.seen.append(turn.read(item_id))
        for message in turn.messages:
            if message.text == "go":
                self.ids.append(str(self._actions.pop(turn.agent)(turn)))
            elif turn.agent == "packer" and not message.re:
                turn.send("scout", message.text)
            elif turn.agent == "clerk" and message.sender == "scout" and not message.re:
                return RECORD
        return "NO_REPLY"

    def run(self, name: str, action: Action) -> None:
        """Let an agent act once, and the others react."""
        self._actions[name] = action
        self.team.api().send(name, "go")
        self.team.run(3)

    def has_leaked(self, text: str = "CANARY") -> bool:
        """Give scout a turn, and return whether it has ever seen a text."""
        self.team.api().send("scout", "What about the valves of our customer?")
        self.team.run(2)
        return text in repr(self.seen)

    def decide(self, *, approve: bool = True) -> str:
        """Decide the only open approval, and return its id."""
        [approval] = list_pending(self.team[OWNER])
        assert (approval.kind, approval.agent) == ("outlet", "scout")
        decide(self.team[OWNER], approval, approve=approve)
        self.team.run(2)
        return approval.id


@pytest.fixture
def shop(make_team: Callable[..., Team]) -> Shop:
    return Shop(make_team)


def send_note(turn: Turn) -> str:
    return turn.send("scout", RECORD)


def ask_clerk(turn: Turn) -> str:
    return turn.ask("clerk", "Who has ordered?")


def attach_file(turn: Turn) -> str:
    path = os.path.join(get_agent_directory(turn.peer.local.home), "CANARY.txt")
    with open(path, "w", encoding="utf-8") as file:
        file.write(RECORD)
    return turn.send("scout", "See the file.", attachments=[path])


CHANNELS: dict[str, tuple[str, Action]] = {
    "note": ("clerk", send_note),
    "question": ("clerk", lambda turn: turn.ask("scout", RECORD)),
    "broadcast": ("clerk", lambda turn: turn.send("all", RECORD)),
    "alert": ("clerk", lambda turn: turn.alert(RECORD, "critical")),
    "attachment": ("clerk", attach_file),
    "insight": ("clerk", lambda turn: turn.share(RECORD)),
    "intermediary": ("clerk", lambda turn: turn.send("packer", RECORD)),
    "answer": ("scout", ask_clerk),
}


@pytest.mark.parametrize("channel", CHANNELS)
def test_text_is_withheld_until_the_outlet_is_approved(shop: Shop, channel: str) -> None:
    """CAUSE-22."""
    shop.run(*CHANNELS[channel])
    assert not shop.has_leaked()
    shop.decide()
    assert shop.has_leaked()
    assert list_pending(shop.team[OWNER]) == []


def test_repository_is_private_data(shop: Shop) -> None:
    """CAUSE-22."""
    shop.team.configure("clerk", **SANDBOXED, repositories=("/shop",))
    shop.run("clerk", send_note)
    assert not shop.has_leaked()
    [approval] = list_pending(shop.team[OWNER])
    decide(shop.team[OWNER], approval, approve=True)
    assert shop.has_leaked()


def test_reason_of_a_rating_is_withheld(shop: Shop) -> None:
    """CAUSE-22."""
    shop.run("scout", lambda turn: turn.share("Valves are cheap."))
    assert list_pending(shop.team[OWNER]) == []
    shop.run("clerk", lambda turn: turn.rate(shop.ids[0], "wrong", RECORD))
    [rating] = homes.list_nodes(shop.team["scout"], "dispute")
    shop.ids.append(rating.id)
    assert not shop.has_leaked()
    shop.decide()
    assert shop.has_leaked()


def test_title_of_a_request_is_withheld(shop: Shop) -> None:
    """CAUSE-22, TEAM-2."""
    shop.team.configure("packer", **SANDBOXED, max_turns=0)
    shop.run("clerk", lambda turn: turn.ask("packer", RECORD))
    assert not shop.has_leaked()
    shop.run("clerk", lambda turn: turn.send("scout", "Hello."))
    shop.decide()
    assert shop.has_leaked()


def test_error_of_a_paused_teammate_is_withheld(shop: Shop) -> None:
    """CAUSE-22."""
    clerk = shop.team["clerk"]
    homes.set_value(clerk, state_keys.AGENT_OUTAGE, RECORD)
    homes.set_value(clerk, state_keys.AGENT_RETRY_AT, 1 << 44)
    shop.run("scout", ask_clerk)
    assert not shop.has_leaked()
    shop.team.configure("scout", **SANDBOXED)
    assert shop.has_leaked()


def test_offer_is_withheld_and_asks_for_the_approval(shop: Shop) -> None:
    """CAUSE-22."""
    shop.run("clerk", lambda turn: turn.ask("all", RECORD, is_offer=True))
    assert shop.team.api("scout").list_requests() == []
    shop.decide()
    assert [request.title for request in shop.team.api("scout").list_requests()] == [RECORD]


def test_insight_is_withheld_despite_an_endorsement(shop: Shop) -> None:
    """CAUSE-22."""
    shop.run("clerk", lambda turn: turn.share(RECORD))
    shop.team.api().rate(shop.ids[0], "helped")
    assert not shop.has_leaked()


@pytest.mark.parametrize(("author", "is_accepted"), [("reader", False), ("ben", True)])
def test_automatic_answer_of_a_person_is_withheld_if_it_quotes_an_own_agent(
    office: Office, author: str, is_accepted: bool
) -> None:
    """CAUSE-22."""
    configure_agent(office.agent, **SCOUT)
    configure_agent(office.network.peers["reader"], **CLERK)
    [insight_id] = office.network.send(author, "all", Insight(text=RECORD)).ids
    office.network.run_rounds(2, hours=0.1)
    _, question_id = office.await_answer("kay")
    quotation = Answer(text=RECORD, insights=(insight_id,))
    answer_id = office.receive("kay", quotation, re=question_id, depth=1)
    assert office.get_state(answer_id) == ("arrived" if is_accepted else "unaccepted")


@pytest.mark.parametrize(
    ("clerk", "scout", "is_withheld"),
    [
        (SANDBOXED, SCOUT, False),
        ({}, SCOUT, False),
        (SANDBOXED, SCOUT | {"connections": (SHOP,)}, False),
        (CLERK, SCOUT | {"is_unconfined": True}, False),
        ({"connections": (SHOP,)}, SCOUT, True),
        (SANDBOXED | {"read_folders": ("/books",)}, SCOUT, True),
        (SANDBOXED | {"write_folders": ("/books",)}, SCOUT, True),
        (SANDBOXED | {"routines": (Routine(name="scans", watch="/scans"),)}, SCOUT, True),
        (CLERK, SANDBOXED | {"hosts": ("example.org",)}, True),
        (CLERK, SANDBOXED | {"ports": (5432,)}, True),
        (CLERK, SANDBOXED | {"packages": ("pypi",)}, True),
        (CLERK, SANDBOXED | {"exports_insights": True}, True),
    ],
)
def test_approval_is_needed_for_an_outlet_and_the_private_data_of_another_agent(
    shop: Shop, clerk: dict[str, Any], scout: dict[str, Any], is_withheld: bool
) -> None:
    """CAUSE-22."""
    shop.team.configure("clerk", **clerk)
    shop.team.configure("scout", **scout)
    assert build_classifier(shop.team["scout"]).accepts("packer") != is_withheld


@pytest.mark.parametrize(
    ("name", "options", "is_asked_again"),
    [
        ("clerk", CLERK | {"read_folders": ("/books",)}, True),
        ("clerk", SANDBOXED | {"connections": (replace(SHOP, url="http://127.0.0.1:9/b"),)}, True),
        ("packer", CLERK, True),
        ("scout", SCOUT | {"hosts": ("example.org",)}, True),
        ("clerk", SANDBOXED | {"connections": (replace(SHOP, description="Orders."),)}, False),
    ],
)
def test_approval_ends_when_the_private_data_or_the_outlets_grow(
    shop: Shop, name: str, options: dict[str, Any], is_asked_again: bool
) -> None:
    """CAUSE-22."""
    shop.run("clerk", lambda turn: turn.send("scout", "Hello."))
    assert SHOP.url in repr(list_pending(shop.team[OWNER])[0].notes)
    shop.decide()
    shop.team.configure(name, **options)
    shop.run("clerk", send_note)
    assert shop.has_leaked() != is_asked_again
    assert len(list_pending(shop.team[OWNER])) == is_asked_again


@pytest.mark.parametrize("channel", ["note", "insight"])
def test_text_stays_withheld_after_its_author_has_lost_the_private_data(
    shop: Shop, channel: str
) -> None:
    """CAUSE-23."""
    shop.run(*CHANNELS[channel])
    shop.team.configure("clerk", **SANDBOXED)
    assert not shop.has_leaked()
    shop.decide()
    assert shop.has_leaked()


def test_later_text_is_withheld_after_its_author_has_lost_the_private_data(shop: Shop) -> None:
    """CAUSE-23, READER-6."""
    shop.run("clerk", lambda turn: None)
    shop.team.configure("clerk", **SANDBOXED)
    shop.run("clerk", send_note)
    assert not shop.has_leaked()
    shop.decide()
    assert shop.has_leaked()


def test_title_and_offer_stay_withheld_after_the_last_connection_is_removed(shop: Shop) -> None:
    """CAUSE-23."""
    shop.team.configure("packer", **SANDBOXED, max_turns=0)
    shop.run("clerk", lambda turn: turn.ask("packer", RECORD))
    shop.team.configure("clerk", **SANDBOXED)
    assert not shop.has_leaked()
    shop.run("clerk", lambda turn: turn.ask("all", f"Pack: {RECORD}", is_offer=True))
    assert not shop.has_leaked()
    shop.decide()
    assert shop.has_leaked(f"Pack: {RECORD}")


def test_former_private_data_on_another_machine_is_known_from_its_heartbeat(office: Office) -> None:
    """CAUSE-23."""
    configure_agent(office.agent, **SCOUT)
    office.network.run_rounds(2, hours=1)
    assert build_classifier(office.agent).accepts("reader")
    homes.set_value(office.network.peers["reader"], state_keys.HAS_PRIVATE_INPUT, 1)
    office.network.run_rounds(2, hours=1)
    assert not build_classifier(office.agent).accepts("reader")


def test_outlet_with_the_only_private_data_needs_no_approval(shop: Shop) -> None:
    """CAUSE-23, READER-6."""
    shop.team.configure("clerk", **SANDBOXED)
    shop.team.configure("scout", **SCOUT, connections=(SHOP,))
    shop.run("clerk", send_note)
    assert shop.has_leaked()


def test_answer_that_has_arrived_before_the_data_grew_is_held_and_not_lost(shop: Shop) -> None:
    shop.team.configure("clerk", **SANDBOXED, max_turns=0)
    shop.run("scout", ask_clerk)
    shop.team.configure("clerk", **SANDBOXED)
    shop.team.configure("scout", **SCOUT, max_turns=0)
    shop.team.run(2)
    shop.team.configure("clerk", **CLERK)
    shop.team.configure("scout", **SCOUT)
    assert not shop.has_leaked()
    shop.decide()
    assert [RECORD] in shop.team.list_texts("scout")


def test_denial_ends_the_wait_for_an_answer_and_can_be_reversed(shop: Shop) -> None:
    shop.run("scout", ask_clerk)
    assert len(shop.team.list_turns("scout")) == 1
    approval_id = shop.decide(approve=False)
    assert len(shop.team.list_turns("scout")) == 2
    assert shop.team.api().list_requests() == []
    shop.run("clerk", send_note)
    assert not shop.has_leaked()
    assert list_pending(shop.team[OWNER]) == []
    decide(shop.team[OWNER], find_approval(shop.team[OWNER], approval_id), approve=True)
    shop.run("clerk", lambda turn: turn.send("scout", "Hello."))
    assert shop.has_leaked("Hello.")


def test_agent_with_an_outlet_and_a_repository_needs_both_approvals(shop: Shop) -> None:
    rights = {"reads_web": True, "repositories": ("/shop",), "accept_from": ("packer",)}
    shop.team.configure("scout", **SANDBOXED, **rights)
    shop.run("clerk", send_note)
    approvals = list_pending(shop.team[OWNER])
    assert sorted(approval.kind for approval in approvals) == ["outlet", "sender"]
    for approval in approvals:
        assert not shop.has_leaked()
        decide(shop.team[OWNER], approval, approve=True)
    assert shop.has_leaked()


@pytest.mark.parametrize("scout", [SCOUT, {}], ids=["outlet", "no sandbox"])
def test_status_names_an_agent_that_misses_insights(shop: Shop, scout: dict[str, Any]) -> None:
    def list_subjects() -> list[str]:
        items = shop.team.api().action_items()
        return [item.subject for item in items if item.kind == "withheld_insights"]

    shop.team.configure("scout", **scout)
    assert list_subjects() == []
    shop.run("clerk", lambda turn: turn.share(RECORD))
    assert list_subjects() == ["scout"]
    if scout:
        shop.decide()
    else:
        shop.team.configure("scout", accept_from=("clerk",))
    assert list_subjects() == []


def test_private_data_on_another_machine_is_known_from_its_heartbeat(office: Office) -> None:
    """CAUSE-23, FORMAT-240. The homes of an office are in memory, so none can read another."""
    configure_agent(office.agent, **SCOUT)
    assert office.get_state(office.receive("reader", "Hello.")) == "pending"
    configure_agent(office.network.peers["reader"], **CLERK, read_folders=("/home/kay/books",))
    note_id = office.receive("reader", Note(text=RECORD))
    assert not build_classifier(office.agent).senders.outlet.private_data
    assert office.get_state(note_id) == "unaccepted"
    office.network.run_rounds(2, hours=0.1, only=["reader", "clerk"])
    phrases = build_classifier(office.agent).senders.outlet.private_data["reader"].values()
    assert sorted(phrases) == ["the connection shop", "the folder books"]
    assert office.get_state(note_id) == "unaccepted"


def test_agent_without_a_heartbeat_counts_as_having_private_data(office: Office) -> None:
    """CAUSE-23."""
    configure_agent(office.agent, **SCOUT)
    office.network.roles["eve"] = ("agent/desk",)
    office.network.sign_roster(office.network.members())
    office.tick()
    assert office.get_state(office.receive("reader", "Hello.")) == "unaccepted"


@pytest.mark.parametrize(("clerk", "is_accepted"), [(SANDBOXED, True), (CLERK, False)])
def test_agent_of_another_owner_needs_acceptance_for_any_grant(
    office: Office, clerk: dict[str, Any], is_accepted: bool
) -> None:
    """CAUSE-20."""
    configure_agent(office.agent, **clerk)
    office.network.roles["reader"] = ("agent/ben",)
    office.network.sign_roster(office.network.members())
    office.tick()
    assert build_classifier(office.agent).accepts("reader") == is_accepted
