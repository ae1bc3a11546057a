"""Describe what a configuration grants, for `peer agent add` and `peer agent show`."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.definition.config import EVENT_SHARE, HEARTBEAT, AgentConfig, Routine
from peer.agents.definition.connections import (
    UsageDescriber,
    describe_connection,
    list_connection_risks,
)
from peer.agents.definition.paths import load_other_agents
from peer.bus.mail.exports import list_linked_clusters
from peer.home.agent_facts import Guard
from peer.home.local_peer import LocalPeer
from peer.home.schedule import NEVER, describe_schedule
from peer.home.text import format_count, format_exact_duration, format_usd
from peer.trust.policy import select_rights
from peer.trust.senders import hears_only_listed
from soma_protocol.page import ALL
from soma_protocol.records import replace

UNCONFINED_ANSWERS = (
    "other clusters can start its runner WITHOUT the sandbox; if a question misleads it, it can do "
    "all that you can, and reveal your files or any memory of its own"
)


def describe_grants(
    host: LocalPeer,
    config: AgentConfig,
    previous: AgentConfig | None,
    describe_usage: UsageDescriber | None = None,
) -> Iterator[str]:
    """Yield an imperative phrase for an agent's runner, each of its permissions, and its limits.

    Args:
        host: The peer that hosts the agent.
        config: The configuration to describe.
        previous: The one that is in effect, or None for a new agent.
        describe_usage: If given, each rule is followed by its result.
    """
    from peer.agents.definition.engine_keys import describe_sandbox

    if config.engines:
        yield f"run {', or else '.join(config.engines)} for its turns"
    else:
        yield f"run {_quote_command(config.command or config.function)} for its turns"
    yield from describe_sandbox(host, config)
    if config.repositories:
        yield f"let it read the last commit of, and add tasks in, {', '.join(config.repositories)}"
    if config.reads_web:
        yield "let it read public web pages"
    for connection in config.connections:
        yield from describe_connection(connection, describe_usage)
    yield from _describe_linked_sharing(host, config, previous)
    if config.answers_linked:
        yield f"let it answer linked clusters in {format_count(config.answer_linked, 'turn')} a day"
        shown = ", ".join(["its role", "instructions", "exported insights", *config.answer_files])
        yield f"show such a turn only this, all of which the asker may obtain: {shown}"
    yield "wake it for messages from you and your team"
    if config.lead:
        yield "make it the lead: give it your goals, and wake it when agents or requests fail"
    elif previous and previous.lead:
        yield "end its part as the lead"
    if config.people:
        yield f"let {', '.join(config.people)} ask it, and let it write to them"
    yield from _describe_senders(config)
    cost = f"{format_usd(config.budget_micro_usd / 1e6)} and " if config.engines else ""
    turns = format_count(config.max_turns, "turn")
    timeout = format_exact_duration(config.timeout_ms)
    yield f"limit it to {cost}{turns} a day, and each turn to {timeout}"
    if any(routine.mail or routine.watch or routine.when for routine in config.routines):
        yield f"let e-mail and other events use up to {EVENT_SHARE:.0%} of each daily limit"
    if config.keep_days:
        yield f"delete its messages and its turns after {format_count(config.keep_days, 'day')}"


def _describe_senders(config: AgentConfig) -> Iterator[str]:
    """Yield the agents that an agent hears, and the approvals that it needs to hear more."""
    rights = list(config.list_rights())
    listed = ", ".join(config.accept_from)
    has_rules = any(connection.allow for connection in config.connections)
    consequence = ", who can make it use its rules" if has_rules else ""
    guarded_rights = select_rights(rights, Guard.OWN_SENDER)
    if ALL in config.accept_from:
        yield "let every agent write to it, and so use its rights" + " and rules" * has_rules
    elif guarded_rights:
        if listed:
            yield f"let {listed} write to it, and so use its rights"
        which = "another" if listed else "a"
        yield f"ask you before {which} sandboxed agent may send it messages"
        if has_rules:
            yield f"let it hear accepted agents and those without a sandbox{consequence}"
    elif hears_only_listed(config.accept_from, guarded_rights):
        yield f"let it hear {listed}{consequence}; any other agent of yours needs your approval"
    else:
        yield f"let it hear your other agents{consequence}"
    if outlets := [right.describe() for right in select_rights(rights, Guard.OUTLET)]:
        yield (
            f"because it has {', '.join(outlets)}, ask you before it hears any of your agents "
            "while another one has a connection, a folder or a repository"
        )


def list_usable_agents(host: LocalPeer, name: str) -> Iterator[str]:
    """Yield a warning for each agent of this machine whose rights the new agent `name` can use."""
    for other_name, other in load_other_agents(host, name).items():
        is_listed = not {ALL, name}.isdisjoint(other.accept_from)
        needs_listing = select_rights(other.list_rights(), Guard.OWN_SENDER)
        has_rules = any(connection.allow for connection in other.connections)
        if needs_listing and is_listed:
            yield f"it can use the rights of your agent {other_name}, whose `accept_from` covers it"
        elif has_rules and not needs_listing and (is_listed or not other.accept_from):
            yield f"your agent {other_name} has rules, and this agent can make it use them"


def describe_routines(config: AgentConfig) -> Iterator[str]:
    """Yield an imperative phrase for the heartbeat, and for each routine with its text."""
    heartbeat = config.get_routine(HEARTBEAT)
    if config.every is None:
        yield f"wake it every 6h{_describe_engines(heartbeat)}, if it has a goal or a HEARTBEAT.md"
    elif config.every != NEVER:
        yield f"wake it {describe_trigger(replace(heartbeat, every=config.every))}"
    for routine in config.routines:
        if routine.name != HEARTBEAT:
            yield f"run the routine {routine.name} {describe_trigger(routine)}: {routine.text}"


def describe_trigger(routine: Routine) -> str:
    """Return the occasions on which a routine runs, as in "every 5 minutes", and its engines."""
    triggers = []
    if routine.every:
        condition = f", if {_quote_command(routine.when)} prints something" if routine.when else ""
        zone = f" ({routine.zone})" if routine.zone and " " in routine.every else ""
        triggers.append(describe_schedule(routine.every) + zone + condition)
    if routine.watch:
        triggers.append(f"with each new or changed file in {routine.watch}")
    if routine.mail:
        triggers.append(f"with each new e-mail in {routine.mailbox}/{routine.mail_folder}")
    return (", and ".join(triggers) or "only by hand") + _describe_engines(routine)


def _describe_engines(routine: Routine) -> str:
    return f", using {', or else '.join(routine.engines)}" if routine.engines else ""


def _quote_command(command: str) -> str:
    """Quote a command on one line. Its line breaks stay visible, because they end a comment."""
    return "`" + command.strip().replace("\n", "\\n") + "`"


def _describe_linked_sharing(
    host: LocalPeer, config: AgentConfig, previous: AgentConfig | None
) -> Iterator[str]:
    """Yield whether the agent exports and reads insights, if there is a link or a choice."""
    has_exported = previous is not None and previous.exports_insights
    clusters = list_linked_clusters(host)
    is_chosen = has_exported or config.exports_insights or config.linked_insights is not None
    if not (is_chosen or clusters):
        return
    if config.exports_insights:
        readers = f"{', '.join(clusters)} and any further" if clusters else "any"
        yield (
            f"let {readers} linked cluster and every guest read its insights and its questions to "
            "all, and let it write to linked clusters (--no-export changes that)"
        )
        if previous and not has_exported:
            yield "keep what it has written without --export from linked clusters"
    else:
        yield "keep all that it writes from linked clusters (--export changes that)"
        if has_exported:
            yield "leave what has already crossed a link where it is"
    if config.reads_linked_insights:
        yield "show it linked clusters' insights (--no-read-linked changes that)"
    else:
        yield "show it no insights of linked clusters (--read-linked changes that)"


def list_people_risks(config: AgentConfig) -> Iterator[str]:
    """Yield the warnings about an agent's `people` and `approvers`."""
    if config.people:
        yield f"{', '.join(config.people)} can learn all that it knows, and make it use its rights"
    for connection in config.connections:
        for name in connection.approvers:
            verbs = "ask for, correct" if name in config.people else "correct"
            yield f"{name} can {verbs} and approve ANY call to {connection.name}"


def list_risks(config: AgentConfig) -> Iterator[str]:
    """Yield a warning for each part of an agent that the sandbox does not confine."""
    if config.engines and config.is_unconfined:
        yield "the engine runs WITHOUT the sandbox: a message can make it do all that you can"
    elif not config.engines:
        runner = "command" if config.command else "function"
        yield f"the {runner} runs with all of your rights, WITHOUT a sandbox"
    if config.linked_insights and (config.is_unconfined or not config.engines):
        yield "it reads text from other clusters WITHOUT the sandbox, and may act on it"
    if config.answers_linked and not config.has_sandbox:
        yield UNCONFINED_ANSWERS
    elif config.needs_answer_confirmation:
        yield "it answers no linked cluster until you run `peer agent add` with --answer-unconfined"
    elif config.answer_linked and not config.exports_insights:
        yield "it answers no linked cluster until you run `peer agent add` with --export"
    yield from list_people_risks(config)
    for connection in config.connections:
        yield from list_connection_risks(connection)
        if connection.mcp_command and not config.has_sandbox:
            yield f"the server {connection.name} runs WITHOUT the sandbox, and can reach any host"
    if config.reads_web and config.engines:
        yield "a web page can mislead it, and it can leak all that it can read to any web site"
    for routine in config.routines:
        if routine.when:
            yield f"routine {routine.name} runs {_quote_command(routine.when)} WITHOUT the sandbox"
