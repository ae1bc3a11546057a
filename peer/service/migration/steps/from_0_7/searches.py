"""Name the agents whose programs no longer search the web."""

from __future__ import annotations

from peer.service.migration.steps.stored_peer import StoredPeer


def note_lost_searches(agent: StoredPeer) -> None:
    """Add a note on a sandboxed agent that has private data, but not `web`."""
    config = agent.load_config() if agent.is_agent else {}
    if not config.get("engines") or config["is_unconfined"] or config["reads_web"]:
        return
    grants = ("connections", "read_folders", "write_folders")
    if any(map(config.get, grants)) or any(routine["watch"] for routine in config["routines"]):
        agent.notes.append(
            "its program no longer searches the web, because it has private data. "
            "`peer agent add NAME --web` allows that again."
        )
