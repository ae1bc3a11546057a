"""Colleagues talk to an agent through the owner's bot, and decide its calls."""

from __future__ import annotations

import shutil
from contextlib import closing

import pytest

from peer import Peer, Turn
from peer.bus.mail.approvals import build_decision, decide_shown_approval
from peer.bus.mail.send import send_items
from peer.home.local_peer import LocalPeer
from peer.interfaces.chat.invitations import CODE_LIFETIME_DAYS, remove_person
from peer.interfaces.chat.sync import sync_notifications
from peer.interfaces.views.action_items import list_action_items
from peer.trust.approvals.decisions import decide, list_pending, list_rules
from peer.trust.people import list_joined
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Control, Question
from tests.support.colleagues import DEFINITION, Office, find_approval, open_office

__all__ = ["open_office"]
pytestmark = pytest.mark.costly
on_either_machine = pytest.mark.parametrize("is_remote", [False, True])


def count_texts(phone, text: str) -> int:
    return sum(text in each for each in phone.texts)


def list_names(peer: LocalPeer) -> list[str]:
    return [person.name for person in list_joined(peer)]


def test_code_works_once_and_only_until_it_expires(open_office) -> None:
    """PEOPLE-1."""
    office = open_office()
    replaced, code, late = (office.invite(name) for name in ("manager", "manager", "cleaner"))
    first, second = office.owner.add_user("first"), office.owner.add_user("second")
    assert office.say(second, replaced) == []
    first.type(f"/start {code}")
    first.type("Hello.")
    assert office.say(second, code) == []
    assert count_texts(first, "manager (teammate): Hello.") == 1
    assert count_texts(office.owner, first.account.user) == 1
    office.shop.clock.advance(CODE_LIFETIME_DAYS * DAY_MS)
    assert office.say(second, late) == office.say(second, "Hello.") == []
    assert list_names(office.shop.kay) == list_names(office.shop.host) == ["manager"]
    for name in ("manager", "server", "clerk", "No Name"):
        with pytest.raises(UsageError):
            office.invite(name)


@on_either_machine
def test_each_person_gets_only_their_own_answers_and_questions(open_office, is_remote) -> None:
    """PEOPLE-2, PEOPLE-3."""
    office = open_office(is_remote=is_remote)
    manager, cleaner = office.join("manager"), office.join("cleaner")
    phones = (office.owner, manager, cleaner)
    office.say(manager, "Good morning.")
    assert [count_texts(each, "manager (teammate): Good morning.") for each in phones] == [0, 1, 0]
    office.say(manager, "Tell kay")
    office.say(manager, "Tell server")
    office.say(office.owner, "Tell cleaner")
    assert [count_texts(each, "arrive early") for each in phones] == [2, 0, 1]

    office.say(office.owner, "Ask cleaner")
    assert [count_texts(each, "flat clean?") for each in phones] == [0, 0, 1]
    question = cleaner.messages[-1]
    office.say(manager, "It is not.", reply_to=question)  # A crafted reply to another's chat.
    assert office.list_requests().count((office.reader.name, "waiting")) == 1
    office.say(cleaner, "It is spotless.")
    assert count_texts(office.owner, "cleaner (teammate): It is spotless.") == 1
    for machine in (office.shop.host, office.shop.kay):
        texts = [message.text for message in Peer.from_local(machine).inbox(offline=True)]
        assert not any("Good morning" in text or "flat clean?" in text for text in texts)
        assert all(item.kind != "question" for item in list_action_items(machine))
    log = office.shop.server("agent", "log", "clerk").stdout
    assert f"manager (via {office.reader.name})" in log


def test_person_reaches_no_other_agent_request_or_command(open_office) -> None:
    """PEOPLE-2, PEOPLE-3."""
    office = open_office()
    shop = office.shop
    shop.server.add_agent("books")
    shop.laptop("member", "admit", "books")
    cleaner = office.join("cleaner")
    office.say(office.owner, "/ask clerk Refund 70 CONFIDENTIAL")
    [request] = shop.server("request", "list", "--json").json
    approval = find_approval(office.owner)
    commands = ["/ask books Hello", "/pause", "stop", "/status", "/rules", "/requests", "/approve"]
    commands += [f"/requests cancel {request['id'][:8]}", f"/reply {request['id'][:8]} More"]
    for text in [*commands, f"/approve {request['waiting_for'][0]['id']}"]:
        cleaner.type(text)
    for data in approval.buttons.values():
        cleaner.press_data(cleaner.messages[0], data)
    # A machine that signs for a person cannot give them more than the agent's definition does.
    send_items(shop.host, ["books"], [Question(text="Hello")], from_person="cleaner")
    orders = [Control(action="pause"), Control(action="cancel", request=request["id"])]
    send_items(shop.host, ["clerk"], orders, from_person="cleaner")
    office.run()
    assert shop.server.take_turn("books") == []
    assert shop.server("request", "show", request["id"], "--json").json["state"] == "waiting"
    assert [row["state"] for row in shop.server("agent", "list", "--json").json] == ["idle"] * 2
    assert (office.bodies, list_rules(shop.host)) == ([], [])
    assert not any("CONFIDENTIAL" in text or "amount" in text for text in cleaner.texts)


@on_either_machine
def test_approver_corrects_and_approves_and_the_others_are_told(open_office, is_remote) -> None:
    """PEOPLE-4, PEOPLE-5."""
    office = open_office(is_remote=is_remote)
    manager, cleaner = office.join("manager"), office.join("cleaner")
    office.say(cleaner, "Refund 500 CONFIDENTIAL")
    shown, owners = find_approval(manager), find_approval(office.owner)
    assert ({*owners.buttons} - {*shown.buttons}, "CONFIDENTIAL" in shown.text) == (
        {"Always"},
        False,
    )
    assert not any(message.buttons for message in cleaner.messages)
    manager.press_data(shown, owners.buttons["Always"])
    manager.press(shown, "Edit")
    [*_, corrected] = office.say(manager, "amount=300")
    manager.press(corrected, "Approve")
    office.owner.press(owners, "Deny")
    office.run(4)
    assert (office.bodies, list_rules(office.shop.host)) == ([{"amount": 300}], [])
    assert count_texts(cleaner, "The refund is done.") == 1
    assert count_texts(office.owner, "approved by manager") == 1
    assert count_texts(manager, "needs no decision") == 0
    turns = office.shop.server("agent", "log", "clerk", "--json").json
    decisions = {action.get("decision") for turn in turns for action in turn["actions"]}
    assert decisions == {None, "approved by manager"}


def test_late_decision_of_an_approver_has_no_effect_and_they_are_told(open_office) -> None:
    """PEOPLE-5."""
    office = open_office(is_remote=True)
    manager = office.join("manager")
    office.say(office.owner, "Refund 500")
    manager.press(find_approval(manager), "Approve")
    sync_notifications(office.reader)
    decide(office.shop.host, *list_pending(office.shop.host), approve=False)
    office.run()
    assert office.bodies == []
    assert (count_texts(manager, "denied by the owner"), count_texts(manager, "no effect")) == (
        1,
        1,
    )
    assert count_texts(office.owner, "no effect") == 0


@on_either_machine
def test_host_refuses_a_rule_or_a_decision_of_an_unnamed_person(open_office, is_remote) -> None:
    """PEOPLE-4."""
    office = open_office(is_remote=is_remote)
    office.say(office.owner, "Refund 500")
    [approval] = list_pending(office.shop.host)
    for person, always in (("cleaner", False), ("manager", True)):
        decision = build_decision(approval, approve=True, always=always)
        if is_remote:
            send_items(office.reader, ["server"], [decision], from_person=person)
            continue
        with pytest.raises((NotFoundError, UsageError)):
            decide_shown_approval(office.reader, "server", decision, lambda: None, person)
    office.run()
    assert (office.bodies, len(list_pending(office.shop.host))) == ([], 1)


def test_removal_on_another_machine_ends_access_and_open_requests(open_office) -> None:
    """PEOPLE-6."""
    office = open_office()
    manager = office.join("manager")
    office.say(office.owner, "Refund 500")
    shown = find_approval(manager)
    office.say(manager, "Refund 20")
    assert len(remove_person(office.shop.kay, "manager")[0]) == 1
    office.run()
    count = len(manager.messages)
    manager.press(shown, "Approve")
    office.say(manager, "Refund 30")
    office.say(office.owner, "Refund 40")
    assert (office.bodies, manager.messages[count:]) == ([], [])
    assert office.list_requests() == [("manager", "cancelled"), *[("server", "waiting")] * 2]

    def tell(turn: Turn) -> None:
        with pytest.raises(NotFoundError):
            turn.send("manager", "Are you there?")

    office.shop.ask("Tell manager", tell)


@pytest.mark.parametrize("options", [(), ("--stolen", "2001-01-01")])
def test_people_of_a_revoked_machine_stay_unless_they_joined_after_the_theft(
    open_office, options
) -> None:
    office = open_office()
    office.shop.clock.wall -= DAY_MS  # The revocation takes its time from the real clock.
    office.join("manager")
    office.shop.laptop("member", "revoke", "server", *options)
    office.shop.tick(office.shop.kay)
    assert list_names(office.shop.kay) == ([] if options else ["manager"])


def test_new_holder_of_a_name_does_not_answer_the_question_to_the_former(open_office) -> None:
    office = open_office()
    office.join("cleaner")
    office.say(office.owner, "Ask cleaner")
    remove_person(office.reader, "cleaner")
    successor = office.join("cleaner")
    decide(office.shop.host, list_pending(office.shop.host)[0], approve=True)
    [answer] = office.say(successor, "Hello.")[-1:]
    assert "cleaner (teammate): Hello." in answer.text
    assert count_texts(office.owner, "Hello.") == 0


@pytest.mark.parametrize("is_remote", [pytest.param(False, marks=pytest.mark.slow), True])
def test_new_person_with_an_old_name_has_no_right_until_the_owner_approves(
    open_office, is_remote: bool
) -> None:
    """PEOPLE-10."""
    office = open_office(is_remote=is_remote)
    first = office.join("manager")
    office.say(office.owner, "Refund 500")
    buttons = find_approval(first).buttons
    remove_person(office.reader, "manager")
    second = office.join("manager")
    office.say(second, "Hello.")
    office.say(second, "/approve")
    second.press_data(second.messages[-1], buttons["Approve"])
    send_items(office.reader, ["clerk"], [Question(text="Hello.")], from_person="manager")
    office.run()
    assert [count_texts(second, text) for text in ("500", "Hello.")] == [0, 0]
    assert office.bodies == []
    [approval] = [each for each in list_pending(office.shop.kay) if "manager" in each.summary]
    decide(office.shop.kay, approval, approve=True)
    office.run()
    assert "manager (teammate): Hi." in office.say(second, "Hi.")[-1].text
    second.press(find_approval(second), "Approve")
    office.run()
    assert office.bodies == [{"amount": 500}]


@pytest.mark.slow
def test_person_who_is_invited_again_with_the_same_account_keeps_the_rights(open_office) -> None:
    """PEOPLE-10."""
    office = open_office()
    cleaner = office.join("cleaner")
    remove_person(office.reader, "cleaner")
    office.say(cleaner, office.invite("cleaner"))
    assert "cleaner (teammate): Hello." in office.say(cleaner, "Hello.")[-1].text


def test_agent_add_warns_of_each_persons_rights_and_of_an_unknown_name(open_office) -> None:
    office = open_office()
    office.invite("manager")
    (office.shop.directory / "agent.toml").write_text(f"max_turns = 9\n{DEFINITION}")
    result = office.shop.server("agent", "add", "clerk", "--yes")
    output = " ".join((result.stdout + result.stderr).split())
    for phrase in ("can learn all", "approve ANY call to shop", "channel invite cleaner"):
        assert phrase in output
    assert "channel invite manager" not in output


def test_person_cancels_their_own_request(open_office) -> None:
    office = open_office(is_remote=True)
    cleaner = office.join("cleaner")
    office.say(cleaner, "Refund 20")
    [listing] = office.say(cleaner, "/requests")
    office.say(cleaner, f"/requests cancel {listing.text[:8]}")
    assert office.list_requests() == [("cleaner", "cancelled")]


def test_blocked_person_delays_no_other_chat_and_the_owner_is_warned(open_office) -> None:
    office = open_office()
    manager = office.join("manager")
    manager.is_blocked = True
    office.say(office.owner, "Refund 500")
    assert "Approve" in find_approval(office.owner).buttons
    assert "notification" in [item.kind for item in list_action_items(office.reader)]


def open_member(office: Office, name: str):
    machine = office.shop.laptop.invite(name)
    office.others.append(office.shop.open(machine, name))
    office.run(1)
    return machine, closing(office.others[-1].home)


def test_member_with_a_machine_asks_and_approves_only_where_it_is_named(open_office) -> None:
    """PEOPLE-2, PEOPLE-4, PEOPLE-5."""
    office = open_office()
    (manager, first), (guest, second) = open_member(office, "manager"), open_member(office, "guest")
    with first, second:
        for machine in (manager, guest):
            machine("send", "clerk", "Refund 500", "--kind", "question")
        forged = Question(text="Refund 600")
        send_items(office.others[1], ["clerk"], [forged], from_person="manager")
        office.run()
        assert office.list_requests() == [("manager", "waiting")]
        assert guest("approve", "--json").json == []
        [shown] = manager("approve", "--json").json
        [approval] = list_pending(office.shop.host)
        send_items(office.others[1], ["server"], [build_decision(approval, approve=True)])
        manager("approve", shown["id"], "--always", code=2)
        office.run()
        assert office.bodies == []
        manager("approve", shown["id"], "--set", "amount=300")
        office.run(4)
        assert office.bodies == [{"amount": 300}]
        [answer] = [each for each in manager("inbox", "--json").json if each["kind"] == "answer"]
        assert [action["outcome"] for action in answer["actions"]] == ["done"]
        assert count_texts(office.owner, "approved by manager") == 1

        office.say(office.owner, "Refund 70")
        assert len(manager("approve", "--json").json) == 1
        office.define(DEFINITION.replace('approvers = ["manager"]', ""))
        office.run()
        assert manager("approve", "--json").json == []
        assert len(list_pending(office.shop.host)) == 1


@pytest.mark.parametrize("was_member", [pytest.param(False, marks=pytest.mark.slow), True])
def test_new_member_with_an_old_name_has_no_right_until_the_owner_approves(
    open_office, was_member: bool
) -> None:
    """PEOPLE-10."""
    office = open_office()
    if was_member:
        former, closer = open_member(office, "manager")
        with closer:
            office.others.clear()
        office.shop.laptop("member", "revoke", "manager")
        shutil.rmtree(former.base)
    else:
        office.join("manager")
        remove_person(office.reader, "manager")
    manager, closer = open_member(office, "manager")
    with closer:
        office.say(office.owner, "Refund 500")
        manager("send", "clerk", "Refund 600", "--kind", "question")
        office.run()
        assert manager("approve", "--json").json == []
        assert office.list_requests() == [("server", "waiting")]
        [approval] = [each for each in list_pending(office.shop.host) if each.kind == "holder"]
        decide(office.shop.host, approval, approve=True)
        manager("send", "clerk", "Refund 700", "--kind", "question")
        office.run()
        amounts = [each["fields"]["amount"] for each in manager("approve", "--json").json]
        assert sorted(amounts) == [500, 700]
