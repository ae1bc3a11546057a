"""Mute topics, peers and clusters.

A muted item is still stored and still counts as evidence, but it is neither shown nor forwarded. A
mute target is a topic, a peer's full address, or `@` followed by a cluster name. Muting is private
to the home, except that the agents of a machine share its muted peers and clusters.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from contextlib import closing
from typing import TYPE_CHECKING

from peer.home.agent_facts import list_agent_folders
from peer.home.storage import Home, open_home_in, state_keys

if TYPE_CHECKING:
    from peer.home.storage.nodes import KnowledgeNode


def list_muted(home: Home) -> list[str]:
    """Return the muted topics, peers and clusters in alphabetical order."""
    return home.state.list_suffixes(state_keys.MUTED)


def set_muted(home: Home, target: str, *, remove: bool = False) -> bool:
    """Mute or unmute a topic, peer or cluster.

    Args:
        home: The home that stores the setting.
        target: A topic, a full address or `@cluster`.
        remove: Whether to unmute the target.

    Returns:
        False if the target was already in that state.
    """
    if (target in list_muted(home)) != remove:
        return False
    with home.transaction():
        if remove:
            home.state.delete(state_keys.MUTED[target])
        else:
            home.state.put(state_keys.MUTED[target], 1)
    return True


def set_muted_in_agents(
    host_folder: str | None, targets: Collection[str], *, remove: bool = False
) -> None:
    """Apply `set_muted` to the agents of a peer, for those targets that are not topics.

    Args:
        host_folder: The peer's identity directory.
        targets: Topics, full addresses or `@cluster`.
        remove: Whether to unmute them.
    """
    for folder in list_agent_folders(host_folder):
        own_address = "@".join(os.path.basename(folder).split(".")[:2])
        with closing(open_home_in(folder)) as home:
            for target in targets:
                if "@" in target and target != own_address:
                    set_muted(home, target, remove=remove)


def is_muted(home: Home, author: str, topics: Collection[str] = ()) -> bool:
    """Return whether an item is muted by its author, its author's cluster or one of its topics.

    Args:
        home: The home that stores the mute list.
        author: The author's full address.
        topics: The item's topics.
    """
    return bool(list_mutes_of(home, author, topics))


def list_mutes_of(home: Home, author: str, topics: Collection[str]) -> list[str]:
    """Return those of an author, its cluster and some topics that are muted."""
    subjects = {author, author[author.find("@") :], *topics}
    return [target for target in list_muted(home) if target in subjects]


def filter_unmuted(home: Home, nodes: Sequence[KnowledgeNode]) -> list[KnowledgeNode]:
    """Return the items whose author, cluster and topics are not muted."""
    if not list_muted(home):
        return list(nodes)
    topics = home.nodes.get_topics([node.row_id for node in nodes])
    return [node for node in nodes if not is_muted(home, node.author, topics.get(node.row_id, ()))]
