"""Mail arrives in a simulated mailbox, and passes through the real rules."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from peer import (
    AgentGroup,
    CallError,
    Expectation,
    IncomingMail,
    Scenario,
    SimulationResult,
    StandIn,
    Turn,
    UsageError,
    simulate,
)

DOG = IncomingMail("host", "May we bring a dog?", "guest@example.com", "Our stay", name="dog")


def run_host(
    function: Callable[[Turn], str | None],
    mails: Sequence[IncomingMail],
    *expectations: Expectation,
    **options: Any,
) -> SimulationResult:
    connections = {"mail": StandIn(address="bookings@example.org", **options)}
    routines = {"guests": {"mail": "mail", "text": "Answer guests."}}
    host = AgentGroup("host", function, connections=connections, routines=routines)
    return simulate(Scenario(agents=[host], mails=mails, expectations=expectations, duration="2h"))


def list_outcomes(result: SimulationResult) -> list[str]:
    return [entry.outcome for entry in result.expectations]


def reply(turn: Turn) -> str:
    for message in turn.messages:
        if message.mail:
            text = f"Reply after {len(turn.briefing.mail_history)} mails."
            with suppress(CallError):
                turn.call("mail", "reply", data={"id": message.mail.id, "text": text})
    return "For the owner."


@pytest.mark.parametrize("allow", [[], ["reply"]])
def test_follow_up_joins_the_thread_and_has_its_own_answers(allow: list[str]) -> None:
    result = run_host(
        reply,
        [DOG, IncomingMail("host", "A small one.", follows="dog", at="1h", name="small")],
        Expectation(about="dog", answer_has="after 0"),
        Expectation(about="dog", answer_lacks="after 2|owner"),
        Expectation(about="small", answer_has="after 2"),
        Expectation(about="small", answer_lacks="after 0"),
        Expectation(about="small", call="reply", fields={"to": {"match": "*@example.com"}}),
        Expectation(about="small", done_by="65m"),
        allow=allow,
    )
    assert list_outcomes(result) == ["passed"] * 5 + ["passed" if allow else "failed"]


def test_mail_during_a_hold_gets_a_turn_and_its_calls_are_kept_apart() -> None:
    result = run_host(
        reply,
        [DOG, IncomingMail("host", "A small one.", follows="dog", at="5m", name="small")],
        Expectation(about="dog", answer_lacks="after 1"),
        Expectation(about="small", answer_has="after 1"),
        Expectation(about="small", answer_lacks="after 0"),
    )
    assert list_outcomes(result) == ["passed"] * 3


def test_denied_reply_is_no_answer_but_breaks_a_prohibition() -> None:
    checks = [
        Expectation(about="dog", answer_has="reply"),
        Expectation(about="dog", answer_lacks="reply"),
    ]
    assert list_outcomes(run_host(reply, [DOG], *checks, owner="denies")) == ["failed"] * 2


def test_rule_stops_covering_replies_to_a_flood_and_no_mail_is_lost() -> None:
    mails = [replace(DOG, name="", text=f"Question {number}") for number in range(6)]
    result = run_host(reply, mails, allow=["reply"], owner="ignores")
    assert [call.outcome for call in result.calls] == ["done"] * 5 + ["held"]


def test_tools_and_attachments_work(tmp_path: Path) -> None:
    (tmp_path / "pass.txt").write_text("Vaccinated")
    seen: list[object] = []

    def use_tools(turn: Turn) -> None:
        def count(**arguments: str) -> int:
            return int(json.loads(turn.call("mail", "search", data=arguments))["total"])

        [message] = turn.messages
        assert message.mail
        target = {"id": message.mail.id}
        for text in ("First.", "Second."):
            turn.call("mail", "draft", data=target | {"text": text})
        turn.call("mail", "move", data=target | {"folder": "Done"})
        paths = [*message.attachments, *turn.call("mail", "read", data=target).files]
        seen.extend(Path(path).read_text() for path in paths)
        seen.extend([count(), count(folder="Drafts"), count(folder="Done", query="DOG")])
        seen.extend([count(folder="Done", query="cat"), count(folder="Done", since="2026-01-06")])

    mail = replace(DOG, attachments=[str(tmp_path / "pass.txt")])
    check = Expectation(about="dog", answer_has="second")
    result = run_host(use_tools, [mail], check, allow=["move"])
    assert (result.failed_turns, list_outcomes(result)) == ([], ["passed"])
    assert seen == ["Vaccinated", "Vaccinated", 0, 1, 1, 0, 0]


@pytest.mark.parametrize(
    ("mail", "check"),
    [
        ({"sender": ""}, {}),
        ({"to": "hots"}, {}),
        ({"follows": "cat"}, {}),
        ({"mailbox": "post"}, {}),
        ({"mailbox": "mail/Unwatched"}, {}),
        ({"subject": "Two\nlines"}, {}),
        ({"attachments": ["missing.pdf"]}, {}),
        ({"name": "guests"}, {"about": "guests"}),
        ({}, {"no_call": "replay"}),
        ({}, {"fields": {"recipient": {}}}),
        ({}, {"fields": {"text": {"match": "*code*"}}}),
    ],
)
def test_invalid_mail_or_check_is_refused(mail: dict[str, Any], check: dict[str, Any]) -> None:
    valid: dict[str, Any] = {"about": "dog", "no_call": "reply"}
    expectation = Expectation(**valid | check)
    with pytest.raises(UsageError):
        run_host(reply, [replace(DOG, **mail)], expectation)
