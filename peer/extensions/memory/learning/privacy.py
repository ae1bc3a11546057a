"""Keep personal details out of text that is published without the user's review."""

from __future__ import annotations

import os
import re


def mask_home_directory(text: str) -> str:
    """Write the user's directory as `~` in a text."""
    home = os.path.expanduser("~").rstrip(os.sep)
    return re.sub(rf"(?<![\w.]){re.escape(home)}(?![\w-])", "~", text) if home else text
