"""Bind the names that an agent lists to their holders at the time of the upgrade."""

from __future__ import annotations

import json

from peer.service.migration.steps.stored_peer import Json, StoredPeer

_STATES = ("invited", "joined", "removed")
_FORMER_HOLDER = "former"  # No holder equals this.


def bind_names(agent: StoredPeer) -> None:
    """Add the bindings, so that a name that has lost its holder passes no right on (PEOPLE-10).

    The host's next tick binds the members that have joined with a ticket of the present roster.
    """
    if not agent.is_agent:
        if agent.agents:
            agent.put_state("rules_version", agent.get_state("rules_version", 0) + 1)
        return
    config, machine = agent.load_config(), agent.host or agent
    members = {
        member["name"]: f"member {member.get('reuse_count', 0)}"
        for member in machine.roster["members"]
    }
    people = _load_people(machine)
    approvers = [name for each in config["connections"] for name in each.get("approvers", ())]
    holders = {f"sender/{name}": members.get(name) for name in config["accept_from"]}
    for name in (*config.get("people", ()), *approvers):
        person = people.get(name, {"state": "invited"})
        holder = members.get(name)
        if person["state"] == "joined":
            holder = f"chat {person['service']} {person['user']}"
        elif person["state"] == "removed" and name not in machine.members:
            holder = _FORMER_HOLDER
        holders[f"person/{name}"] = holder
    empty = dict.fromkeys(("id", "summary", "text", "reason", "at"), "")
    fixed = empty | {"kind": "binding", "decider": "user", "state": "bound", "details": "{}"}
    for subject, holder in holders.items():
        if holder:
            agent.put_row("approval", fixed | {"subject": subject, "digest": holder})


def _load_people(machine: StoredPeer) -> dict[str, Json]:
    """Return the latest invitation of each name, in its most advanced state."""

    def rank(person: Json) -> tuple[int, int, int]:
        return person["invited_at"], _STATES.index(person["state"]), -person.get("joined_at", 0)

    lists = machine.list_states("people:").values()
    entries = [row[0] for text in lists for row in json.loads(text)]
    return {person["name"]: person for person in sorted(entries, key=rank)}
