"""Tell the first holder of a name in an agent's `people` or `approvers` from a later one.

A name passes on when a steward gives it to another member, or when the owner invites another
account of the chat under it. The agent's home binds each listed name to a *holder*, and a right
needs both the name and that holder (PEOPLE-10). `peer.agents.bindings` writes the bindings.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.home.agent_facts import CHAT_HOLDER, PERSON_BINDING, format_member_holder, load_bindings
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.trust.governance.authorization import get_authorization
from peer.trust.people import load_people
from peer.trust.policy import build_classifier


def find_holder(machine: LocalPeer, name: str) -> str:
    """Return the present holder of a name, as one of the owner's machines knows it, or ""."""
    person = load_people(machine).get(name)
    if person is not None and person.state == "joined":  # PEOPLE-8.
        return f"{CHAT_HOLDER}{person.service} {person.user}"
    member = get_authorization(machine).find_member(name)
    if member is not None and build_classifier(machine).list_machines_of(name):
        return format_member_holder(member.reuse_count)
    return ""


def is_later_holder(machine: LocalPeer, agent_home: Home, name: str) -> bool:
    """Return whether a name has another holder than the one to whom an agent has bound it."""
    bound = load_bindings(agent_home).get(PERSON_BINDING + name)
    return bound is not None and find_holder(machine, name) not in ("", bound)


def select_bound_names(machine: LocalPeer, agent_home: Home, names: Iterable[str]) -> list[str]:
    """Return the names that still have their first holder, or that have had none."""
    bindings = load_bindings(agent_home)
    return [
        name
        for name in names
        if (bound := bindings.get(PERSON_BINDING + name)) is None
        or bound == find_holder(machine, name)
    ]
