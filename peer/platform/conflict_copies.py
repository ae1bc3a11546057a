"""Recognize the copy that a sync tool makes when two machines have changed one file.

It holds the losing version, which an agent would take for instructions or for a new delivery.
Only a name that a person would not choose counts, so `notes (2).md` is an ordinary file.
"""

from __future__ import annotations

import re

CONFLICT_PROBLEM = "is a sync tool's conflict copy"
CONFLICT_REMEDY = "merge it into the original, and delete it"
# Dropbox translates these words.
_WORDS = (
    "conflicted copy|in konflikt stehende kopie|copie en conflit|copia en conflicto"
    "|copia in conflitto|cópia em conflito|競合コピー|case clash from|sfconflict|edit conflict"
)
_PATTERNS = (
    r"\.sync-conflict-\d{8}-\d{6}",  # Syncthing.
    # Dropbox, Nextcloud, Obsidian, Proton Drive and Seafile add a date.
    rf"\((?=[^()]*(?:{_WORDS}))[^()]*\d{{4}}-?\d\d-?\d\d",
    r"\((?:conflicted copy|(?:case|selective sync|unicode encoding) conflict)(?: \d+)?\)",
    r"_conflict-\d{8}-\d{6}",  # ownCloud.
    r"_\w{3}-\d\d-\d{6}-\d{4}_\w*conflict",  # Synology Drive.
    r"\.conflict\d+$",  # rclone bisync.
)


def is_conflict_copy(name: str) -> bool:
    """Return whether a file or a folder has the name of a conflict copy."""
    name = name.lower()
    # A watch asks about thousands of names, and this test is much faster.
    has_word = "nfli" in name or "clash" in name or "競合" in name
    return has_word and bool(re.search("|".join(_PATTERNS), name))
