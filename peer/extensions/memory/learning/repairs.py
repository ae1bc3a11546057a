"""Decide whether a repaired failure is worth a lesson, and mask its error line."""

from __future__ import annotations

import re

from peer.extensions.memory.triggers.errors import find_error_pattern
from peer.extensions.memory.triggers.lookup import find_triggered
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.secret_formats import mask_home_directory, mask_secrets
from peer.knowledge.insights.relevance import Scope, build_filter, select_usable_insights
from peer.trust.governance.own_secrets import mask_own_secrets

_PRIVATE_WORD = re.compile(r"(?i)\w@[a-z]|://")
_SECRET_NAME = r"(?:pass(?:word|wd|phrase)?|pwd|secret|token|key|credentials?)"
_NAMED_VALUE = re.compile(
    rf"""(?ix)
    (?:{_SECRET_NAME}(?:['"]?\s*[=:]\s*|\s+(?=['"`]))
    |--[\w-]{{0,30}}{_SECRET_NAME}\s+|\b(?:bearer|authorization:\ \w+)\s+)
    (?:'[^']*'|"[^"]*"|\S)\S*
    """
)


def derive_new_trigger(peer: LocalPeer, scope: Scope, line: str) -> str:
    """Return the trigger for an error line, or "" if it is generic or an insight explains it."""
    matches = find_triggered(peer, build_filter(peer, scope), error=line)
    nodes = peer.home.knowledge.get_by_row_ids([match.row_id for match in matches]).values()
    if select_usable_insights(peer, nodes, scope, (), list):
        return ""
    # Secrets are removed first, because their formats are lost when a line is normalised.
    public_words = set(mask_secrets(mask_own_secrets(peer, line)).split())
    words = [
        word if word in public_words and not _PRIVATE_WORD.search(word) else "*"
        for word in _NAMED_VALUE.sub("*", line).split()
    ]
    return find_error_pattern(mask_home_directory(" ".join(words)))
