"""Find the codec for a charset that a mail or an HTTP reply declares."""

from __future__ import annotations

import codecs

# Programs declare a charset, and then use characters of its extension.
_EXTENSIONS = {
    "ascii": "",
    "iso8859-1": "cp1252",
    "iso8859-9": "cp1254",
    "tis-620": "cp874",
    "gb2312": "gb18030",
    "gbk": "gb18030",
    "big5": "cp950",
    "euc_kr": "cp949",
    "shift_jis": "cp932",
    "iso2022_jp": "iso2022_jp_ext",
}
_ALIASES = {"windows-874": "cp874", "windows-31j": "cp932", "unicode-1-1-utf-7": "utf-7"}
# These codecs of Python are not charsets, and some take quadratic time.
_OTHER_CODECS = ("punycode", "idna", "unicode-escape", "raw-unicode-escape", "undefined", "charmap")


def find_codec(charset: str) -> str:
    """Return the name of Python's codec, or "" if the charset is unknown or ASCII."""
    name = charset.strip("\"' ").lower().removeprefix("x-").removesuffix("-i")
    try:
        codec = codecs.lookup(_ALIASES.get(name, name)).name
    except LookupError, ValueError:
        return ""
    return "" if codec in _OTHER_CODECS else _EXTENSIONS.get(codec, codec)
