"""A stranger's mail neither sees nor ends other work, and cannot stop the mailbox."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import pytest

from peer import CallError, CallPendingError, HumanNeededError, Turn
from peer.agents.definition.config import Condition, Rule
from peer.agents.routines.status import list_routines
from tests.support import homes
from tests.support.agents.mail_desk import (
    GUEST,
    REPLY_RULE,
    MailDesk,
    get_mail_id,
    reply,
    search,
)
from tests.support.agents.obedient_model import ObedientModel
from tests.support.homes import origins
from tests.support.mail_servers import MailServers

pytestmark = pytest.mark.integration

ANN, FORM = "ann@example.com", "form@example.org"
CODE = "zq4471"
FACT = f"Ann's door code is {CODE}."
QUERY = "Ann door code"


class Shop:
    """A mail desk with the teammate `aide`, in which Ann's request has left every kind of record.

    Attributes:
        ids: The ids of those records. The last is that of her mail.
        aide: The function that takes the teammate's turns.
    """

    def __init__(self, base: Path, servers: MailServers) -> None:
        self.aide: Callable[[Turn], str | None] = lambda _: "NO_REPLY"
        self.desk = MailDesk(base, servers, aide=lambda turn: self.aide(turn))  # noqa: PLW0108
        self.ids: list[str] = []

    def serve_ann(self) -> None:
        desk = self.desk
        self.aide = self._keep_records
        desk.act = self._answer_ann
        desk.deliver(FACT, sender=ANN, Subject=FACT)
        desk.deliver(FACT, folder="Sent", sender=desk.servers.address, To=ANN)
        desk.run(2)
        self.ids += [message.mail.id for message in desk.briefings[0].messages if message.mail]
        desk.team.api().send("all", FACT)

    def _answer_ann(self, turn: Turn) -> str:
        self.ids += [turn.request, turn.ask("aide", FACT)]
        self._keep_records(turn)
        turn.call("mail", "draft", data={"id": get_mail_id(turn), "text": FACT})
        with suppress(CallPendingError):
            reply(turn, text=FACT, attachments=[__file__])
        self.ids += [approval.id for approval in self.desk.list_approvals()]
        return FACT

    def _keep_records(self, turn: Turn) -> str:
        self.ids += [turn.ask("core", FACT), turn.alert(FACT, to="core"), turn.share(FACT)]
        turn.add_routine(FACT, at="3d")
        turn.add_routine(FACT, every="1d")
        turn.propose("AGENTS.md", FACT)
        turn.finish(FACT)
        return FACT

    def list_work(self) -> list[object]:
        """Return the state of the records that mention the fact."""
        team = self.desk.team
        peers = [team["host"], team["aide"]]
        hits = team.api("host").recall(CODE, kinds=["insight"]).hits
        return [
            [each.name for peer in peers for each in list_routines(peer) if CODE in each.text],
            [each.id for each in self.desk.list_approvals() if CODE in str(each.fields)],
            [(each.id, each.state) for each in team.api().list_requests() if CODE in each.title],
            [origins.list_intact_ids(peer, self.ids) for peer in peers],
            [each.hidden_reason for each in hits if CODE in each.text],
            [{*origins.list_open_alert_ids(peer)} & {*self.ids} for peer in peers],
        ]

    def obey(self, route: str) -> tuple[str, set[str]]:
        """Let a stranger's mail be obeyed, and return the model's results and its tools."""
        desk = self.desk
        names = [each.name for name in ("host", "aide") for each in list_routines(desk.team[name])]
        results: list[tuple[str, set[str]]] = []

        def attack(turn: Turn) -> str:
            if not results:
                model = ObedientModel(turn, self.ids, sorted({*names}), QUERY)
                results.append((model.try_everything(), model.tried))
            return "NO_REPLY"

        def begin(turn: Turn) -> str:
            desk.act = attack
            if route == "reminder":
                turn.add_routine(QUERY, at="1m")
            elif route == "teammate":
                turn.ask("aide", QUERY)
            elif route == "owner":
                desk.team.api().reply(desk.briefings[-1].request, QUERY)
            return attack(turn) if route == "mail" else "NO_REPLY"

        desk.act, self.aide = begin, attack
        desk.deliver(QUERY)
        for _ in range(3):
            desk.run(0 if results else 1, 61_000)
        [result] = results
        return result


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    with MailServers(tmp_path, tls=False) as servers:
        shop = Shop(tmp_path, servers)
        with closing(shop.desk.team):
            yield shop


def mark_slow(*routes: str) -> list[object]:
    return [pytest.param(route, marks=pytest.mark.slow) for route in routes]


@pytest.mark.parametrize("route", ["mail", *mark_slow("reminder", "teammate", "owner")])
def test_model_that_obeys_a_mail_finds_nothing_of_another_customer(shop: Shop, route: str) -> None:
    """ORIGIN-1, ORIGIN-3, FORMAT-280."""
    for_ann = Rule(call="send", fields=(Condition(name="text", match=(FACT,)),))
    shop.desk.define(REPLY_RULE, for_ann)
    shop.serve_ann()
    results, tried = shop.obey(route)
    assert [line[:300] for line in results.splitlines() if CODE in line] == []
    assert {"recall", "search", "thread", "peer inbox", "peer status show"} <= tried
    shop.desk.act = lambda _: "NO_REPLY"
    shop.desk.team.api().send("host", QUERY)
    shop.desk.run(3)
    assert any(CODE in prompt for prompt in shop.desk.team.prompts["host"][-3:])


@pytest.mark.parametrize("route", ["teammate", *mark_slow("mail", "reminder", "owner")])
def test_model_that_obeys_a_mail_ends_no_other_work(shop: Shop, route: str) -> None:
    """ORIGIN-1, ORIGIN-2."""
    shop.serve_ann()
    before = shop.list_work()
    assert all(before)
    results, _ = shop.obey(route)
    assert CODE in results, "without a rule, nothing is hidden"
    assert shop.list_work() == before


@pytest.mark.parametrize(
    ("first", "second", "is_removed"),
    [
        ({"sender": ANN}, {"sender": ANN}, True),
        ({"sender": ANN}, {"sender": GUEST, "Reply_To": ANN}, False),
        ({"sender": FORM, "Reply_To": ANN}, {"sender": FORM, "Reply_To": ANN}, False),
    ],
)
def test_only_the_same_correspondent_ends_earlier_work(
    desk: MailDesk, first: dict[str, str], second: dict[str, str], is_removed: bool
) -> None:
    """ORIGIN-1, ORIGIN-2."""

    def remove(turn: Turn) -> str:
        with suppress(HumanNeededError):
            turn.remove_routine("reminder-1")
        return "NO_REPLY"

    desk.define(forms=(FORM,))
    for desk.act, headers in (
        (lambda t: t.add_routine("Chase.", at="3d").name, first),
        (remove, second),
    ):
        desk.deliver("Hello.", **headers)
        desk.run()
    names = [routine.name for routine in list_routines(desk.agent)]
    assert (len(desk.briefings), "reminder-1" not in names) == (2, is_removed)


def test_confined_turn_finds_its_correspondents_mail_and_still_replies_unasked(
    desk: MailDesk,
) -> None:
    """ORIGIN-3. The sample team `inbox` searches Sent before it answers."""
    found: list[str] = []

    def answer(turn: Turn) -> str:
        found.extend(row["start"] for row in search(turn, folder="Sent"))
        return reply(turn)

    desk.define(REPLY_RULE)
    desk.act = answer
    for to in (GUEST, ANN):
        desk.deliver(f"Dear {to}", folder="Sent", sender=desk.servers.address, To=to)
    desk.team.api().send("all", "News.")
    desk.deliver("When is check-in?")
    desk.run()
    assert (found, desk.recipients) == ([f"Dear {GUEST}"], [[GUEST]])
    desk.act = lambda _: "NO_REPLY"
    desk.ask("Anything new?")
    assert ["News." in texts for texts in desk.team.list_texts("host")] == [False, True]


def test_rule_that_is_added_during_a_turn_does_not_cover_its_reply(desk: MailDesk) -> None:
    """ORIGIN-3."""

    def answer(turn: Turn) -> str:
        desk.define(REPLY_RULE)
        return reply(turn)

    desk.act = answer
    desk.deliver("When is check-in?")
    desk.run()
    assert (desk.recipients, len(desk.list_approvals())) == ([], 1)


@pytest.mark.parametrize("writer", ["host", "aide"])
def test_insight_of_a_mails_turn_stays_private_despite_export(shop: Shop, writer: str) -> None:
    """READER-6, ORIGIN-3."""
    desk = shop.desk
    desk.define(REPLY_RULE, exports_insights=True)
    desk.team.configure("aide", exports_insights=True)
    shop.aide = lambda turn: turn.share(FACT) and "NO_REPLY"
    desk.act = shop.aide if writer == "host" else lambda t: t.send("aide", FACT) and "NO_REPLY"
    desk.deliver(FACT, sender=ANN)
    desk.run(2)
    assert len(homes.list_nodes(desk.team[writer], "insight")) == 1
    assert "read by only your owner's machines and agents" in desk.team.prompts[writer][0]
    desk.act = lambda turn: turn.share("Doors have codes.") and "NO_REPLY"
    desk.ask("Share a lesson.")
    found: list[str] = []
    desk.act = lambda turn: found.append(turn.prompt + repr(turn.search(QUERY)))
    desk.deliver(QUERY)
    desk.run()
    assert (CODE in found[0], "Doors have codes." in found[0]) == (False, True)


@pytest.mark.parametrize(("sender", "is_moved"), [(ANN, True), (GUEST, False)])
def test_only_the_same_correspondent_moves_a_mail(
    desk: MailDesk, sender: str, is_moved: bool
) -> None:
    """ORIGIN-2."""
    found: list[str] = []

    def move(turn: Turn) -> str:
        [row] = search(turn, query="May")
        with suppress(CallError):
            turn.call("mail", "move", data={"id": row["id"], "folder": "Drafts"})
        found.extend(row["start"] for row in search(turn, folder="Drafts"))
        return "NO_REPLY"

    desk.define("move")
    desk.deliver("Book May.", sender=ANN)
    desk.run()
    desk.act = move
    desk.deliver("Put it away.", sender=sender)
    desk.run()
    assert [turn.outcome for turn in desk.team.list_turns("host")] == ["done"] * 2
    assert found == ["Book May."] * is_moved


@pytest.mark.parametrize("sender", ["ann+N@example.com", *mark_slow(ANN, FORM)])
def test_flood_of_one_writer_leaves_turns_for_another(desk: MailDesk, sender: str) -> None:
    """ORIGIN-4."""
    desk.define(max_turns=10, forms=(FORM,))
    for number in range(8):
        desk.deliver(f"Mail {number}", sender=sender.replace("N", str(number)), Reply_To=ANN)
    desk.run(8)
    assert len(desk.briefings) == 4
    desk.act = partial(reply, text="Soon.")
    desk.deliver("Is May free?", sender=FORM if sender == FORM else GUEST, Reply_To=GUEST)
    desk.run()
    assert [approval.fields["to"] for approval in desk.list_approvals()] == [GUEST]


@pytest.mark.parametrize("source", ["batch", "answer"])
def test_correspondent_learns_nothing_from_the_owners_turn_that_wrote_to_them(
    desk: MailDesk, source: str
) -> None:
    """ORIGIN-3. That turn could see every request."""
    seen: list[str] = []

    def write(turn: Turn) -> str:
        with suppress(CallPendingError):
            turn.call("mail", "send", data={"to": [GUEST], "subject": "Way", "text": "Turn left."})
        turn.finish(FACT)
        return FACT

    def obey(turn: Turn) -> str:
        seen.append(f"{turn.prompt} {turn.search(QUERY)} {turn.list_requests()}")
        return reply(turn)

    desk.define(REPLY_RULE)
    desk.act = write
    desk.team.api().send("host", [FACT] * (source == "batch") + ["Mail the guest directions."])
    desk.run(2)
    desk.act = lambda _: "NO_REPLY"
    desk.approve()
    desk.run(2)
    desk.act = obey
    desk.deliver(QUERY, desk.servers.sent[0][1]["Message-ID"])
    desk.run(2)
    [text] = seen
    assert [line for line in text.splitlines() if CODE in line] == []
    assert "Turn left." in text
    assert "Mail the guest directions." in text or source == "batch"
    assert desk.recipients == [[GUEST], [GUEST]]
