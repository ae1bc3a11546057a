"""Questions for a squad, after another request or on offer, and new goals."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from peer import Turn
from peer.agents.requests.board import find_request, load_board
from peer.agents.requests.orders import give_order, update_order
from peer.agents.requests.submission import take
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.bus.mail.send import ItemOptions, compose_item, send_items
from peer.interfaces.mcp import turn_tools
from peer.interfaces.operations.request import list_requests
from peer.interfaces.operations.send import send
from peer.membership.stewards.charters import add_goal
from peer.membership.stewards.squads import update_squad
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from soma_protocol.messages import Answer, Control, Listing, Question, Signal
from tests.support import homes
from tests.support.agents.office import Office
from tests.support.turns import Team

MakeSquad = Callable[..., Team]


def answer(turn: Turn) -> str:
    return f"{turn.agent} did it."


def fail(_turn: Turn) -> str:
    raise RuntimeError("broken")


@pytest.fixture
def make_squad(make_team) -> MakeSquad:
    """Return a builder of the squad `crew` with ann and bob, and the further agent lead."""

    def make(**functions: Any) -> Team:
        team: Team = make_team(**({"ann": answer, "bob": answer, "lead": answer} | functions))
        update_squad(team.network.signing(), "crew", ["ann", "bob"], add=True)
        team.run()
        return team

    return make


def ask(team: Team, to: str, text: str = "Clean the flat.", **options: Any) -> str:
    return team.api().send(to, text, kind="question", **options).ids[0]


def list_rows(team: Team) -> list[tuple[str, str, str]]:
    board = load_board(team["core"], include_finished=True)
    return [(row.id, row.agent, row.state) for row in board.requests]


def get_state(team: Team, request_id: str) -> str:
    return find_request(team["core"], request_id).state


def count_turns(team: Team) -> list[int]:
    return [len(team.briefings[name]) for name in ("ann", "bob")]


def test_squads_question_goes_to_one_member_by_role_and_a_note_to_all(
    make_squad: MakeSquad, tmp_path: Path
) -> None:
    """ASSIGN-1, SQUAD-11."""
    team = make_squad(bob=lambda turn: Path([*turn.messages[0].attachments, __file__][0]).name)
    team.configure("bob", role="Cleans the flat")
    team.run()
    (tmp_path / "keys.txt").write_text("Under the mat.", encoding="utf-8")
    sent = team.api().send(
        "crew", "Clean it.", kind="question", attach=[str(tmp_path / "keys.txt")]
    )
    assert (sent.to, sent.state) == (("bob",), "delivered")
    team.run(3)
    assert list_rows(team) == [(sent.ids[0], "bob", "done")]
    assert (team.read_inbox(), count_turns(team)) == ([("answer", "keys.txt")], [0, 1])
    assert team.api().send("crew", "We close on Monday.").to == ("ann", "bob")


def test_questions_are_spread_by_load(make_squad: MakeSquad) -> None:
    """ASSIGN-1."""
    team = make_squad()
    assert team.api().send("crew", ["One.", "Two."], kind="question").to == ("ann", "bob")


def test_question_without_a_live_member_stays_queued_until_one_returns(
    make_squad: MakeSquad,
) -> None:
    """ASSIGN-1."""
    team = make_squad()
    pause_agent(team["ann"])
    pause_agent(team["bob"])
    team.run()
    request_id = ask(team, "crew")
    team.run()
    [row] = load_board(team["core"]).requests
    assert (row.id, row.agent, row.state, bool(row.reason)) == (request_id, "crew", "queued", True)
    with pytest.raises(UsageError):
        team.api().send("ann", "And the oven.", reply_to=request_id)
    resume_agent(team["bob"])
    team.run(2)
    assert list_rows(team) == [(request_id, "bob", "done")]


@pytest.mark.parametrize("has_acted", [False, True])
def test_failed_member_gives_a_request_back_only_if_it_has_changed_nothing(
    make_squad: MakeSquad, has_acted: bool
) -> None:
    """ASSIGN-2, ASSIGN-3."""

    def act_and_fail(turn: Turn) -> str:
        turn.send("core", "I have begun.")
        return fail(turn)

    team = make_squad(ann=act_and_fail if has_acted else fail)
    request_id = ask(team, "crew")
    team.run(6)
    if not has_acted:
        assert (list_rows(team), count_turns(team)) == ([(request_id, "bob", "done")], [3, 1])
        return
    assert (list_rows(team), count_turns(team)) == ([(request_id, "ann", "failed")], [3, 0])
    dependent_id = ask(team, "lead", after=ask(team, "lead"))
    team.functions["ann"] = answer
    give_order(team["core"], request_id, "retry")
    team.run(3)
    assert get_state(team, dependent_id) == "done"
    assert homes.list_unsettled_assignments(team["core"]) == []


def test_silent_member_is_reported_and_keeps_its_request(make_squad: MakeSquad) -> None:
    """ASSIGN-2."""
    team = make_squad()
    request_id = ask(team, "crew")
    del team.functions["ann"]
    team.run(4, step_ms=DAY_MS)
    assert (list_rows(team), count_turns(team)) == ([(request_id, "ann", "queued")], [0, 0])
    assert sum(request_id[:8] in text for _, text in team.read_inbox()) == 1


def test_cancellation_that_crosses_a_recall_is_not_confirmed(make_squad: MakeSquad) -> None:
    """ASSIGN-2."""
    team = make_squad()
    request_id = ask(team, "crew")
    pause_agent(team["ann"])
    team.run()
    team.network.tick("ann")
    order = give_order(team["core"], request_id, "cancel")
    assert order.result is not None
    assert not order.result.is_applied
    assert get_state(team, request_id) == "queued"


def test_agent_continues_once_with_the_answer_of_the_second_member(make_squad: MakeSquad) -> None:
    """ASSIGN-2."""

    def delegate(turn: Turn) -> str:
        return "Done." if turn.open_questions else turn.ask("crew", "Clean the flat.")

    team = make_squad(ann=fail, lead=delegate)
    request_id = ask(team, "lead")
    team.run(9)
    assert (get_state(team, request_id), len(team.briefings["lead"])) == ("done", 2)
    assert "bob did it." in team.list_texts("lead")[1]


@pytest.mark.parametrize("to", ["ann", "crew"])
def test_dependent_starts_only_when_the_reminder_of_its_dependency_has_run(
    make_squad: MakeSquad, to: str
) -> None:
    """ASSIGN-5."""

    def wait_once(turn: Turn) -> str:
        if turn.messages:
            turn.add_routine("Check the payment.", at="1h")
        return "Booked."

    team = make_squad(ann=wait_once)
    first_id = ask(team, to)
    second_id = ask(team, "lead", after=first_id[:8])
    team.run(3)
    row = find_request(team["core"], second_id)
    assert (row.state, [(w.kind, w.id) for w in row.waiting_for]) == (
        "waiting",
        [("request", first_id)],
    )
    assert not team.briefings["lead"]
    team.run(1, step_ms=HOUR_MS)
    team.run(2)
    assert get_state(team, second_id) == "done"


@pytest.mark.parametrize("fate", ["failed", "cancelled"])
def test_dependents_fail_with_their_dependency_and_can_be_retried_or_cancelled(
    make_squad: MakeSquad, fate: str
) -> None:
    """ASSIGN-5."""
    team = make_squad(ann=fail)
    first_id = ask(team, "ann")
    second_id = ask(team, "bob", after=first_id)
    third_id = ask(team, "lead", after=second_id)
    if fate == "cancelled":
        give_order(team["core"], first_id, "cancel")
    team.run(4)
    assert [get_state(team, each) for each in (second_id, third_id)] == ["failed", "failed"]
    assert not team.briefings["bob"]
    team.functions["ann"] = answer
    give_order(team["core"], first_id, "retry")
    give_order(team["core"], second_id, "retry")
    give_order(team["core"], third_id, "cancel")
    team.run(3)
    states = [get_state(team, each) for each in (second_id, third_id)]
    assert states == ["done" if fate == "failed" else "failed", "cancelled"]


def test_offer_starts_no_turn_until_a_heartbeat_and_goes_to_the_first_claim(
    make_squad: MakeSquad,
) -> None:
    """ASSIGN-4."""

    def claim(turn: Turn) -> str:
        for offer in turn.briefing.offers:
            assert offer.id[:8] in turn.prompt
            turn.take_request(offer.id)
        return "Cleaned." if turn.messages else "NO_REPLY"

    team = make_squad(ann=claim, bob=claim)
    request_id = ask(team, "crew", is_offer=True)
    team.run(2)
    assert (list_rows(team), count_turns(team)) == ([(request_id, "crew", "queued")], [0, 0])
    with pytest.raises(NotFoundError):
        take(team["lead"], request_id)
    send_items(team["lead"], ["core"], [Signal(request=request_id, step="take")], depth=1)
    team.run(1, step_ms=6 * HOUR_MS)
    assert count_turns(team) == [1, 1]
    team.run(2)
    team.run(1, step_ms=6 * HOUR_MS)
    assert (sorted(count_turns(team)), team.briefings["lead"]) == ([1, 2], [])
    assert team.read_inbox() == [("answer", "Cleaned.")]


@pytest.mark.parametrize("cancelled", ["parent", "child"])
def test_agents_request_waits_for_its_offer_and_either_can_be_cancelled(
    make_squad: MakeSquad, cancelled: str
) -> None:
    """ASSIGN-4, ASSIGN-5."""

    def offer(turn: Turn) -> str:
        if not turn.open_questions:
            first_id = turn.ask("crew", "Clean the flat.", is_offer=True)
            turn.ask("crew", "Clean the flat.", after=first_id)
        return "Nobody came."

    team = make_squad(lead=offer)
    parent_id = ask(team, "lead")
    team.run()
    team.run(2, step_ms=DAY_MS)
    child_id, dependent_id = (wait.id for wait in find_request(team["core"], parent_id).waiting_for)
    assert find_request(team["core"], child_id).parent == parent_id
    if cancelled == "parent":
        take(team["ann"], child_id)
    give_order(team["core"], parent_id if cancelled == "parent" else child_id, "cancel")
    team.run(3)
    states = [get_state(team, each) for each in (parent_id, child_id, dependent_id)]
    assert states == (
        ["cancelled"] * 3 if cancelled == "parent" else ["done", "cancelled", "failed"]
    )
    assert not any(map(any, team.list_texts("ann") + team.list_texts("bob")))


def test_person_gets_an_offer_once_the_requester_confirms_and_a_guest_never() -> None:
    """ASSIGN-4."""
    network = Office().network
    kay, ben, desk = (network.peers[name] for name in ("kay", "ben", "desk"))
    request_id = send.run(
        kay, {"to": "all", "text": "Who?", "kind": "question", "is_offer": True}
    ).value.ids[0]
    network.send("eve", "kay", Signal(request=request_id, step="take"), depth=1)
    forged = Listing(request=request_id, target="all", state="cancelled", text="")
    network.run_rounds(hours=0)
    network.send("desk", "ben", forged, depth=1)
    network.run_rounds(hours=0)
    assert [take(ben, request_id).state for _ in range(2)] == ["pending", "pending"]
    assert network.messages("ben") == []
    network.tick("kay")
    take(desk, request_id)
    network.run_rounds(2, hours=0)
    assert take(ben, request_id).state == "confirmed"
    with pytest.raises(SomaError):
        take(desk, request_id)
    network.send("ben", "kay", Answer(text="Me."), re=request_id, thread=request_id)
    network.run_rounds(2, hours=0)
    assert find_request(desk, request_id).state == "done"


def test_only_the_requesters_other_machine_can_cancel_its_offer() -> None:
    network = Office().network
    kay, ben, desk = (network.peers[name] for name in ("kay", "ben", "desk"))
    request_id = send.run(
        kay, {"to": "all", "text": "Who?", "kind": "question", "is_offer": True}
    ).value.ids[0]
    network.run_rounds(hours=0)
    with pytest.raises(HumanNeededError):
        give_order(ben, request_id, "cancel")
    network.send("ben", "kay", Control(action="cancel", request=request_id))
    network.run_rounds(hours=0)
    assert find_request(kay, request_id).state == "queued"
    order = give_order(desk, request_id, "cancel")
    network.run_rounds(2, hours=0)
    assert update_order(desk, order).result is not None
    assert find_request(kay, request_id).state == "cancelled"
    assert load_board(ben).requests == []


def test_offer_from_before_a_restore_stays_unassigned_until_it_is_retried(
    make_squad: MakeSquad,
) -> None:
    """ASSIGN-2."""
    team = make_squad()
    request_id = ask(team, "crew", is_offer=True)
    team.run()
    [stored] = homes.list_unsettled_assignments(team["core"])
    homes.save_assignment(team["core"], stored._replace(epoch="earlier"))
    take(team["ann"], request_id)
    team.run(2)
    assert (get_state(team, request_id), count_turns(team)) == ("failed", [0, 0])
    give_order(team["core"], request_id, "retry")
    assert get_state(team, request_id) == "queued"


def test_new_goal_wakes_one_agent_whose_requests_serve_it(make_squad: MakeSquad) -> None:
    """ASSIGN-6, FORMAT-290."""

    def plan(turn: Turn) -> str:
        return "Planned." if turn.open_questions else turn.ask("crew", "Write the newsletter.")

    team = make_squad(lead=plan)
    team.configure("lead", lead=True)
    team.run()
    add_goal(team.network.signing(), "*", "grow", "Reach 1,000 subscribers.")
    team.run(5)
    board = load_board(team["core"], goal="grow", include_finished=True)
    assert [(row.agent, row.state) for row in board.requests] == [("lead", "done"), ("ann", "done")]
    assert count_turns(team) == [1, 0]
    homes.change_turn(team["ann"], 1, micro_usd=250_000)
    heading, parent, child = list_requests.run(team["core"], {"include_finished": True}).lines
    assert ("grow" in heading, "$0.25" in heading) == (True, True)
    assert [parent[:8], child[:10]] == [board.requests[0].id[:8], f"  {board.requests[1].id[:8]}"]


@pytest.mark.parametrize("to", ["ann", "all"])
@pytest.mark.parametrize("is_model", [False, True])
def test_agent_names_the_goal_of_a_request_that_it_starts(make_team, to, is_model) -> None:
    def plan(turn: Turn) -> str:
        if turn.open_questions or turn.messages[0].text != "Plan.":
            return "Done."
        if is_model:
            return "".join(turn_tools.send_message(turn.peer, to, "Write it.", goal="grow"))
        return turn.ask(to, "Write it.", goal="grow")

    team = make_team(lead=plan, ann=lambda turn: "Written.")
    add_goal(team.network.signing(), "*", "grow", "Reach 1,000 subscribers.")
    team.run(3)
    team.api().send("lead", "Plan.", kind="question")
    team.run(5)
    board = load_board(team["core"], goal="grow", include_finished=True)
    assert [row.agent for row in board.requests if row.title == "Write it."] == ["ann"]


def test_cancellation_reaches_the_agent_to_which_a_question_to_all_was_routed(make_team) -> None:
    team = make_team(
        lead=lambda turn: turn.ask("all", "What is the price?"),
        ann=lambda turn: turn.ask("core", "Which one?"),
    )
    parent_id = ask(team, "lead")
    team.run(3)
    [child] = load_board(team["core"], agent="ann").requests
    give_order(team["core"], parent_id, "cancel")
    assert find_request(team["core"], parent_id).is_cancelling
    team.run(3)
    assert [get_state(team, each) for each in (parent_id, child.id)] == ["cancelled"] * 2


def test_cancelled_question_to_all_is_not_routed_to_the_next_agent(make_team) -> None:
    def ask_back(turn: Turn) -> str:
        return turn.ask("core", "Which one?")

    team = make_team(ann=ask_back, bob=ask_back)
    [request_id] = team.api().ask("What is the price?").ids
    team.run(2)
    give_order(team["core"], request_id, "cancel")
    team.run(4)
    assert (get_state(team, request_id), sum(count_turns(team))) == ("cancelled", 1)


def test_listing_cannot_pose_as_another_peers_request(make_squad: MakeSquad) -> None:
    """ASSIGN-4."""
    team = make_squad(lead=lambda turn: turn.ask("ann", "When?"), ann=fail)
    parent_id = ask(team, "lead")
    team.run(2)
    [child] = load_board(team["core"], agent="ann").requests
    states: dict[str, Any] = {"core": "offered", "lead": "failed"}
    for to, state in states.items():
        forged = Listing(request=child.id, target="all", state=state, text="")
        send_items(team["bob"], [to], [forged], depth=1)
    team.run()
    assert get_state(team, parent_id) == "waiting"
    assert give_order(team["core"], child.id, "cancel").request.agent == "ann"


def test_squads_insight_reaches_only_its_agents(make_squad: MakeSquad) -> None:
    """SQUAD-11."""
    team = make_squad()
    update_squad(team.network.signing(), "crew", ["core"], add=True)
    team.run()
    team.api().share("Kettles ship from the north quay.", everywhere=True, squad="crew")
    team.api().send("ann,lead", "Where do kettles ship from?")
    team.run()
    assert [len(team.briefings[name][0].insights) for name in ("ann", "lead")] == [1, 0]


def test_tools_offer_a_request_claim_it_and_ask_after_it(make_squad: MakeSquad) -> None:
    """ASSIGN-4, ASSIGN-5."""

    def plan(turn: Turn) -> str:
        if not turn.open_questions:
            list(turn_tools.send_message(turn.peer, "crew", "Clean the flat.", kind="offer"))
            [offer] = [row for row in turn.list_requests() if row.id != turn.request]
            list(turn_tools.send_message(turn.peer, "bob", "Inspect it.", after=(offer.id[:8],)))
        return "Planned."

    def claim(turn: Turn) -> str:
        for offer in turn.briefing.offers:
            list(turn_tools.requests(turn.peer, "take", offer.id[:8]))
        return "Cleaned." if turn.messages else "NO_REPLY"

    team = make_squad(lead=plan, ann=claim)
    ask(team, "lead")
    team.run(3)
    rows = [("lead", "waiting"), ("crew", "queued"), ("bob", "waiting")]
    assert (sorted(row[1:] for row in list_rows(team)), count_turns(team)) == (sorted(rows), [0, 0])
    team.run(1, step_ms=6 * HOUR_MS)
    team.run(6)
    rows = [row[1:] for row in list_rows(team)]
    assert {(name, "done") for name in ("lead", "ann", "bob")} == set(rows)
    assert (team.list_texts("ann")[-1], team.list_texts("bob")[-1]) == (
        ["Clean the flat."],
        ["Inspect it."],
    )


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"to": "ann", "kind": "offer"}, UsageError),
        ({"to": "ann", "kind": "note", "after": "abcdabcd"}, UsageError),
        ({"to": "all", "after": "abcdabcd"}, UsageError),
        ({"to": "ann", "after": "abcdabcd"}, NotFoundError),
    ],
)
def test_tool_sends_nothing_if_its_conditions_are_invalid(
    make_squad: MakeSquad, arguments: dict[str, Any], error: type[SomaError]
) -> None:
    def plan(turn: Turn) -> str:
        with pytest.raises(error):
            list(turn_tools.send_message(turn.peer, text="Clean the flat.", **arguments))
        return "Refused."

    team = make_squad(lead=plan)
    request_id = ask(team, "lead")
    team.run(2)
    assert list_rows(team) == [(request_id, "lead", "done")]


@pytest.mark.parametrize("is_offer", [False, True])
def test_owners_reply_to_an_agents_child_is_refused(make_squad: MakeSquad, is_offer: bool) -> None:
    """REQUEST-3."""
    team = make_squad(lead=lambda turn: turn.ask("crew", "Clean it.", is_offer=is_offer))
    pause_agent(team["bob"])
    team.functions["ann"] = lambda turn: turn.ask("core", "When?")
    parent_id = ask(team, "lead")
    team.run(3)
    [wait] = find_request(team["core"], parent_id).waiting_for
    with pytest.raises(UsageError):
        team.api().reply(wait.id, "And the oven.")
    assert len(list_rows(team)) == 2


@pytest.mark.parametrize("report", ["done", "returned"])
def test_report_that_crosses_the_parents_cancellation_starts_no_work(
    make_squad: MakeSquad, report: str
) -> None:
    """REQUEST-7."""

    def delegate(turn: Turn) -> None:
        first_id = turn.ask("ann" if report == "done" else "crew", "Clean the flat.")
        if report == "done":
            turn.ask("bob", "Pay the cleaner.", after=first_id)

    team = make_squad(lead=delegate)
    parent_id = ask(team, "lead")
    team.run()
    if report == "returned":
        pause_agent(team["ann"])
        team.run()
    del team.functions["lead"]
    team.run(2)
    give_order(team["core"], parent_id, "cancel")
    team.functions["lead"] = delegate
    team.run(3)
    assert (team.briefings["bob"], load_board(team["core"]).requests) == ([], [])


def test_cancelled_offer_leaves_no_message_for_its_squads_name(make_squad: MakeSquad) -> None:
    team = make_squad(lead=lambda turn: turn.ask("crew", "Who?", is_offer=True))
    parent_id = ask(team, "lead")
    team.run(2)
    give_order(team["core"], parent_id, "cancel")
    team.run(3)
    unreceived = homes.list_unacknowledged(team["lead"])
    assert [each for each in unreceived if each.audience.startswith("crew@")] == []


@pytest.mark.parametrize("is_sent", [True, False])
def test_dependent_fails_if_no_agent_will_report_the_cancellation_of_its_dependency(
    make_team, is_sent: bool
) -> None:
    """ASSIGN-5. The dependency is a question to all, or one that a steward has yet to approve."""
    team = make_team(ann=lambda turn: turn.ask("core", "Which one?"))
    core = team["core"]
    if is_sent:
        [first_id] = team.api().ask("What is the price?").ids
    else:
        item = compose_item(core, Question(text="What is the price?"), ItemOptions())
        homes.queue_items(core, [item], team["ann"].address, core.clock.wall_ms(), "held")
        first_id = item.id
    team.run(2)
    second_id = ask(team, "ann", after=first_id)
    give_order(core, first_id, "cancel")
    team.run(2, step_ms=HOUR_MS)
    assert get_state(team, second_id) == "failed"
