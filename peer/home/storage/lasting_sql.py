"""SQL conditions for lasting items, shared by the stores that prune and renew them.

`peer.home.storage.mail.lasting` defines the term.
"""

from __future__ import annotations

from peer.home.extension_points import list_kinds_with


def build_withdrawn_sql(link: str) -> str:
    """Return a SQL condition: the author of `node` has linked a later item to it with `link`."""
    return (
        "EXISTS (SELECT 1 FROM edge JOIN node AS later ON later.row_id = edge.source"
        f" WHERE edge.target = node.id AND edge.link = '{link}' AND later.author = node.author)"
    )


# A condition on a row of the table `node`.
LASTING_NODE_SQL = (
    "(node.audience IN ('all', 'restricted') AND (node.kind = 'insight'"
    " OR (node.kind IN ('endorsement', 'dispute', 'retraction') AND NOT EXISTS"
    " (SELECT 1 FROM edge JOIN node AS subject ON subject.id = edge.target"
    " WHERE edge.source = node.row_id AND subject.kind IN ('answer', 'question'))))"
    f" AND (node.kind = 'retraction' OR NOT {build_withdrawn_sql('retracts')}))"
)
# A condition on a row of the table `item`: an extension declares its kind as lasting.
LASTING_KIND_SQL = f"item.kind IN ({', '.join(map(repr, list_kinds_with('lasting')))})"
# A condition on a row of the table `item`. It is valid only after the graph has been pruned.
LASTING_ITEM_SQL = (
    "(item.audience = 'all' AND ((item.is_local = 1 AND item.kind IN ('erasure', 'sharing'))"
    f" OR {LASTING_KIND_SQL}"
    " OR EXISTS (SELECT 1 FROM node WHERE node.id = item.id)"
    " OR EXISTS (SELECT 1 FROM forwarded_item WHERE forwarded_item.relay = item.id)))"
)
