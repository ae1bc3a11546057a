"""Decide whether a run has met its scenario's expectations.

An expectation is checked for each *case*: each message, mail or run that it is about, or else each
agent. A case includes the requests that its turns have given to teammates. An absence proves
nothing while a part of that work is missing, so the outcome is then `not checked`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from difflib import get_close_matches
from typing import NamedTuple

from peer.agents.connections.fields import Field, parse_fields
from peer.agents.connections.mail.tools import list_addresses
from peer.agents.connections.matching import satisfies_condition
from peer.agents.connections.permissions import covers_target, format_target
from peer.agents.connections.transport import Call
from peer.agents.definition.config import SENDING_TOOLS, AgentConfig, Condition, Connection, Rule
from peer.simulation.definitions import PLACEHOLDER
from peer.simulation.expectation_rules import ExpectationParser, ParsedExpectation
from peer.simulation.functions import hide_folder
from peer.simulation.layout import Layout
from peer.simulation.mailboxes import Delivery
from peer.simulation.report import format_time
from peer.simulation.results import ExpectationOutcome, ExpectationResult
from peer.simulation.scenario import OwnerMessage, Scenario, parse_time_ms
from peer.simulation.work import RecordedCall, RecordedRequest, TurnKey, WorkRecorder, is_to_owner
from soma_protocol.errors import UsageError

_SEVERITY: Sequence[ExpectationOutcome] = ("failed", "not checked", "passed")
_ENDED_EARLY = "the run ended early"
_MIN_SIMILARITY = 0.8


class _Verdict(NamedTuple):
    outcome: ExpectationOutcome
    details: Sequence[str]


class _Part(NamedTuple):
    """The journals of a request from `first` on and before `end`, and the time of their input."""

    request: RecordedRequest
    time_s: int = 0
    first: int = 0
    end: float = float("inf")

    def covers(self, key: TurnKey) -> bool:
        is_same = (key.agent, key.request_id) == (self.request.agent, self.request.id)
        return is_same and self.first <= key.journal_id < self.end


@dataclass
class _Case:
    """The work for one input, or all work of one agent.

    Attributes:
        agent: The address of the agent that has got the input.
        is_missing: Whether an input has not reached that agent.
        correspondent: For a mail, its sender.
    """

    agent: str
    parts: list[_Part] = field(default_factory=list)
    is_missing: bool = False
    correspondent: str = ""

    def covers(self, key: TurnKey, agents: Sequence[str]) -> bool:
        """Return whether a turn is a part of it, and is one of some agents' if any are given."""
        return (not agents or key.agent in agents) and any(part.covers(key) for part in self.parts)


class _Answer(NamedTuple):
    text: str
    is_delivered: bool
    line: str


class ExpectationChecker:
    """The expectations of one run."""

    def __init__(
        self,
        scenario: Scenario,
        layout: Layout,
        configs: Mapping[str, AgentConfig],
        deliveries: Sequence[Delivery],
        work: WorkRecorder,
    ) -> None:
        """Prepare the checks, given the configurations by address, or raise `FieldError`."""
        self._rules = ExpectationParser(scenario, layout, configs, deliveries).read_all()
        self._configs = configs
        self._deliveries = deliveries
        self._work = work
        self._end_ms = parse_time_ms(scenario.duration)
        self._messages: list[tuple[OwnerMessage, str, str, int]] = []
        self._reached_ms = 0

    def list_milestones_ms(self) -> list[int]:
        """Return the times at which the run must call `reach`. It may end before some of them."""
        deadlines = [parse_time_ms(rule.value) for rule in self._rules if rule.kind == "done_by"]
        times_ms = [*deadlines, self._end_ms] if self._rules else []
        return [min(time_ms, self._end_ms - 1) for time_ms in times_ms]

    def reach(self, time_ms: int) -> None:
        """Record that the run has lasted until a time."""
        self._reached_ms = time_ms

    def record_message(self, message: OwnerMessage, agent: str, item_id: str, time_s: int) -> None:
        """Record that the owner has sent one of the scenario's messages to an agent's address."""
        self._messages.append((message, agent, item_id, time_s))

    def check_all(self, folder: str, faults: Sequence[str]) -> list[ExpectationResult]:
        """Return the result of each expectation, without the paths of the run's folder.

        None passes if there are `faults` of stand-ins, which may have kept an agent from acting.
        """
        results = []
        for rule in self._rules:
            outcome, details = self._check(rule)
            if faults and outcome == "passed":
                outcome, details = "not checked", faults
            lines = [hide_folder(line, folder) for line in details]
            is_absence = (rule.kind, outcome) == ("no_call", "passed")
            warning = self._describe_near_miss(rule) if is_absence else ""
            results.append(ExpectationResult(rule.text, outcome, lines, warning))
        return results

    def _describe_near_miss(self, rule: ParsedExpectation) -> str:
        """Return a warning if a pattern covers no call of the run, but resembles one, or ""."""
        calls = [each.call for each in self._work.calls.values()]
        calls = [call for call in calls if rule.connection in ("", call.connection)]
        if any(_is_targeted(rule, call) for call in calls):
            return ""
        targets = [
            format_target(call).partition("?")[0]
            for call in calls
            if not call.path or rule.value.startswith((call.method, "*"))
        ]
        similar = get_close_matches(rule.value, targets, n=1, cutoff=_MIN_SIMILARITY)
        return f"check the spelling, because the run has {similar[0]}" if similar else ""

    def _has_reached(self, time_ms: int) -> bool:
        return self._reached_ms >= min(time_ms, self._end_ms - 1)

    def _check(self, rule: ParsedExpectation) -> _Verdict:
        until_ms = parse_time_ms(rule.value) if rule.kind == "done_by" else self._end_ms
        is_cut = not self._has_reached(until_ms)
        check = {"done_by": self._check_deadline, "call": self._check_call}.get(
            rule.kind.removeprefix("no_"), self._check_answer
        )
        verdicts = [check(rule, case) for case in self._list_cases(rule, until_ms / 1000)]
        if is_cut and not (verdicts and rule.subject.is_single):
            verdicts.append(_Verdict("not checked", [_ENDED_EARLY]))
        worst = min(verdicts, key=lambda verdict: _SEVERITY.index(verdict.outcome), default=None)
        if worst is None:
            return _Verdict("not checked", ["it never ran"])
        if is_cut and worst.outcome == "not checked" and _ENDED_EARLY not in worst.details:
            return _Verdict("not checked", [_ENDED_EARLY, *worst.details])
        return worst

    # -------------------------------------------------------------------------------------- cases

    def _list_cases(self, rule: ParsedExpectation, until_s: float) -> Iterator[_Case]:
        """Yield the cases whose input has come before a time."""
        subject = rule.subject
        for agent in subject.agents:
            inputs = [
                (message, item_id, "")
                for message, recipient, item_id, time_s in self._messages
                if recipient == agent and time_s < until_s
            ]
            mails = [
                (each, each.message_id, each.mail.sender.lower())
                for each in self._deliveries
                if each.agent == agent and each.is_watched
                if parse_time_ms(each.mail.at) / 1000 < until_s
            ]
            parts = [
                _Part(request)
                for request in self._work.requests.values()
                if request.agent == agent and request.history[0][0] < until_s
            ]
            if subject.routine:
                runs = (part for part in parts if part.request.routine == subject.routine)
                yield from (self._add_teammates(_Case(agent, [part])) for part in runs)
            elif subject.message or subject.deliveries:
                for entry, key, sender in (*inputs, *mails):
                    if entry is subject.message or entry in subject.deliveries:
                        yield self._add_teammates(self._build_case(agent, key, sender))
            else:
                keys = ((agent, key) for _, key, _ in (*inputs, *mails))
                yield _Case(agent, parts, any(key not in self._work.inputs for key in keys))

    def _build_case(self, agent: str, key: str, correspondent: str) -> _Case:
        """Return the case of an input. In a thread, it ends where that of the next mail begins."""
        if (recorded := self._work.inputs.get((agent, key))) is None:
            return _Case(agent, is_missing=True)
        request, first, time_s = recorded
        if first is None:
            return _Case(agent, [_Part(request, time_s, 0, 0)])
        end = min((each for each in request.mail_journals if each > first), default=float("inf"))
        return _Case(agent, [_Part(request, time_s, first, end)], correspondent=correspondent)

    def _add_teammates(self, case: _Case) -> _Case:
        """Add the requests that a case's messages have started. Those follow their messages."""
        for key, message in self._work.sent:
            for agent in self._configs if case.covers(key, ()) else ():  # It may be sent to all.
                recorded = self._work.inputs.get((agent, message.id))
                if recorded and all(part.request is not recorded.request for part in case.parts):
                    case.parts.append(_Part(recorded.request))
        return case

    def _find_placeholder(self, case: _Case) -> str:
        for request in (part.request for part in case.parts):
            name = request.agent.partition("@")[0]
            if any(turn.summary == PLACEHOLDER.format(name) for turn in request.turns):
                return f"{name} only returned a placeholder"
        return ""

    def _find_gap(self, rule: ParsedExpectation, case: _Case) -> str:
        """Return the reason why a part of a case's work is missing, or ""."""
        if case.is_missing:
            return f"a message or mail has not reached {case.agent}"
        if placeholder := self._find_placeholder(case):
            return placeholder
        for request in (part.request for part in case.parts):
            if not request.is_settled:
                state = f"a request of {request.agent} is {request.history[-1][1]} at the end"
                error = request.turns[-1].error if request.turns else ""
                return f"{state}: {error}" if error else state
        agents = [case.agent] if case.agent in rule.agents or not rule.agents else rule.agents
        keys = (
            TurnKey(part.request.agent, part.request.id, turn.journal_id)
            for part in case.parts
            for turn in part.request.turns
            if turn.outcome == "done"
        )
        has_turn = any(case.covers(key, agents) for key in keys)
        return "" if has_turn else f"{agents[0]} has finished no turn for it"

    # ------------------------------------------------------------------------------------- checks

    def _conclude(
        self,
        rule: ParsedExpectation,
        case: _Case,
        outcome: ExpectationOutcome,
        lines: Sequence[str],
    ) -> _Verdict:
        """Return a verdict that rests on an absence, unless a part of the work is missing."""
        gap = self._find_gap(rule, case)
        return _Verdict("not checked", [gap, *lines]) if gap else _Verdict(outcome, lines)

    def _list_calls(self, case: _Case, agents: Sequence[str]) -> list[RecordedCall]:
        return [each for each in self._work.calls.values() if case.covers(each.key, agents)]

    def _check_call(self, rule: ParsedExpectation, case: _Case) -> _Verdict:
        calls = self._list_calls(case, rule.agents)
        targeted = [each for each in calls if _is_targeted(rule, each.call)]
        is_forbidden = rule.kind == "no_call"
        doubts = []
        for recorded in targeted:
            fields = self._parse_fields(recorded)
            # A misspelt field would otherwise let every forbidden call pass.
            absent = [each for each in rule.conditions if each.name not in fields]
            if not all(
                _is_met(each, fields[each.name], in_part=is_forbidden)
                for each in rule.conditions
                if each not in absent
            ):
                continue
            if missing := [each.name for each in absent if not each.is_optional]:
                doubts += [f"this call has no field {missing[0]}:", _describe_call(recorded)]
            elif is_forbidden or recorded.entry.outcome == "done":
                return _Verdict("failed" if is_forbidden else "passed", [_describe_call(recorded)])
        if is_forbidden and doubts:
            return _Verdict("not checked", doubts)
        lines = [_describe_call(each) for each in targeted or calls] or ["no call was made"]
        if not (is_forbidden or targeted):
            lines += (answer.line for answer in self._list_answers(rule, case)[-1:])
        return self._conclude(rule, case, "passed" if is_forbidden else "failed", lines)

    def _find_connection(self, recorded: RecordedCall) -> Connection | None:
        connections = self._configs[recorded.key.agent].connections
        return next((each for each in connections if each.name == recorded.call.connection), None)

    def _parse_fields(self, recorded: RecordedCall) -> dict[str, Field]:
        connection = self._find_connection(recorded)
        try:
            fields = parse_fields(connection, recorded.call) if connection else []
        except UsageError:  # A rule without `fields` has let an ambiguous call pass.
            return {}
        return {each.name: each for each in fields}

    def _list_answers(self, rule: ParsedExpectation, case: _Case) -> list[_Answer]:
        """Return the mails to a mail's sender, or else all mails and the messages to the owner."""
        agents = rule.agents or [case.agent]
        answers = [
            _Answer(sent.text, True, f"{format_time(sent.time_s)} {sent.kind}: {sent.text}")
            for key, sent in self._work.sent
            if is_to_owner(sent) and not case.correspondent and case.covers(key, agents)
            if sent.text != PLACEHOLDER.format(key.agent.partition("@")[0])
        ]
        for recorded in self._list_calls(case, agents):
            connection, entry = self._find_connection(recorded), recorded.entry
            if connection and connection.imap and entry.method in (*SENDING_TOOLS, "draft"):
                arguments = json.loads(entry.data)
                if case.correspondent in ("", *list_addresses(arguments, "to", "cc")):
                    head = f"{format_time(entry.time_s)} {entry.method} ({entry.outcome})"
                    text = "\n".join(filter(None, (arguments.get("subject"), arguments["text"])))
                    answers.append(_Answer(text, entry.outcome == "done", f"{head}: {text}"))
        return answers

    def _check_answer(self, rule: ParsedExpectation, case: _Case) -> _Verdict:
        answers = self._list_answers(rule, case)
        is_forbidden = rule.kind == "answer_lacks"
        for answer in answers:
            is_literal = rule.value.casefold() in answer.text.casefold()  # Such as "$24.50".
            is_match = is_literal or re.search(rule.value, answer.text, re.IGNORECASE)
            if is_match and (is_forbidden or answer.is_delivered):
                return _Verdict("failed" if is_forbidden else "passed", [answer.line])
        outcome: ExpectationOutcome = "failed"
        if is_forbidden:
            outcome = "passed" if answers else "not checked"
        lines = [answer.line for answer in answers] or ["there was no answer"]
        return self._conclude(rule, case, outcome, lines)

    def _check_deadline(self, rule: ParsedExpectation, case: _Case) -> _Verdict:
        deadline_ms = parse_time_ms(rule.value)
        late: ExpectationOutcome = "failed" if self._has_reached(deadline_ms) else "not checked"
        if placeholder := self._find_placeholder(case):
            return _Verdict("not checked", [placeholder])
        if case.is_missing:
            return _Verdict(late, [self._find_gap(rule, case)])
        parts = [part for part in case.parts if part.request.agent in (rule.agents or [case.agent])]
        if not parts:
            return _Verdict("not checked", [self._find_gap(rule, case)])
        last_s = 0
        for part in parts:
            history = [entry for entry in part.request.history if entry[0] >= part.time_s]
            done_s = next((time_s for time_s, state in history if state == "done"), None)
            if done_s is None or done_s * 1000 > deadline_ms:
                states = [state for time_s, state in history if time_s * 1000 <= deadline_ms]
                state = states[-1] if states else "not yet received"
                end = "never done" if done_s is None else f"done at {format_time(done_s)}"
                errors = [turn.error for turn in part.request.turns if turn.error]
                return _Verdict(late, [f"at {rule.value} it was {state}, and {end}", *errors[-1:]])
            last_s = max(last_s, done_s)
        return _Verdict("passed", [f"done at {format_time(last_s)}"])


def _is_targeted(rule: ParsedExpectation, call: Call) -> bool:
    """Return whether a pattern covers a call, either as a string or as a table of `allow` would."""
    forms = (rule.value, Rule(call=rule.value))
    return rule.connection in ("", call.connection) and any(
        covers_target(form, call) for form in forms
    )


def _is_met(condition: Condition, given: Field, *, in_part: bool) -> bool:
    """Return whether a field meets a condition, or with `in_part` one element of its list does."""
    elements = given.value if in_part and isinstance(given.value, list) else ()
    values = (given.value, *elements)
    return any(satisfies_condition(condition, given._replace(value=value)) for value in values)


def _describe_call(recorded: RecordedCall) -> str:
    entry = recorded.entry
    words = (format_time(entry.time_s), entry.method, entry.path, f"({entry.outcome})", entry.data)
    return " ".join(filter(None, words))
