"""Keep personal details out of text that is published without the user's review."""

from __future__ import annotations

import os
import re

_EMAIL_ADDRESS = re.compile(r"(?<=\w)(?<!\bgit)@[A-Za-z][\w.-]{0,100}\.[A-Za-z]{2}")
_PERSONAL_HEADING = re.compile(
    r"(?i)\b(personal|confidential|private (notes?|memor\w+)|about (me|the user)"
    r"|user(['’]s)?[ _-](profile|preferences?|background|role|info|context))\b"
    r"|(^|> )(user|preferences|private)( >|$)"
)
_PERSONAL_STATEMENT = re.compile(
    r"(?im)\b(do not|don['’]t|never) (share|publish) this\b|\bkeep this (private|confidential)\b"
    r"|^[-* ]{0,8}(the )?user( is an?| lives| works (at|as|for)|['’]s (name|phone|address))\b"
    r"|\b(password|passphrase) is [`'\"]?[^\s\d]{0,40}\d"
)


def is_personal(text: str, heading: str = "") -> bool:
    """Return whether a text seems to describe a person, or to be meant for the user alone."""
    return bool(
        _PERSONAL_HEADING.search(heading)
        or _PERSONAL_STATEMENT.search(text)
        or _EMAIL_ADDRESS.search(f"{heading}\n{text}")
    )


def mask_home_directory(text: str) -> str:
    """Write the user's directory as `~` in a text."""
    home = os.path.expanduser("~").rstrip(os.sep)
    return re.sub(rf"(?<![\w.]){re.escape(home)}(?![\w-])", "~", text) if home else text
