"""Check a scenario's expectations against its agents before the run, so that no typo can pass."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

from peer.agents.connections.mail.tools import list_tools
from peer.agents.connections.permissions import is_selected
from peer.agents.definition.config import AgentConfig, Condition, Connection, Rule, covers_tool
from peer.agents.definition.models.rule import parse_conditions
from peer.agents.definition.rules import describe_condition, parse_pattern
from peer.simulation.layout import Layout
from peer.simulation.mailboxes import Delivery
from peer.simulation.scenario import CHECK_KEYS, Expectation, OwnerMessage, Scenario, parse_time_ms
from peer.simulation.scenario_file import locate_errors
from soma_protocol.errors import UsageError


class Subject(NamedTuple):
    """The addresses of the agents that get a message, a mail or a routine, or of any agents."""

    agents: Sequence[str]
    message: OwnerMessage | None = None
    deliveries: Sequence[Delivery] = ()
    routine: str = ""

    @property
    def is_single(self) -> bool:
        """Whether each agent gets it once, so that the rest of the run adds nothing to it."""
        return bool(self.deliveries or (self.message and not self.message.every))


class ParsedExpectation(NamedTuple):
    """A valid expectation.

    Attributes:
        kind: The key that states it, such as `no_call`.
        value: That key's value, with a call's pattern in its normal form.
        agents: The addresses that `agent` stands for, if it is set.
        connection: The name of a call's connection, or "" for all.
    """

    kind: str
    value: str
    text: str
    subject: Subject
    agents: Sequence[str]
    connection: str = ""
    conditions: Sequence[Condition] = ()


class ExpectationParser:
    """A parser of the expectations of one run, given the agents' configurations by address."""

    def __init__(
        self,
        scenario: Scenario,
        layout: Layout,
        configs: Mapping[str, AgentConfig],
        deliveries: Sequence[Delivery],
    ) -> None:
        self._scenario = scenario
        self._layout = layout
        self._configs = configs
        self._deliveries = deliveries

    def read_all(self) -> list[ParsedExpectation]:
        """Return the rule of each expectation, or raise `FieldError`."""
        scenario = self._scenario
        names = {routine.name for config in self._configs.values() for routine in config.routines}
        for table, entries in (("messages", scenario.messages), ("mails", scenario.mails)):
            for index, name in enumerate(entry.name for entry in entries):
                with locate_errors(table, index, "name"):
                    if name and name in names:
                        problem = "another message, mail or routine has this name"
                        raise UsageError(problem, "choose another")
                names.add(name)
        choices = sorted(names - {""})
        return [self._read(*entry, choices) for entry in enumerate(scenario.expectations)]

    def _read(self, index: int, expectation: Expectation, names: list[str]) -> ParsedExpectation:
        locate = partial(locate_errors, "expectations", index)
        with locate("agent"):
            agents = self._find_addresses(expectation.agent) if expectation.agent else []
        with locate("about"):
            subject = self._find_subject(expectation.about, agents, names)
        kind = next(key for key in CHECK_KEYS if getattr(expectation, key))
        value = getattr(expectation, kind)
        label = ", ".join(filter(None, (expectation.about, expectation.agent)))
        text = f"{label}: {kind.replace('_', ' ')} {value}"
        rule = ParsedExpectation(kind, value, text, subject, agents)
        if kind in ("call", "no_call"):
            return self._read_call(index, expectation, rule)
        if kind == "done_by":
            with locate(kind):
                self._check_deadline(value, subject)
        return rule

    def _find_addresses(self, target: str) -> list[str]:
        return [address for _, address in self._layout.find_agents(target)]

    def _find_subject(self, name: str, agents: list[str], names: list[str]) -> Subject:
        if not name:
            return Subject(agents)
        if name not in names:
            fix = f"use {' or '.join(names)}" if names else "give a message or a mail a `name`"
            raise UsageError(f"no message, mail or routine is named {name!r}", fix)
        for message in self._scenario.messages:
            if message.name == name:
                return Subject(_narrow(self._find_addresses(message.to), agents), message)
        if deliveries := [each for each in self._deliveries if each.mail.name == name]:
            if not all(delivery.is_watched for delivery in deliveries):
                raise UsageError("this mail starts no turn", "let a routine's `mail` watch it")
            recipients = _narrow([delivery.agent for delivery in deliveries], agents)
            return Subject(recipients, deliveries=deliveries)
        runners = [
            address
            for address, config in self._configs.items()
            if any(routine.name == name for routine in config.routines)
        ]
        return Subject(_narrow(runners, agents), routine=name)

    def _check_deadline(self, text: str, subject: Subject) -> None:
        if parse_time_ms(text) > parse_time_ms(self._scenario.duration):
            raise UsageError(f"{text} is after the end", "choose a longer `duration`")
        entry = subject.deliveries[0].mail if subject.deliveries else subject.message
        if entry and parse_time_ms(text) <= parse_time_ms(entry.at):
            raise UsageError(f"{entry.name} arrives only at {entry.at}", "count from the start")

    def _read_call(
        self, index: int, expectation: Expectation, rule: ParsedExpectation
    ) -> ParsedExpectation:
        locate = partial(locate_errors, "expectations", index)
        with locate("connection"):
            connection = self._find_connection(expectation.connection, rule)
        is_http = bool(connection.url)
        with locate(rule.kind):
            pattern = parse_pattern(rule.value, is_http=is_http)
            if is_http and re.search("[?{}<>]", pattern):
                raise UsageError("a path has no query and no named parts", "use * and `fields`")
            if "*" not in pattern and not is_http and not is_selected(connection, pattern):
                raise UsageError(f"{connection.name} has no such tool", "name one of its `tools`")
            arguments = _list_mail_arguments(connection, pattern) if connection.imap else None
        with locate():
            conditions = parse_conditions(dict(expectation.fields), pattern, is_http=is_http)
        for condition in conditions:
            with locate("fields", condition.name):
                _check_condition(condition, arguments)
        phrases = [f"{each.name} {describe_condition(each) or 'set'}" for each in conditions]
        # A teammate may reach the same service under another name.
        name = expectation.connection if rule.kind == "no_call" else connection.name
        text = f"{rule.text} on {name}" if name else rule.text
        text += f" with {', '.join(phrases)}" if phrases else ""
        return rule._replace(value=pattern, text=text, connection=name, conditions=conditions)

    def _find_connection(self, name: str, rule: ParsedExpectation) -> Connection:
        agents = rule.agents or rule.subject.agents
        connections = {each.name: each for key in agents for each in self._configs[key].connections}
        if not connections:
            raise UsageError(f"{agents[0]} has no connection", "name the caller in `agent`")
        if not name and len(connections) == 1:
            return next(iter(connections.values()))
        if name not in connections:
            problem = f"it names no connection of {agents[0]}"
            raise UsageError(problem, f"set `connection` to {' or '.join(connections)}")
        return connections[name]


def _narrow(recipients: list[str], agents: list[str]) -> list[str]:
    """Return the recipients that `agent` names, or all if it names only their teammates."""
    return [address for address in recipients if address in agents] or recipients


def _list_mail_arguments(connection: Connection, pattern: str) -> set[str]:
    """Return the arguments of the mailbox's tools that a pattern covers, or raise `UsageError`."""
    tools = list_tools(connection)
    covered = [tool for tool in tools if covers_tool(Rule(call=pattern), tool.name)]
    if not covered:
        choices = ", ".join(tool.name for tool in tools)
        raise UsageError(f"{connection.name} has no such tool", f"use one of {choices}")
    arguments = {name for tool in covered for name in tool.input_schema["properties"]}
    return arguments | {"to" for tool in covered if tool.name == "reply"}


def _check_condition(condition: Condition, mail_arguments: set[str] | None) -> None:
    if condition.sum_per_day:
        raise UsageError("an expectation is about single calls", "remove `sum_per_day`")
    if mail_arguments is None:
        return
    if condition.name not in mail_arguments:
        choices = ", ".join(sorted(mail_arguments))
        raise UsageError("the tool has no such argument", f"use one of {choices}")
    if condition.name == "text" and condition.match:
        raise UsageError("a * does not cross a space", "use `answer_has` or `answer_lacks`")
