"""The single decisions about a sandboxed agent's text for a teammate that has more rights."""

from __future__ import annotations

from typing import Any

import pytest

from peer.agents.turns import senders
from peer.bus.mail.sender import load_readable_head
from peer.trust.approvals.kinds import build_approval, store_decision
from peer.trust.governance.muting import set_muted
from peer.trust.policy import Action, allows, build_classifier
from peer.trust.senders import SENDER_KIND, SenderFilter
from soma_protocol.messages import Answer, Body, Completion, Note, Question
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.office import SANDBOXED, Office, configure_agent

NOTE, QUESTION, ANSWER = Note(text="Hello."), Question(text="Price?"), Answer(text="14")
AUTOMATIC: dict[str, Any] = {"depth": 1}
REPOSITORY = SANDBOXED | {"repositories": ("/shop",)}
REPOSITORIES = SANDBOXED | {"repositories": ("/shop", "/books")}


def build_filter(office: Office) -> SenderFilter:
    return build_classifier(office.agent).senders


def decide(office: Office, state: Any, reason: str = "", **details: Any) -> None:
    """Store the owner's decision about reader, as the agent's host does."""
    reader = build_filter(office).find_agent("reader")
    assert reader is not None
    scope = {**build_filter(office).describe_scope(reader), **details}
    approval = build_approval(
        office.agent, SENDER_KIND, "clerk/reader", "Accept?", "", details=scope
    )
    with office.agent.home.transaction():
        store_decision(office.agent, replace(approval, state=state, reason=reason))


@pytest.mark.parametrize(
    ("state", "before", "after", "is_in_effect"),
    [
        ("approved", REPOSITORY, REPOSITORY, True),
        ("approved", REPOSITORIES, REPOSITORY, True),
        ("approved", {}, REPOSITORY, True),
        ("approved", REPOSITORY, REPOSITORY | {"read_folders": ("/books",)}, True),
        ("approved", REPOSITORY, REPOSITORIES, False),
        ("approved", REPOSITORY, {}, False),
        ("denied", REPOSITORY, REPOSITORY, True),
        ("denied", REPOSITORY, {}, True),
    ],
)
def test_approval_covers_the_rights_of_its_time_and_a_denial_covers_all(
    office: Office, state: str, before: dict[str, Any], after: dict[str, Any], is_in_effect: bool
) -> None:
    """CAUSE-21."""
    configure_agent(office.agent, **before)
    decide(office, state)
    configure_agent(office.agent, **after)
    is_accepted = is_in_effect and state == "approved"
    assert len(build_filter(office).list_decisions()) == is_in_effect
    assert build_filter(office).accepts("reader") == is_accepted
    assert ["reader" in text for text in senders.list_grants(office.agent)] == [True] * is_accepted
    omissions = ["from reader;" in text for text in senders.list_omissions(office.agent)]
    assert omissions == [True] * (not is_accepted)


@pytest.mark.parametrize("holder", [["reader", 1], ["ada", 0], ["zoe", 0]])
def test_approval_of_another_agent_or_holder_of_the_name_accepts_nothing(
    office: Office, holder: list[object]
) -> None:
    decide(office, "approved", sender=holder)
    assert not build_filter(office).accepts("reader")


def test_only_other_agents_of_the_cluster_need_acceptance(office: Office) -> None:
    names = ["kay", "clerk", office.agent.address, "nobody", "reader@elsewhere", "reader"]
    assert [build_filter(office).accepts(name) for name in names] == [*[True] * 5, False]
    reader = office.network.peers["reader"]
    assert build_classifier(reader).senders.find_agent("clerk")
    assert build_classifier(office.network.peers["kay"]).accepts("reader")


def test_text_needs_the_acceptance_of_each_author_for_every_guarded_action(office: Office) -> None:
    """CAUSE-21."""
    own_id, held_id = office.receive("kay", NOTE), office.receive("reader", NOTE)
    for action in (Action.SHOW_TEXT, Action.SHOW_REPLY, Action.WAKE):
        assert allows(office.agent, action, "reader")
        assert allows(office.agent, action, "kay", "ben", item_id=own_id)
        assert not allows(office.agent, action, "reader", item_id=held_id)
        assert not allows(office.agent, action, "kay", "reader", item_id=own_id)
        assert not allows(office.agent, action, "reader", "kay", item_id="a" * 52)
    assert allows(office.agent, Action.COUNT_OPINION, "reader", item_id=held_id)


def test_item_says_whether_its_author_had_a_sandbox_and_else_the_heartbeat(office: Office) -> None:
    before = [office.receive("reader", NOTE, **options) for options in ({}, AUTOMATIC)]
    configure_agent(office.network.peers["reader"])
    office.network.run_rounds(2, hours=0.1, only=["reader", "clerk"])
    ids = [None, *before, office.receive("reader", NOTE)]
    assert [build_filter(office).accepts("reader", each) for each in ids] == [
        True,
        False,
        True,
        True,
    ]
    assert build_classifier(office.agent).accepts("reader", item_id=ids[-1])


@pytest.mark.parametrize(
    ("parent", "to", "earlier", "reply", "is_accepted"),
    [
        (QUESTION, "reader", None, (ANSWER, {}), True),
        (QUESTION, "reader", None, (NOTE, {}), True),
        (QUESTION, "reader", None, (QUESTION, {}), False),
        (QUESTION, "ben", None, (ANSWER, {}), False),
        (QUESTION, "reader", (NOTE, {"is_interim": True}), (ANSWER, {}), True),
        (QUESTION, "reader", (NOTE, AUTOMATIC), (ANSWER, {}), True),
        (QUESTION, "reader", (ANSWER, AUTOMATIC), (ANSWER, {}), True),
        (QUESTION, "reader", (Completion(), AUTOMATIC), (ANSWER, {}), False),
        (QUESTION, "reader", (ANSWER, {}), (ANSWER, {}), False),
        (QUESTION, "reader", (ANSWER, {}), (NOTE, AUTOMATIC), True),
        (NOTE, "reader", None, (NOTE, {}), False),
        (NOTE, "reader", None, (NOTE, AUTOMATIC), True),
        (NOTE, "reader", None, (ANSWER, AUTOMATIC), False),
    ],
)
def test_only_notices_and_the_replies_up_to_an_answer_need_no_acceptance(
    office: Office, parent: Body, to: str, earlier: Any, reply: Any, is_accepted: bool
) -> None:
    """CAUSE-20."""
    [parent_id] = office.network.send("clerk", to, parent).ids
    for body, options in filter(None, (earlier, reply)):
        reply_id = office.receive("reader", body, re=parent_id, **options)
    assert build_filter(office).accepts("reader", reply_id) is is_accepted


def test_answer_stays_accepted_whatever_else_its_thread_has(office: Office) -> None:
    ids = [office.network.send("clerk", "reader", QUESTION).ids[0] for _ in range(3)]
    first_id, question_id, last_id = sorted(ids)
    for author, parent_id in (("ben", question_id), ("reader", first_id), ("reader", last_id)):
        office.receive(author, ANSWER, re=parent_id, thread=question_id)
    threads = (question_id, question_id, first_id, last_id)
    replies = [office.receive("reader", ANSWER, re=question_id, thread=each) for each in threads]
    assert [build_filter(office).accepts("reader", each) for each in replies] == [
        True,
        *[False] * 3,
    ]


def test_reply_to_another_peers_question_needs_acceptance(office: Office) -> None:
    question_id = office.receive("ben", QUESTION, "all")
    reply_id = office.receive("reader", ANSWER, re=question_id)
    assert office.get_state(reply_id) == "unaccepted"


@pytest.mark.parametrize("reason", ["", "ask me"])
@pytest.mark.parametrize("to", ["clerk", "all"])
def test_sender_of_a_direct_message_hears_once_of_the_wait_and_once_of_the_denial(
    office: Office, to: str, reason: str
) -> None:
    """CAUSE-20, AUTO-2."""
    note_id = office.receive("reader", NOTE, to)
    office.tick()
    decide(office, "denied", reason)
    office.list_mail("reader")
    notices = [each for each in office.network.messages("reader") if each.thread == note_id]
    heads = [head for head in map(load_readable_head, notices) if head]
    expected = [(note_id, 1, True), (note_id, 1, None)] if to == "clerk" else []
    assert [(head.re, head.depth, head.is_interim) for head in heads] == expected
    assert any(b": ask me" in notice.data for notice in notices) == bool(expected and reason)
    assert office.get_state(note_id) == "dropped"


@pytest.mark.parametrize(
    ("to", "body", "state"),
    [("clerk", NOTE, "pending"), ("clerk", QUESTION, "pending"), ("all", NOTE, "passive")],
)
def test_accepted_message_is_treated_as_if_it_had_just_arrived(
    office: Office, to: str, body: Body, state: str
) -> None:
    message_id = office.receive("reader", body, to)
    decide(office, "approved")
    office.tick()
    assert (office.get_state(message_id), office.get_cause(message_id).text) == (state, "")


@pytest.mark.parametrize("fate", ["muted", "erased"])
def test_held_message_is_dropped_when_it_can_never_be_delivered(office: Office, fate: str) -> None:
    note_id = office.receive("reader", NOTE)
    if fate == "muted":
        set_muted(office.agent.home, office.network.peers["reader"].address)
    else:
        homes.set_item_id(office.agent, note_id, "a" * 52)
    senders.review_held_messages(office.agent)
    assert office.get_state(note_id) == "dropped"


@pytest.mark.parametrize(
    ("to", "before", "after"),
    [
        ("reader", "awaited", "arrived"),
        ("reader", "handled", "handled"),
        ("ben", "awaited", "awaited"),
    ],
)
def test_denied_reply_ends_only_an_open_wait_for_its_author(
    office: Office, to: str, before: str, after: str
) -> None:
    _, question_id = office.await_answer(to)
    office.receive("reader", ANSWER, re=question_id)
    reply_id = office.receive("reader", NOTE, re=question_id)
    assert office.get_state(reply_id) == "unaccepted"
    office.change_cause(question_id, "silence", state=before)
    decide(office, "denied")
    senders.review_held_messages(office.agent)
    assert (office.get_state(reply_id), office.get_state(question_id, "silence")) == (
        "dropped",
        after,
    )


def test_owner_sees_which_senders_an_agent_hears_and_which_it_lacks(office: Office) -> None:
    def describe() -> tuple[list[bool], list[bool]]:
        lines = senders.list_omissions(office.agent), senders.list_grants(office.agent)
        return ["reader" in line for line in lines[0]], ["reader" in line for line in lines[1]]

    assert describe() == ([True], [])
    decide(office, "denied")
    assert describe() == ([True], [])
    decide(office, "approved")
    assert describe() == ([], [True])
