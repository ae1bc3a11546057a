"""Keep an agent's grants with the people and the addresses for which the owner gave them.

`agent.toml` grants rights to names, and a name can come to mean something else. So the agent's home
has a *binding* for each of these, and a grant is suspended while its binding is not met:

| Grant                            | Bound to                         | Passed on by               |
|----------------------------------|----------------------------------|----------------------------|
| A name in `people`, `approvers`  | Its first holder (PEOPLE-10)     | An approval of this module |
| A name in `accept_from`          | Its first holder (CAUSE-26)      | The approval of a sender   |
| A rule in `allow`                | The service's address (CALL-38)  | An approval of this module |

A name is bound as soon as the host knows a holder. A rule needs a binding only once its address has
changed. A binding ends with its grant, so a name that the owner lists anew is bound anew.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from peer.agents.connections.rules import list_suspended_rules
from peer.agents.definition.config import AgentConfig, Connection, load_agent_config
from peer.agents.definition.connections import describe_address
from peer.agents.definition.rules import describe_rule, format_rule_binding
from peer.agents.peers import iter_hosted_agents
from peer.agents.turns.store import TurnStore
from peer.home.agent_facts import (
    BINDING_KIND,
    CHAT_HOLDER,
    PERSON_BINDING,
    SENDER_BINDING,
    format_member_holder,
    load_bindings,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.trust.approvals.kinds import (
    ApprovalKind,
    build_approval,
    load_salt,
    request_rule_update,
    require_approval,
    store_decision,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.holders import find_holder, is_later_holder
from soma_protocol.records import replace

HOLDER_KIND = "holder"


def update_bindings(host: LocalPeer, home: Home, previous: AgentConfig | None = None) -> None:
    """Bind an agent's new grants, and drop the bindings of former ones. Requires a transaction.

    Args:
        host: The agent's machine.
        home: The agent's database, with its present configuration.
        previous: The configuration that this transaction has replaced, if any.
    """
    config, stored = load_agent_config(home), load_bindings(home)
    found = {PERSON_BINDING + name: find_holder(host, name) for name in _list_people(config)}
    for name in config.accept_from:
        member = get_authorization(host).find_member(name)
        is_held = member is not None and member.active
        found[SENDER_BINDING + name] = (
            format_member_holder(member.reuse_count) if member and is_held else ""
        )
    for connection in config.connections:
        found |= {format_rule_binding(connection, rule): "" for rule in connection.allow}
    for old, new in list_moved_connections(config, previous):
        kept = (rule for rule in new.allow if rule in old.allow)
        found |= {format_rule_binding(new, rule): describe_address(old) for rule in kept}
    changes = dict.fromkeys(stored.keys() - found.keys(), "")
    changes |= {key: value for key, value in found.items() if value and key not in stored}
    _save_bindings(home, changes)


def list_moved_connections(
    config: AgentConfig, previous: AgentConfig | None
) -> Iterator[tuple[Connection, Connection]]:
    """Yield the old and the new form of each connection that takes a rule to another address."""
    earlier = {each.name: each for each in (previous.connections if previous else ())}
    for new in config.connections:
        old = earlier.get(new.name, new)
        if describe_address(old) != describe_address(new) and {*old.allow} & {*new.allow}:
            yield old, new


def _list_people(config: AgentConfig) -> list[str]:
    approvers = (name for connection in config.connections for name in connection.approvers)
    return [*dict.fromkeys([*config.people, *approvers])]


def _save_bindings(home: Home, changes: Mapping[str, str]) -> None:
    """Replace some bindings. An empty value deletes one."""
    for subject, value in changes.items():
        home[ApprovalStore].delete(kind=BINDING_KIND, subject=subject)
        if value:
            home[ApprovalStore].save(Approval("", BINDING_KIND, subject, value, state="bound"))


def review_bindings(host: LocalPeer) -> None:
    """Bind the names that have got a holder, and ask the owner about each suspended grant."""
    for agent in iter_hosted_agents(host):
        with agent.home.transaction():
            update_bindings(host, agent.home)
        for approval in _list_approvals(host, agent):
            require_approval(host, approval)


def describe_suspensions(host: LocalPeer, agent: LocalPeer) -> Iterator[str]:
    """Yield an imperative phrase for each suspended name or connection of an agent."""
    for approval in _list_approvals(host, agent):
        yield f"withhold {approval.details['grant']} until you run `peer approve {approval.id}`"


def _list_approvals(host: LocalPeer, agent: LocalPeer) -> Iterator[Approval]:
    """Yield an approval for each later holder, and for each connection with suspended rules."""

    def build(grant: str, summary: str, lines: list[str], changes: dict[str, str]) -> Approval:
        approval = build_approval(
            host,
            HOLDER_KIND,
            f"{agent.name}/{grant}",
            summary,
            "\n".join(lines),
            content=[changes, load_salt(agent)],
            details={"grant": grant, "bindings": changes},
            agent=agent.name,
        )
        return replace(approval, needs_terminal=True)

    config = load_agent_config(agent.home)
    for name in (name for name in _list_people(config) if is_later_holder(host, agent.home, name)):
        holder = find_holder(host, name)
        person = "a new member"
        if holder.startswith(CHAT_HOLDER):
            person = f"the account {holder.removeprefix(CHAT_HOLDER)}"
        summary = f"another person now has the name {name}, to which {agent.name} gives rights"
        lines = [f"give the rights of the earlier {name} to {person}:"]
        if name in config.people:
            lines.append(f"ask {agent.name}, which remembers the earlier {name}")
        lines += (
            f"approve any call to {each.name}"
            for each in config.connections
            if name in each.approvers
        )
        yield build(f"the rights of {name}", summary, lines, {PERSON_BINDING + name: holder})
    for connection in config.connections:
        if rules := list_suspended_rules(agent.home, connection):
            summary = (
                f"{connection.name} has a new address, where the rules of {agent.name} do not apply"
            )
            lines = [f"let it call the server {describe_address(connection)} unasked with:"]
            lines += map(describe_rule, rules)
            changes = {format_rule_binding(connection, rule): "" for rule in rules}
            yield build(f"the earlier rules of {connection.name}", summary, lines, changes)


class HolderApprovals(ApprovalKind):
    """The suspended grants of a peer's agents. A denial leaves them suspended."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the open and the denied approvals."""
        for agent in iter_hosted_agents(self.peer):
            yield from _list_approvals(self.peer, agent)

    def decide(self, approval: Approval) -> None:
        """Pass a grant on, or remember the denial."""
        if approval.state != "approved":
            store_decision(self.peer, approval)
            return
        for agent in iter_hosted_agents(self.peer):
            if approval.id in (each.id for each in _list_approvals(self.peer, agent)):
                with agent.home.transaction():
                    _save_bindings(agent.home, approval.details["bindings"])
                    agent.home[TurnStore].set_review_due(is_due=True)
        with self.peer.home.transaction():
            self.peer.home[ApprovalStore].delete(kind=HOLDER_KIND, subject=approval.subject)
        request_rule_update(self.peer)
