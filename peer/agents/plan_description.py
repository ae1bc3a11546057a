"""Describe a plan for an agent, in the same words for `peer agent add` and for a proposal."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.bindings import list_moved_connections
from peer.agents.definition.config import AgentConfig
from peer.agents.definition.connections import list_moved_secrets
from peer.agents.definition.description import (
    describe_grants,
    describe_routines,
    list_risks,
    list_usable_agents,
)
from peer.agents.definition.directory import DEFINITION_FILE
from peer.agents.hosting import AgentPlan, may_replace_copies
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from peer.home.secret_formats import locate_formats
from peer.trust.people import load_people
from peer.trust.policy import build_classifier


def describe_plan(host: LocalPeer, plan: AgentPlan) -> Iterator[str]:
    """Yield an imperative phrase for each change, and for each thing that the agent may do."""
    config = plan.config
    verb = "add" if plan.previous is None else "update"
    yield f"{verb} the agent {plan.name}, which works in {config.directory}"
    if config.role:
        yield f"give it the role: {config.role}"
    yield from describe_grants(host, config, plan.previous)
    yield from describe_routines(config)


def list_plan_risks(plan: AgentPlan) -> Iterator[str]:
    """Yield each warning that the user must see before confirming a plan."""
    definition = plan.definition
    if may_replace_copies(plan):
        yield (
            f"it starts anew, and replaces the copies of the earlier {plan.name}; to keep its "
            f"memory, run `peer agent move {plan.name} DIR` on a machine with a copy"
        )
    if definition.edited_keys:
        yield f"{DEFINITION_FILE} has edits that take effect: {', '.join(definition.edited_keys)}"
    if definition.is_engine_writable:
        yield f"the agent could have written {DEFINITION_FILE}; continue only if it is yours"
    if any(locate_formats(definition.content.decode(errors="replace"))):
        yield f"{DEFINITION_FILE} seems to hold a key; keep that in a file outside the directory"
    yield from list_moved_secrets(plan.config, plan.previous, load_connection_secrets(plan.folder))
    for _, moved in list_moved_connections(plan.config, plan.previous):
        yield f"{moved.name} has a new address, so its earlier rules wait for you in `peer approve`"
    if plan.previous is None and plan.config.has_sandbox:
        yield from list_usable_agents(plan.request.host, plan.name)
    yield from list_risks(plan.config)
    yield from _describe_unknown_people(plan.request.host, plan.config)


def _describe_unknown_people(host: LocalPeer, config: AgentConfig) -> Iterator[str]:
    """Yield a warning for each name that stands for no person yet, or for two."""
    approvers = (name for connection in config.connections for name in connection.approvers)
    for name in dict.fromkeys([*config.people, *approvers]):
        person = load_people(host).get(name)
        is_invited = person is not None and person.state != "removed"
        is_member = bool(build_classifier(host).list_machines_of(name))
        if is_member and person is not None and person.state == "joined":
            yield f"{name} means the person in the chat, and not the member with that name"
        elif not (is_invited or is_member):
            yield f"{name} is no colleague yet; to invite them, run `peer channel invite {name}`"
