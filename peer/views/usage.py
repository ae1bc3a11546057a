"""Total the token usage and cost of agent sessions, for `peer spend`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

from peer.core.labels import format_label, select_dimension
from peer.storage.tasks import SessionUsage


def summarize_usage(sessions: Iterable[tuple[str, SessionUsage]], by: str) -> dict[str, Any]:
    """Group token usage and cost, with the most expensive group first.

    Args:
        sessions: The usage of each agent session, paired with the name of its peer.
        by: The grouping: "model", "label", "peer", or a dimension of labels such as "department".
            A session counts towards each of its labels.

    Returns:
        The JSON of `peer spend`: the groups under `by`, and the total `tokens` and `cost` in
        dollars.
    """
    tokens = Counter[str]()
    micro_usd = Counter[str]()
    total_tokens = total_micro_usd = 0
    for name, usage in sessions:
        for key in _list_groups(name, usage, by) or ["(none)"]:
            tokens[key] += usage.tokens
            micro_usd[key] += usage.micro_usd
        total_tokens += usage.tokens
        total_micro_usd += usage.micro_usd
    return {
        "by": [
            {by: key, "tokens": tokens[key], "cost": micro_usd[key] / 1_000_000}
            for key in sorted(tokens, key=lambda key: (-micro_usd[key], -tokens[key], key))
        ],
        "tokens": total_tokens,
        "cost": total_micro_usd / 1_000_000,
    }


def _list_groups(peer_name: str, usage: SessionUsage, by: str) -> list[str]:
    """Return the names of the groups that a session counts towards."""
    if by == "model":
        return [f"{usage.engine} {usage.model}".rstrip()]
    if by == "peer":
        return [peer_name]
    if by == "label":
        return [format_label(label) for label in usage.labels]
    return [label.partition("/")[2] for label in select_dimension(usage.labels, by)]
