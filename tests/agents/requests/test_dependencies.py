"""A question that waits for other requests gets their answers, and never starts without them."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Turn
from peer.agents.briefing.earlier_answers import MAX_EARLIER_ANSWER_CHARS
from peer.agents.briefing.models import decode_briefing
from peer.agents.definition.config import Connection
from peer.agents.requests.board import find_request
from peer.agents.requests.orders import give_order
from peer.agents.turn import run_turn_in_process
from peer.agents.turns.causes import get_text
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.bus.mail.hooks import SenderFields
from peer.bus.mail.send import ItemOptions, compose_item, send_items
from peer.home.agent_facts import get_agent_directory
from peer.home.caller import UNREGISTERED, Caller
from peer.interfaces.mcp import turn_tools
from peer.interfaces.mcp.arguments import read_arguments
from peer.interfaces.operations.send import send
from peer.membership.stewards.squads import update_squad
from peer.trust.approvals.decisions import decide, list_pending
from peer.trust.governance.muting import set_muted
from soma_protocol import DAY_MS, limits
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from soma_protocol.governance.documents import Decision, Rule
from soma_protocol.messages import Answer, Question
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.office import SANDBOXED, Office, configure_agent
from tests.support.turns import OWNER, Team

MakeTeam = Callable[..., Team]
RULE = "Name the allergens."
SHOP = Connection(name="shop", url="http://127.0.0.1:9/api")


def advise(_turn: Turn) -> str:
    return RULE


def write(_turn: Turn) -> str:
    return "Written."


def fail(_turn: Turn) -> str:
    raise RuntimeError("broken")


def attach(turn: Turn) -> str:
    path = Path(get_agent_directory(turn.peer.local.home), "law.txt")
    path.write_text("Article 21.", encoding="utf-8")
    turn.reply(turn.messages[0], RULE, attachments=[path])
    return "NO_REPLY"


def ask_back(turn: Turn) -> str:
    if not turn.open_questions:
        turn.ask("lead", "Which country?")
    return "NO_REPLY" if turn.open_questions else "I am asking."


@pytest.fixture
def team(make_team: MakeTeam) -> Team:
    return make_team(lawyer=advise, writer=write, lead=lambda turn: "A loaf is 4 euros.")


def ask(team: Team, to: str, after: Any = ()) -> str:
    return team.api().send(to, f"Do your part, {to}.", kind="question", after=after).ids[0]


def get_state(team: Team, request_id: str) -> str:
    return find_request(team[OWNER], request_id).state


def list_given(team: Team, name: str = "writer") -> list[list[tuple[str, str]]]:
    """Return the author and the text of the earlier answers in each turn of an agent."""
    return [
        [(row.sender, row.text) for row in each.earlier_answers] for each in team.briefings[name]
    ]


def test_step_waits_for_all_requests_and_gets_their_answers_as_data(team: Team) -> None:
    """ASSIGN-5, ASSIGN-20."""
    ids = [ask(team, "lawyer"), ask(team, "lead")]
    last_id = ask(team, "writer", [each[:8] for each in ids])
    assert [wait.id for wait in find_request(team[OWNER], last_id).waiting_for] == ids
    team.run(3)
    assert list_given(team) == [[("lawyer", RULE), ("lead", "A loaf is 4 euros.")]]
    assert (f"\n| {RULE}" in team.prompts["writer"][0], team.list_texts("writer")) == (
        True,
        [["Do your part, writer."]],
    )
    stored = decode_briefing(team.briefings["writer"][0].encode())
    assert [row.request for row in stored.earlier_answers] == ids


def test_files_and_answers_reach_a_repeat_and_a_continuation(team: Team) -> None:
    """ASSIGN-20."""
    contents = []

    def fail_ask_and_write(turn: Turn) -> str:
        contents.append(Path(turn.earlier_answers[0].attachments[0]).read_text(encoding="utf-8"))
        if len(contents) == 2:
            turn.ask("lead", "What is the price?")
        return fail(turn) if len(contents) == 1 else "Written."

    team.functions |= {"lawyer": attach, "writer": fail_ask_and_write}
    first_id = ask(team, "lawyer")
    team.run(2)
    last_id = ask(team, "writer", first_id)
    team.run(7)
    assert (contents, get_state(team, last_id)) == (["Article 21."] * 3, "done")


def test_question_that_overtakes_an_answer_waits_for_it(team: Team) -> None:
    """FORMAT-295."""
    first_id = ask(team, "lawyer")
    send_items(team[OWNER], ["writer"], [Question(text="Write.", after=(first_id,))])
    team.run(3)
    assert team.briefings["writer"] == []


ENDINGS: dict[str, Callable[[Turn], str | None]] = {
    "nothing": lambda turn: None,
    "no reply": lambda turn: "NO_REPLY",
    "unknown": lambda turn: "UNKNOWN",
    "progress": ask_back,
    "failure": fail,
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_chain_fails_without_an_answer_and_one_retry_queues_all(team: Team, ending: str) -> None:
    """ASSIGN-5."""
    team.functions["lawyer"] = ENDINGS[ending]
    ids = [ask(team, "lawyer")]
    ids += [ask(team, "writer", ids[0])]
    ids += [ask(team, "writer", ids[1])]
    team.run(5)
    rows = [find_request(team[OWNER], each) for each in ids[1:]]
    assert [(row.state, row.reason[:16]) for row in rows] == [
        ("failed", f"request {each[:8]}") for each in ids[:2]
    ]
    assert team.briefings["writer"] == []
    team.functions["lawyer"] = advise
    result = give_order(team[OWNER], ids[0], "retry").result
    assert result is not None
    assert result.is_applied
    team.run(5)
    assert list_given(team) == [[("lawyer", RULE)], [("writer", "Written.")]]


REOPENINGS: dict[str, tuple[Callable[[Turn], str], list[list[str]]]] = {
    "correction": (lambda turn: "Name the nuts.", [[RULE, "Name the nuts."]]),
    "thanks": (lambda turn: "NO_REPLY", [[RULE]]),
    "failure": (fail, []),
    "cancellation": (advise, []),
}


@pytest.mark.parametrize("is_sent_first", [True, False])
@pytest.mark.parametrize("ending", REOPENINGS)
def test_step_waits_again_for_a_request_that_a_reply_has_reopened(
    team: Team, ending: str, is_sent_first: bool
) -> None:
    """ASSIGN-5."""
    pause_agent(team["lead"])
    ids = [ask(team, "lawyer"), ask(team, "lead")]
    last_id = ask(team, "writer", ids) if is_sent_first else ""
    team.run(2)
    [answer] = (message for message in team.api().inbox(offline=True) if message.text == RULE)
    team.functions["lawyer"], expected = REOPENINGS[ending]
    pause_agent(team["lawyer"])
    team.api().reply(answer.id, "That is the wrong country.")
    last_id = last_id or ask(team, "writer", ids)
    resume_agent(team["lead"])
    team.run(3)
    assert team.briefings["writer"] == []
    if ending == "cancellation":
        give_order(team[OWNER], ids[0], "cancel")
    resume_agent(team["lawyer"])
    team.run(5)
    given = [[text for name, text in rows if name == "lawyer"] for rows in list_given(team)]
    assert (given, get_state(team, last_id)) == (expected, "done" if expected else "failed")


def test_squads_step_is_not_given_out_while_its_earlier_request_is_reopened(team: Team) -> None:
    """ASSIGN-5."""
    update_squad(team.network.signing(), "crew", ["writer"], add=True)
    pause_agent(team["writer"])
    team.run()
    last_id = ask(team, "crew", ask(team, "lawyer"))
    team.run(2)
    [answer] = (message for message in team.api().inbox(offline=True) if message.text == RULE)
    team.functions["lawyer"] = fail
    team.api().reply(answer.id, "That is the wrong country.")
    resume_agent(team["writer"])
    team.run(6)
    assert (team.briefings["writer"], get_state(team, last_id)) == ([], "failed")


def test_retry_after_an_empty_ending_repeats_no_action(team: Team) -> None:
    def tell(turn: Turn) -> str:
        turn.send("lead", "The law has changed.")
        return RULE if len(team.briefings["lawyer"]) > 1 else ""

    team.functions["lawyer"] = tell
    first_id = ask(team, "lawyer")
    team.run(2)
    give_order(team[OWNER], first_id, "retry")
    team.run(3)
    assert (team.list_texts("lead"), team.read_inbox()[-1]) == (
        [["The law has changed."]],
        ("answer", RULE),
    )


def test_agent_sets_up_a_chain_once_despite_a_failure_and_continues_once(team: Team) -> None:
    def plan(turn: Turn) -> str:
        if not turn.open_questions:
            confirmation = next(turn_tools.send_message(turn.peer, "lawyer", "What is the law?"))
            first_id = confirmation.partition(" as ")[2].partition(".")[0]
            second_id = turn.ask("writer", "Write it.", after=first_id)
            turn.ask("lawyer", "Check it.", after=[first_id, second_id])
        return fail(turn) if len(team.briefings["lead"]) == 1 else "Done."

    team.functions["lead"] = plan
    request_id = ask(team, "lead")
    team.run(10)
    assert (get_state(team, request_id), len(team.briefings["lead"])) == ("done", 3)
    assert list_given(team) == [[("lawyer", RULE)]]
    assert list_given(team, "lawyer") == [[], [("lawyer", RULE), ("writer", "Written.")]]


def test_requester_continues_after_an_empty_step_and_can_retry_it(team: Team) -> None:
    """ASSIGN-5."""
    ids: list[str] = []

    def plan(turn: Turn) -> str:
        if not ids:
            ids.append(turn.ask("lawyer", "What is the law?"))
            turn.ask("writer", "Write it.", after=ids[0])
        elif len(team.briefings["lead"]) == 2:
            team.functions["lawyer"] = advise
            turn.retry_request(ids[0])
        return "Done."

    team.functions |= {"lead": plan, "lawyer": lambda turn: ""}
    ask(team, "lead")
    team.run(9)
    assert f"request {ids[0][:8]} has ended without an answer" in team.prompts["lead"][1]
    assert (list_given(team), team.list_texts("lead")[2:]) == (
        [[("lawyer", RULE)]],
        [[RULE, "Written."]],
    )


def test_later_request_names_an_answered_question_whose_agent_has_died(team: Team) -> None:
    ids: list[str] = []

    def plan(turn: Turn) -> str:
        if not turn.open_questions:
            ids.append(turn.ask("writer" if ids else "lawyer", "Do it.", after=ids[:1]))
        return "Done."

    team.functions["lead"] = plan
    ask(team, "lead")
    team.run(3)
    del team.functions["lawyer"]
    team.run(3, step_ms=DAY_MS)
    send_items(team[OWNER], ["lead"], [Question(text="Go on.", parent="a" * 26)])
    team.run(3)
    assert [given for given in list_given(team) if given] == [[("lawyer", RULE)]]


@pytest.mark.parametrize("to", ["writer", "crew"])
def test_owner_names_the_request_of_an_agent(team: Team, to: str) -> None:
    """ASSIGN-20."""
    ids: list[str] = []
    update_squad(team.network.signing(), "crew", ["writer"], add=True)
    team.functions["lawyer"] = attach
    team.functions["lead"] = lambda turn: "" if ids else ids.append(turn.ask("lawyer", "Law?"))
    ask(team, "lead")
    team.run(3)
    ask(team, to, ids)
    team.run(3)
    [[row]] = [each.earlier_answers for each in team.briefings["writer"]]
    assert (row.sender, row.text, [*map(os.path.basename, row.attachments)]) == (
        "lawyer",
        RULE,
        ["law.txt"],
    )


@pytest.mark.parametrize("text", [RULE, "UNKNOWN"])
def test_step_follows_a_question_to_all(team: Team, text: str) -> None:
    """ASSIGN-5."""
    team.functions |= dict.fromkeys(team.functions, lambda turn: text)
    [first_id] = team.api().ask("What is the law?").ids
    last_id = ask(team, "writer", first_id)
    team.run(8)
    assert get_state(team, last_id) == ("done" if text == RULE else "failed")


def test_long_answer_is_cut_in_the_prompt_and_can_be_read_whole(team: Team) -> None:
    text = "word " * (MAX_EARLIER_ANSWER_CHARS // 4) + "CANARY"
    team.functions["lawyer"] = lambda turn: text
    team.functions["writer"] = lambda turn: turn.read(turn.earlier_answers[0].id)[-6:]
    ask(team, "writer", [ask(team, "lawyer"), ask(team, "lead")])
    team.run(3)
    prompt = team.prompts["writer"][0]
    assert ("CANARY" in prompt, "4 euros" in prompt) == (False, True)
    assert (list_given(team)[0][0][1], team.read_inbox()[-1][1]) == (text, "CANARY")


GUARDS: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "sender": (SANDBOXED, {}),
    "outlet": (
        SANDBOXED | {"connections": (SHOP,)},
        SANDBOXED | {"reads_web": True, "accept_from": ("all",)},
    ),
}


@pytest.mark.parametrize("guard", GUARDS)
@pytest.mark.parametrize("is_approved", [True, False])
def test_step_waits_until_the_owner_accepts_the_author_of_an_answer(
    team: Team, guard: str, is_approved: bool
) -> None:
    """ASSIGN-20."""
    for name, options in zip(("lawyer", "writer"), GUARDS[guard], strict=True):
        team.configure(name, **options)
    last_id = ask(team, "writer", ask(team, "lawyer"))
    team.run(4)
    [approval] = list_pending(team[OWNER])
    row = find_request(team[OWNER], last_id)
    assert (team.briefings["writer"], row.state) == ([], "waiting")
    assert [wait.id for wait in row.waiting_for] == [approval.id]
    decide(team[OWNER], approval, approve=is_approved)
    team.run(3)
    assert list_given(team) == [[("lawyer", RULE)]] * is_approved
    assert any("answers of lawyer" in text for _, text in team.read_inbox())
    assert get_state(team, last_id) == ("done" if is_approved else "cancelled")


def test_sandboxed_author_gains_nothing_from_a_requester_without_a_sandbox(team: Team) -> None:
    """ASSIGN-20."""

    def plan(turn: Turn) -> None:
        turn.ask("writer", "Write it.", after=turn.ask("lawyer", "What is the law?"))

    team.configure("lawyer", **SANDBOXED)
    team.functions["lead"] = plan
    ask(team, "lead")
    team.run(6)
    assert (team.briefings["writer"], len(list_pending(team[OWNER]))) == ([], 1)


def test_step_fails_if_its_agent_has_muted_the_author(team: Team) -> None:
    """ASSIGN-20."""
    set_muted(team["writer"].home, team["lawyer"].address)
    last_id = ask(team, "writer", ask(team, "lawyer"))
    team.run(4)
    assert (team.briefings["writer"], get_state(team, last_id)) == ([], "failed")


def ask_for_outsider(team: Team, to: str) -> str:
    sender = SenderFields(agent="turn", origin="a" * 25 + "q", is_confined=True)
    item = compose_item(team[OWNER], Question(text="A mail asks."), ItemOptions(sender=sender))
    homes.queue_items(team[OWNER], [item], team[to].address, team.clock.wall_ms())
    team.network.tick(OWNER)
    return item.id


def test_step_after_an_outsiders_request_is_an_outsiders_too(team: Team) -> None:
    """ASSIGN-20."""
    first_id = ask_for_outsider(team, "lawyer")
    last_id = ask(team, "writer", first_id)
    team.run(3)
    assert (get_state(team, last_id), team.briefings["writer"][0].is_confined) == ("done", True)


def test_confined_turn_cannot_pass_on_the_answer_of_another_request(team: Team) -> None:
    """ORIGIN-3."""
    ids: list[str] = []

    def plan(turn: Turn) -> str:
        if not ids:
            ids.append(turn.ask("lawyer", "What is the law?"))
        elif turn.briefing.is_confined:
            with pytest.raises(NotFoundError):
                turn.ask("writer", "Repeat it.", after=ids)
        return "Done."

    team.functions["lead"] = plan
    ask(team, "lead")
    team.run(3)
    request_id = ask_for_outsider(team, "lead")
    team.run(2)
    assert (team.briefings["lead"][-1].is_confined, get_state(team, request_id)) == (True, "done")


def submit(office: Office, to: str, after: str) -> str:
    arguments = {"to": to, "text": "Use it.", "kind": "question", "after": after}
    return str(send.run(office.network.peers["kay"], arguments).value.ids[0])


def answer_owner(office: Office, text: str) -> str:
    request_id = office.serve(Question(text="What is the law?"))
    office.end_turn(text=text)
    office.network.run_rounds(hours=0)
    return request_id


def test_person_reads_the_answer_with_its_author_and_a_guest_never() -> None:
    """ASSIGN-20."""
    office = Office()
    first_id = answer_owner(office, RULE)
    with pytest.raises(UsageError, match="eve is not trusted"):
        submit(office, "eve", first_id)
    submit(office, "ben", first_id)
    office.network.run_rounds(3, hours=0)
    assert {get_text(message) for message in office.network.messages("ben")} == {
        f"[The answer of clerk to request {first_id[:8]}:]\n{RULE}",
        "Use it.",
    }


@pytest.mark.parametrize("flaw", ["private data", "secret"])
def test_answer_for_the_owner_does_not_reach_a_colleague(flaw: str) -> None:
    """ASSIGN-20."""
    office = Office()
    if flaw == "private data":
        configure_agent(office.agent, connections=(SHOP,))
    first_id = answer_owner(office, "Use ghp_" + "a1B2c3" * 6 if flaw == "secret" else RULE)
    last_id = submit(office, "ben", first_id)
    office.network.run_rounds(3, hours=0)
    row = find_request(office.network.peers["kay"], last_id)
    assert (row.state, flaw in row.reason, office.network.messages("ben")) == ("failed", True, [])


def test_persons_answer_reaches_an_agent() -> None:
    """ASSIGN-20."""
    office = Office()
    first_id = office.network.send("kay", "ben", Question(text="Price?")).ids[0]
    last_id = submit(office, "clerk", first_id)
    office.network.run_rounds(hours=0)
    assert office.get_state(last_id) is None
    office.network.send("ben", "kay", Answer(text="Four."), re=first_id, thread=first_id)
    office.network.run_rounds(3, hours=0)
    assert office.get_state(last_id) == "pending"


@pytest.mark.parametrize(("requester", "author"), [("desk", "kay"), ("ben", "kay (via ben)")])
def test_answer_that_another_user_passes_on_is_only_that_ones_word(
    requester: str, author: str
) -> None:
    """ASSIGN-20."""
    office = Office()
    network = office.network
    first_id = network.send(requester, "kay", Question(text="May it pay?")).ids[0]
    arguments = {"to": "clerk", "text": "Pay.", "kind": "question", "after": first_id}
    send.run(network.peers[requester], arguments)
    network.run_rounds(hours=0)
    network.send("kay", requester, Answer(text="Yes."), re=first_id, thread=first_id)
    network.run_rounds(3, hours=0)
    turns: list[Turn] = []
    run_turn_in_process(office.agent, turns.append, Peer.from_local)
    assert [(row.sender, row.text) for row in turns[0].earlier_answers] == [(author, "Yes.")]


@pytest.mark.parametrize("fate", ["approved", "denied", "forbidden", "for stewards"])
def test_charter_governs_an_answer_that_is_passed_on(fate: str) -> None:
    """ASSIGN-20."""
    office = Office()
    network, kay = office.network, office.network.peers["kay"]
    verdict = "forbidden" if fate == "forbidden" else "approve"
    network.mailboxes.add("kay")
    network.sign_roster(network.members())
    kind = "answer" if fate == "for stewards" else "note"
    network.sign_charter(Rule(effect="send", kind=kind, verdict=verdict))
    last_id = submit(office, "ben", answer_owner(office, RULE))
    network.run_rounds(3, hours=0)
    assert not any(RULE in get_text(message) for message in network.messages("ben"))
    for approval in homes.list_approvals(kay):
        decision = Decision(
            network=network.network,
            decision="approve" if fate == "approved" else "deny",
            scope=kay.address,
            subject=approval.digest,
            salt="a" * 26,
            at=network.clock.wall_ms(),
        )
        network.signing.sign(decision)
    network.run_rounds(3, hours=0)
    is_read = any(RULE in get_text(message) for message in network.messages("ben"))
    expected = (True, "waiting") if fate == "approved" else (False, "failed")
    assert (is_read, find_request(kay, last_id).state) == expected


def test_coding_session_cannot_pass_on_the_answer_to_its_users_question(team: Team) -> None:
    session = replace(team[OWNER], caller=Caller(UNREGISTERED, program="claude"))
    arguments = {"to": "writer", "text": "Repeat it.", "kind": "question"}
    with pytest.raises(HumanNeededError, match="only your user"):
        send.run(session, arguments | {"after": ask(team, "lawyer")})
    own_ids = send.run(session, arguments | {"to": "lawyer"}).value.ids
    send.run(session, arguments | {"after": own_ids})
    team.run(4)
    assert list_given(team) == [[("lawyer", RULE)]]


def test_too_many_requests_are_refused(team: Team) -> None:
    ids = team.api().send("lawyer", ["Law?"] * (limits.dependencies_max + 1), kind="question").ids
    with pytest.raises(SomaError, match="at most"):
        ask(team, "writer", ids)


@pytest.mark.parametrize(("given", "ids"), [("abcd", ("abcd",)), ('["ab"]', ("ab",)), ("", ())])
def test_tool_takes_one_id_as_text(given: str, ids: tuple[str, ...]) -> None:
    schema = {"properties": {"after": {"type": "array", "items": {"type": "string"}}}}
    assert read_arguments(schema, {"after": given}) == {"after": ids}


def test_step_waits_again_after_a_reply_from_another_machine(office: Office) -> None:
    """ASSIGN-5."""
    network = office.network
    kay = network.peers["kay"]

    def answer(text: str) -> None:
        office.begin_turn()
        office.end_turn(text=text)
        network.run_rounds(2, hours=0)

    first_id = office.receive("kay", Question(text="What is the law?"))
    [other_id] = network.send("kay", "ben", Question(text="Price?")).ids
    [last_id] = send(kay, ["reader"], "Write.", kind="question", after=[first_id, other_id]).ids
    answer("Old law.")
    office.receive("desk", Question(text="Wrong country."), re=first_id)
    network.tick("kay")
    network.send("ben", "kay", Answer(text="4 euros."), re=other_id, thread=other_id)
    network.run_rounds(2, hours=0)
    assert [wait.id for wait in find_request(kay, last_id).waiting_for] == [first_id]
    answer("New law.")
    assert any("New law." in get_text(message) for message in network.messages("reader"))
