"""Recognize changes that a diff cannot show faithfully. These functions perform no I/O.

Only new content counts, so a deletion, a plain rename and an unchanged line hide nothing.
"""

from __future__ import annotations

import posixpath
import re
import unicodedata
from collections import Counter
from collections.abc import Collection

from peer.coding.code.git.patches import FilePatch
from peer.coding.tasks.git.command import LINK_MODE, SUBMODULE_MODE
from peer.coding.tasks.policy.acceptance import FileReason

MAX_LINE_CHARS = 10_000  # Views show a line up to this length in full.
MAX_IMAGE_BYTES = 4 << 20  # The dashboard displays an image up to this size.
IMAGE_SIGNATURE = re.compile(  # SVG is excluded because it can contain scripts.
    rb"(?P<png>\x89PNG\r\n\x1a\n)|(?P<jpeg>\xff\xd8\xff)|(?P<gif>GIF8[79]a)|(?P<webp>RIFF.{4}WEBP)"
    rb"|(?P<avif>\0\0\0.ftypavif)|(?P<ico>\0\0\x01\0)",
    re.DOTALL,
)

_INVALID_BYTE = re.compile(r"[\ud800-\udfff]")
# Emoji and many scripts need joiners, direction marks and variation selectors; ASCII does not.
_MARKS = r"\u034f\u061c\u180b-\u180f\u200b-\u200f\u2060\ufe00-\ufe0f\U000e0100-\U000e01ef"
_HIDDEN_CHARACTER = re.compile(
    r"[\x00-\x08\x0b-\x1f\x7f-\x9f\xad\u115f\u1160\u17b4\u17b5\u2028-\u202e\u2061-\u206f\u3164"
    r"\ufeff\uffa0\ufff0-\ufffb\U0001bca0-\U0001bca3\U0001d173-\U0001d17a"
    r"\U000e0000-\U000e00ff\U000e01f0-\U000e0fff]"
    rf"|[{_MARKS}]{{3}}|(?<![^\x00-\x7f])[{_MARKS}]+(?![^\x00-\x7f])"
)
# These are CRLF, a page break on a line of its own, and the flag of a region such as Wales.
_HARMLESS = re.compile(r"\r$|^\f\r?$|\U0001f3f4[\U000e0061-\U000e007a]{5}\U000e007f", re.MULTILINE)
_BYTE_ORDER_MARK = re.compile(r"\A(@@ \S+ \+1[, ].*\n(?:[-\\].*\n)*\+)\ufeff")
_HIDING_ATTRIBUTE = re.compile(
    r"\s(-diff|binary|ident|linguist-generated|gitlab-generated"
    r"|(diff|filter|working-tree-encoding)(?==))\b"
)
_MEDIA_RULE = re.compile(r"\*\.(png|jpe?g|gif|ico|webp|pdf|woff2?|ttf|zip|gz)\s+binary\s*")
# Windows reads a backslash as a separator, and `GITHUB~1` as the short name of `.github`.
_WINDOWS_ALIAS = re.compile(r"\\|(^|/)[^/.]{1,6}~\d(\.[^/.]{1,3})?(/|$)")


def has_image_name(path: str) -> bool:
    """Return whether a path has the extension of a raster image."""
    return bool(re.search(r"\.(png|jpe?g|gif|webp|avif|ico|tiff?)\Z", fold_path(path)))


def classify_content(file: FilePatch, content: bytes = b"") -> FileReason | None:
    """Return why a diff does not tell the reader what changes in a file, or None if it does.

    A binary file passes as an image only if both its name and its new `content` say so.
    """
    if SUBMODULE_MODE in (file.old_mode, file.new_mode):
        return "submodule"
    if not file.new_blob:
        return None
    if file.new_mode == LINK_MODE:
        return "symbolic_link"
    if file.status in "AR" and _is_misleading_name(file.path):
        return "misleading_name"
    reason = _classify_binary(file, content) if file.is_binary else _classify_lines(file)
    if posixpath.basename(fold_path(file.path)) == ".gitattributes":
        lines = _list_added_lines(file)
        rules = [line for line in lines if not (line[:1] == "#" or _MEDIA_RULE.fullmatch(line))]
        # A rename, or unreadable content, puts rules into effect that the patch does not show.
        if reason or file.status == "R" or any(map(_HIDING_ATTRIBUTE.search, rules)):
            return "attributes"
    return reason


def _classify_binary(file: FilePatch, content: bytes) -> FileReason | None:
    is_shown = len(content) <= MAX_IMAGE_BYTES and IMAGE_SIGNATURE.match(content)
    if is_shown and has_image_name(file.path):
        return None
    extensions = {posixpath.splitext(fold_path(path))[1] for path in (file.old_path, file.path)}
    is_same = file.old_blob == file.new_blob
    is_image = has_image_name(file.old_path) and has_image_name(file.path)
    return None if is_same and (len(extensions) == 1 or is_image) else "binary"


def _list_added_lines(file: FilePatch) -> list[str]:
    patch = _BYTE_ORDER_MARK.sub(r"\1", file.patch)
    return [line[1:] for line in patch.split("\n") if line.startswith("+")]


def _classify_lines(file: FilePatch) -> FileReason | None:
    lines = _list_added_lines(file)
    text = "\n".join(lines)
    if _INVALID_BYTE.search(text):
        return "invalid_encoding"
    if _HIDDEN_CHARACTER.search(_HARMLESS.sub("", text)):
        return "hidden_characters"
    if any(len(line) > MAX_LINE_CHARS for line in lines):
        return "long_line"
    return "too_large" if file.is_omitted else None


def _is_misleading_name(path: str) -> bool:
    patterns = (_INVALID_BYTE, _HIDDEN_CHARACTER, _WINDOWS_ALIAS)
    return "\n" in path or "\t" in path or any(pattern.search(path) for pattern in patterns)


def fold_path(path: str) -> str:
    """Return a form that is equal for paths which macOS or Windows treat as the same file."""
    folded = unicodedata.normalize("NFD", path).casefold()
    return "/".join(part.rstrip(". ") for part in folded.split("/"))


def list_colliding_paths(new_paths: Collection[str], all_paths: Collection[str]) -> set[str]:
    """Return the new paths that share a file or a directory with a different spelling of it."""
    if not new_paths:
        return set()
    spellings = Counter(
        map(fold_path, {name for path in all_paths for name in list_prefixes(path)})
    )
    return {
        path
        for path in new_paths
        if any(spellings[fold_path(name)] > 1 for name in list_prefixes(path))
    }


def list_prefixes(path: str) -> list[str]:
    """Return the directories that contain a path, and the path itself."""
    return [path[: slash.start()] for slash in re.finditer("/", f"{path}/")]
