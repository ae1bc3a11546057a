"""Tell the owner how the agents and the machine of version 0.6 now behave differently."""

from __future__ import annotations

from collections.abc import Iterator

from peer.service.migration.steps.from_0_6.rights import has_sandbox
from peer.service.migration.steps.stored_peer import Json, StoredPeer


def add_notes(peer: StoredPeer) -> None:
    """Add the notes on an agent or a machine."""
    if peer.is_agent and peer.get_state("has_left") is None:
        config = peer.load_config()
        peer.urgent_notes += _list_limits(peer, config)
        peer.notes += _list_habits(peer, config)
    elif not peer.is_agent:
        peer.notes += _list_machine_changes(peer)


def _list_limits(agent: StoredPeer, config: Json) -> Iterator[str]:
    """Yield the abilities that an agent has lost, each with the fix."""
    for name in (connection["name"] for connection in config["connections"]):
        if (agent.folder / "logins" / name).is_dir():
            yield f"its login to {name} has ended, so run `peer agent secret {agent.name} {name}`."
    outlets = ("reads_web", "hosts", "ports", "exports_insights")
    if has_sandbox(config) and any(map(config.get, outlets)) and _has_private_teammate(agent):
        yield (
            "gets no text from your other agents, because it could leak their data. "
            "`peer approve` asks you once, when a text waits."
        )
    is_linked = has_sandbox(config) and config["connections"] and config["linked_insights"] is None
    if is_linked and (clusters := ", ".join(agent.list_linked_clusters())):
        yield f"sees no insights of {clusters} until you run `peer agent add NAME --read-linked`."
    if has_sandbox(config) or config["repositories"]:
        yield (
            "package registries are closed, also for tasks. To open one, run "
            "`peer agent add NAME --package pypi`."
        )
    if not config["engines"]:
        yield "some commands and JSON fields were renamed. Compare its code with CHANGELOG.md."
    if agent.has_rows("item WHERE is_local AND NOT auto AND kind = 'announcement'"):
        yield "announcements are gone. Remove `announce` from instructions and code."
    if agent.has_rows("item WHERE is_local AND NOT auto AND kind = 'alert'"):
        yield "an alert is now only a warning, unless its severity is given as `critical`."


def _has_private_teammate(agent: StoredPeer) -> bool:
    teammates = agent.host.agents if agent.host else []
    return any(
        config["connections"] or config["read_folders"] or _has_watch(config)
        for config in (other.load_config() for other in teammates if other is not agent)
    )


def _has_watch(config: Json) -> bool:
    return any(routine["watch"] for routine in config["routines"])


def _list_habits(agent: StoredPeer, config: Json) -> Iterator[str]:
    """Yield the other ways in which an agent behaves differently."""
    if any(connection["url"] for connection in config["connections"]):
        yield (
            "OPTIONS, PROPFIND and REPORT are free reads, like GET. A call that `allow` covers "
            "may now have a file or a header, and `*` as a method includes those of WebDAV. After "
            "a 5xx, you are asked whether the call took effect."
        )
    if config["connections"]:
        yield (
            "replies are masked only for stored secrets and well-known formats of keys. Heartbeats "
            "name connections and folders. `peer approve --always` now adds a rule with limits."
        )
    if agent.has_rows("routine WHERE set_by <> 'default' AND every || watch <> ''"):
        yield "a routine now runs again while an earlier run waits, for example for an approval."
    if _has_watch(config):
        yield "a watched file is new only if its content is, and an empty one waits."


def _list_machine_changes(host: StoredPeer) -> Iterator[str]:
    if host.has_rows("approval WHERE decider = 'user' AND state = 'open'"):
        yield "Open approvals have new IDs, so earlier buttons no longer work. See `peer approve`."
    if machines := ", ".join(sorted(host.list_own_machines() - {host.name})):
        yield (
            f"Your inbox is now also on {machines}. A machine with 0.6 or older cannot decide "
            "this one's approvals or update its copies, so upgrade them all."
        )
