"""Decide whether a repaired failure is worth a lesson, and mask its error line."""

from __future__ import annotations

import re

from peer.coding.lessons.triggers.errors import find_error_pattern
from peer.coding.lessons.triggers.lookup import find_triggered
from peer.home.local_peer import LocalPeer
from peer.home.secrets import (
    SecretDetector,
    list_labelled_values,
    mask_home_directory,
)
from peer.knowledge.insights.relevance import Scope, build_filter, select_usable_insights

_PRIVATE_WORD = re.compile(r"(?i)\w@[a-z]|://|\[secret]")


def derive_new_trigger(peer: LocalPeer, scope: Scope, line: str, root: str = "") -> str:
    """Return the trigger for an error line, or "" if it is generic or an insight explains it."""
    matches = find_triggered(peer, build_filter(peer, scope), error=line)
    nodes = peer.home.nodes.get_by_row_ids([match.row_id for match in matches]).values()
    if select_usable_insights(peer, nodes, scope, (), list):
        return ""
    # Secrets are removed first, because their formats are lost when a line is normalised.
    masked = SecretDetector(peer, [root], values=list_labelled_values(line)).mask(line)
    words = ["*" if _PRIVATE_WORD.search(word) else word for word in masked.split()]
    return find_error_pattern(mask_home_directory(" ".join(words)))
