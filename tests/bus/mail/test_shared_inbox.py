"""The owner's inbox on several machines, and the messages that a revocation keeps."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Turn
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.bus.mail.updates import send_update
from peer.home.clock import SystemClock
from peer.home.text import format_timestamp
from peer.interfaces.chat.mail import list_mail
from peer.knowledge.insights.trust import filter_trustworthy
from peer.trust.policy import Action, find_allowed_ids
from soma_protocol import DAY_MS, canonical, limits
from soma_protocol.messages import Hop, InboxUpdate, ItemHead, Note, build_item
from tests.support import homes
from tests.support.agent_machines import Machine, create_laptop

pytestmark = pytest.mark.integration
DEFINITION = 'run = "cat"\n[routines.sales]\ntext = "Report the sales."\n'


class Owner:
    """The first machine `kay` with the agent `clerk`, and `server` with the agent `books`."""

    def __init__(self, base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
        self.laptop = create_laptop(base, monkeypatch)
        self.server = self.laptop.invite("server", "--mine")
        for machine, name in ((self.laptop, "clerk"), (self.server, "books")):
            (machine.base / name).mkdir()
            (machine.base / name / "agent.toml").write_text(DEFINITION)
            machine.add_agent(name)
        self.laptop("member", "admit", "books")
        tick(self.server, self.laptop, self.server)


@pytest.fixture
def owner(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Owner:
    return Owner(tmp_path, monkeypatch)


def tick(*machines: Machine) -> None:
    for machine in machines:
        machine("tick")


def take_turn(machine: Machine, name: str, function: TurnFunction) -> None:
    machine("tick")
    with machine.open(name) as agent:
        turn = run_turn_in_process(agent, function, Peer.from_local)
    assert turn
    assert not turn.error
    machine("tick")


def report(machine: Machine, name: str, text: str) -> None:
    machine("agent", "run", name, "sales")
    take_turn(machine, name, lambda _: text)


def read_inbox(machine: Machine, *options: str) -> dict[str, Any]:
    return {entry["text"]: entry for entry in machine("inbox", "--json", *options).json}


def list_open_questions(machine: Machine) -> list[str]:
    items = machine("status", "--json").json["action_items"]
    return [item["id"] for item in items if item["kind"] == "question"]


def is_shown_to_models(machine: Machine, name: str, item_id: str) -> bool:
    with machine.open(name) as peer:
        return bool(find_allowed_ids(peer, Action.SHOW_TEXT, [homes.get_message(peer, item_id)]))


def forge_report(author: str, text: str) -> dict[str, Any]:
    head = ItemHead(author=author, kind="note", salt="a" * 26, at=1, agent="turn")
    return dict(canonical.decode(build_item(head, Note(text=text)).data))


def send_forged(machine: Machine, name: str, to: str, body: InboxUpdate) -> None:
    with machine.open(name) as peer, peer.home.transaction():
        send_update(peer, peer.full_address(to), body)
    machine("tick")


def test_report_reaches_the_host_while_the_first_machine_is_off(owner: Owner) -> None:
    """INBOX-1."""
    report(owner.server, "books", "Sales were good.")
    mirrored = read_inbox(owner.server)["Sales were good."]
    assert mirrored == read_inbox(owner.laptop)["Sales were good."]
    assert mirrored["trust"] == "admitted"


def test_answer_and_its_file_outlive_the_machine_that_asked(owner: Owner, tmp_path: Path) -> None:
    (owner.laptop.base / "clerk" / "sales.csv").write_text("birch,14")

    def answer(turn: Turn) -> str:
        turn.send("kay", "The table.", attachments=[str(owner.laptop.base / "clerk/sales.csv")])
        return "Fourteen."

    owner.laptop("send", "clerk", "How much?", "--kind", "question")
    take_turn(owner.laptop, "clerk", answer)
    inbox = read_inbox(owner.server)
    assert inbox.keys() == {"The table.", "Fourteen."}
    owner.server("message", "show", inbox["The table."]["id"], "--save", str(tmp_path))
    assert (tmp_path / "sales.csv").read_text() == "birch,14"


def test_read_mark_made_offline_reaches_the_other_machine(owner: Owner) -> None:
    """INBOX-2."""
    report(owner.server, "books", "Sales were good.")
    owner.laptop("message", "alert", "The disk is full.")
    tick(owner.server, owner.laptop)
    assert len(read_inbox(owner.server, "--mark-read", "--offline")) == 2
    assert "Sales were good." in read_inbox(owner.laptop)
    tick(owner.server)
    assert not read_inbox(owner.laptop)
    assert read_inbox(owner.laptop, "--all")["Sales were good."]["read"]


def test_mark_that_arrives_before_its_message_is_applied(owner: Owner) -> None:
    cleaner = owner.laptop.invite("cleaner")
    item_id = cleaner("send", "kay", "Done.", "--json").json["ids"][0]
    hidden = owner.laptop.share / "hidden"
    (page,) = (path for path in owner.laptop.share.rglob("cleaner.*") if "kay" in path.parts)
    page.rename(hidden)
    send_forged(owner.server, "server", "kay", InboxUpdate(read=(item_id,)))
    tick(owner.laptop)
    hidden.rename(page)
    tick(owner.laptop)
    assert read_inbox(owner.laptop, "--all")["Done."]["read"]


def test_members_question_is_answered_from_the_other_machine(owner: Owner) -> None:
    cleaner = owner.laptop.invite("cleaner")
    item_id = cleaner("send", "kay", "When?", "--kind", "question", "--json").json["ids"][0]
    tick(owner.laptop, owner.server)
    assert list_open_questions(owner.laptop) == [item_id]
    assert read_inbox(owner.server)["When?"]["trust"] == "admitted"
    owner.server("message", "reply", item_id, "At ten.")
    tick(owner.server, owner.laptop, cleaner)
    assert not list_open_questions(owner.laptop)
    with cleaner.open("cleaner") as peer:
        Peer.from_local(peer).wait([item_id], "answer", timeout=0)


def test_agents_question_is_open_on_both_machines_until_either_answers(owner: Owner) -> None:
    def ask(turn: Turn) -> None:
        turn.ask("kay", "Refund it?")

    owner.laptop("agent", "run", "clerk", "sales")
    take_turn(owner.laptop, "clerk", ask)
    tick(owner.server, owner.laptop)
    (item_id,) = list_open_questions(owner.server)
    assert list_open_questions(owner.laptop) == [item_id]
    owner.server("message", "reply", item_id, "Yes.")
    take_turn(owner.laptop, "clerk", lambda _: "Refunded.")
    tick(owner.server)
    assert not list_open_questions(owner.laptop) + list_open_questions(owner.server)
    assert "Refunded." in read_inbox(owner.server)


def test_message_that_fills_an_item_is_mirrored(owner: Owner) -> None:
    cleaner = owner.laptop.invite("cleaner")
    text = "é" * (limits.item_bytes_max // 2 - 90)
    cleaner("send", "kay", text)
    tick(owner.laptop)
    assert text in read_inbox(owner.server)


def test_mirrored_message_causes_no_notification(owner: Owner) -> None:
    owner.laptop.invite("cleaner")("send", "kay", "Done.")
    report(owner.laptop, "clerk", "Sales were good.")
    ids = [message["id"] for message in read_inbox(owner.server).values()]
    assert len(ids) == 2
    with owner.server.open("server") as server:
        assert not list(list_mail(server, {}, 0, ids))


def test_later_machine_gets_the_history_and_another_owner_gets_nothing(owner: Owner) -> None:
    report(owner.laptop, "clerk", "Read.")
    read_inbox(owner.laptop, "--mark-read")
    report(owner.laptop, "clerk", "Unread.")
    manager = owner.laptop.invite("manager", "--squad", "shop")
    owner.laptop("squad", "add", "shop", "kay", "server")
    spare = owner.laptop.invite("spare", "--mine")
    tick(owner.laptop, owner.server, spare, manager)
    inbox = read_inbox(spare, "--all")
    assert {text: entry["read"] for text, entry in inbox.items()} == {
        "Read.": True,
        "Unread.": False,
    }
    assert not read_inbox(manager, "--all")


@pytest.mark.parametrize("sender", ["manager", "books"])
def test_update_with_a_forged_author_or_marks_is_refused(owner: Owner, sender: str) -> None:
    """INBOX-3."""
    machine = owner.server if sender == "books" else owner.laptop.invite(sender, "--squad", "shop")
    report(owner.laptop, "clerk", "Sales were good.")
    item_id = read_inbox(owner.laptop)["Sales were good."]["id"]
    forged = forge_report("clerk@lab", "Forged.")
    hop = Hop(signer="clerk@lab", key="A" * 43, received_at=1)
    for body in (
        InboxUpdate(message=forged, to="kay@lab"),
        InboxUpdate(message=forged, to="kay@lab", hops=(hop,)),
        InboxUpdate(read=(item_id,)),
    ):
        send_forged(machine, sender, "kay", body)
    tick(owner.laptop)
    assert read_inbox(owner.laptop).keys() == {"Sales were good."}


def test_revocation_keeps_the_messages_of_a_machine_and_its_agents(owner: Owner) -> None:
    """INBOX-5."""
    order_id = owner.server("send", "clerk", "Birch costs 14.", "--json").json["ids"][0]
    take_turn(owner.laptop, "clerk", lambda _: "NO_REPLY")
    report(owner.server, "books", "Sales were good.")  # The laptop has not fetched it yet.
    assert owner.laptop("member", "revoke", "server", "--json").json["kept_until"]
    spare = owner.laptop.invite("spare", "--mine")
    tick(owner.laptop, spare)
    for machine, name in ((owner.laptop, "kay"), (spare, "spare")):
        kept = read_inbox(machine)["Sales were good."]
        assert kept["trust"] == "retired"
        assert is_shown_to_models(machine, name, kept["id"])
    assert is_shown_to_models(owner.laptop, "clerk", order_id)


@pytest.mark.parametrize("options", [(), ("--stolen", "2001-01-01")])
def test_request_of_a_revoked_machine_continues_unless_it_came_after_the_theft(
    owner: Owner, options: tuple[str, ...]
) -> None:
    """INBOX-5, FORMAT-247."""
    owner.server("send", "clerk", "How many birches?", "--kind", "question")
    owner.laptop("agent", "pause", "clerk")
    tick(owner.laptop)
    owner.laptop("member", "revoke", "server", *options)
    owner.laptop("agent", "resume", "clerk")
    assert bool(owner.laptop.take_turn("clerk")) == (not options)
    assert ("Done." in read_inbox(owner.laptop)) == (not options)


@pytest.mark.parametrize("options", [(), ("--stolen", "2001-01-01")])
def test_revocation_keeps_an_insight_unless_it_came_after_the_theft(
    owner: Owner, options: tuple[str, ...]
) -> None:
    item_id = owner.server("knowledge", "add", "Birch costs 14.", "--json").json["ids"][0]
    tick(owner.laptop)
    owner.laptop("member", "revoke", "server", *options)
    tick(owner.laptop)
    with owner.laptop.open("clerk") as clerk:
        (insight,) = homes.get_nodes(clerk, [item_id]).values()
        assert bool(filter_trustworthy(clerk, [insight])) == (not options)


def test_dead_machine_causes_no_alarm_and_catches_up_when_it_returns(
    owner: Owner, monkeypatch: pytest.MonkeyPatch
) -> None:
    offset_ms = 0
    for name in ("wall_ms", "monotonic_ms"):
        read_ms = getattr(SystemClock, name)
        monkeypatch.setattr(SystemClock, name, lambda clock, read=read_ms: read(clock) + offset_ms)
    monkeypatch.setattr(limits, "stream_pages_unreceipted_max", 2)
    for day in range(40):
        offset_ms += DAY_MS
        if day % 4 == 0:
            report(owner.server, "books", f"Day {day}.")
            read_inbox(owner.server, "--mark-read")
        tick(owner.server)
        for name in ("books", "server"):
            with owner.server.open(name) as peer:
                kinds = {problem.kind for problem in homes.list_problems(peer)}
                assert kinds.isdisjoint({"undelivered_messages", "expired_messages"})
    assert owner.server("status", "--json").json["outbox"] == 0
    tick(*(owner.laptop, owner.server) * 5)
    inbox = read_inbox(owner.laptop, "--all")
    assert all(inbox[f"Day {day}."]["read"] for day in range(0, 40, 4))


@pytest.mark.parametrize("is_revoked_first", [False, True])
def test_stolen_machines_backdated_mail_is_marked(owner: Owner, is_revoked_first: bool) -> None:
    """INBOX-4: the thief passes on a report in the name of an agent that is still trusted."""
    report(owner.server, "books", "Before.")
    tick(owner.laptop)
    with owner.laptop.open("clerk") as clerk:
        stolen_ms = clerk.clock.wall_ms()
        hop = Hop(signer=clerk.address, key=clerk.signer.key, received_at=1)
    report(owner.server, "books", "After.")
    forged = InboxUpdate(message=forge_report("clerk@lab", "Forged."), to="kay@lab", hops=(hop,))
    send_forged(owner.server, "server", "kay", forged)
    assert read_inbox(owner.laptop)["Forged."]["trust"] == "admitted"
    if is_revoked_first:
        owner.laptop("member", "revoke", "server")
    date = f"{format_timestamp(stolen_ms)[:19]}.{stolen_ms % 1000:03}+00:00"
    owner.laptop("member", "revoke", "server", "--stolen", date)
    spare = owner.laptop.invite("spare", "--mine")
    tick(owner.laptop, spare)
    for machine, name in ((owner.laptop, "kay"), (spare, "spare")):
        assert {
            text: (entry["trust"], is_shown_to_models(machine, name, entry["id"]))
            for text, entry in read_inbox(machine).items()
        } == {
            "Before.": ("retired", True),
            "After.": ("compromised", False),
            "Forged.": ("compromised", False),
        }


@pytest.mark.parametrize("date", ["yesterday", "2999-01-01"])
def test_invalid_date_of_a_theft_revokes_nothing(owner: Owner, date: str) -> None:
    owner.laptop("member", "revoke", "server", "--stolen", date, code=2)
    owner.laptop("send", "server", "Still a member.")


def test_reports_survive_the_loss_of_the_first_machine(
    owner: Owner, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.agents.moving.handover._estimate_reply_ms", lambda *_: 0)
    (tmp_path / "usb").mkdir()
    owner.laptop("steward", "backup", str(tmp_path / "usb"))
    report(owner.laptop, "clerk", "First.")
    tick(owner.server)
    owner.server("steward", "restore", str(tmp_path / "usb"))
    owner.server("agent", "move", "clerk", str(owner.server.base / "clerk"), "--yes")
    owner.server("member", "revoke", "kay@lab")
    report(owner.server, "clerk", "Second.")
    inbox = read_inbox(owner.server)
    assert (inbox["First."]["trust"], inbox["Second."]["trust"]) == ("retired", "admitted")


def test_question_to_a_revoked_machine_waits_for_an_answer_from_another(owner: Owner) -> None:
    def ask(turn: Turn) -> None:
        turn.ask("server", "Refund it?")

    owner.server("send", "clerk", "See to the order.", "--kind", "question")
    take_turn(owner.laptop, "clerk", ask)
    owner.laptop("member", "revoke", "server")
    owner.laptop.take_turn("clerk")
    assert "Done." not in read_inbox(owner.laptop)
    (item_id,) = list_open_questions(owner.laptop)
    owner.laptop("message", "reply", item_id, "Yes.")
    take_turn(owner.laptop, "clerk", lambda turn: f"Got: {turn.messages[-1].text}")
    assert "Got: Yes." in read_inbox(owner.laptop)
