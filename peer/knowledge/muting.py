"""What a peer has muted: it is known, and counts as ever, but is neither shown nor carried on.

Each is a topic, a peer by its full address, or `@` and a cluster. Only this home knows of it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from peer.storage import Home
from peer.storage.knowledge import KnowledgeNode

_MUTED_KEY_PREFIX = "muted:"


def list_muted(home: Home) -> list[str]:
    """All that is muted, in alphabetical order."""
    return home.state.list_suffixes(_MUTED_KEY_PREFIX)


def set_muted(home: Home, target: str, *, remove: bool = False) -> bool:
    """Mute something, or hear of it again; False where that was so before."""
    if (target in list_muted(home)) != remove:
        return False
    with home.transaction():
        if remove:
            home.state.delete(_MUTED_KEY_PREFIX + target)
        else:
            home.state.put(_MUTED_KEY_PREFIX + target, 1)
    return True


def is_muted(home: Home, author: str, topics: Collection[str] = ()) -> bool:
    """Whether what somebody (full address) says on these topics is muted."""
    words = list_muted(home)
    return bool(words) and not {author, author[author.find("@") :], *topics}.isdisjoint(words)


def filter_unmuted(home: Home, nodes: Sequence[KnowledgeNode]) -> list[KnowledgeNode]:
    """These without what is muted."""
    if not list_muted(home):
        return list(nodes)
    topics = home.knowledge.get_topics([node.row_id for node in nodes])
    return [node for node in nodes if not is_muted(home, node.author, topics.get(node.row_id, ()))]
