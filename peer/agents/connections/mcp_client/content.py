"""Turn the result of a tool into a reply, without dropping any part of it (SERVER-12)."""

from __future__ import annotations

import base64
import mimetypes
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

from peer.agents.connections.transport import Reply, ReplyFile
from peer.platform import exact_json

_MODEL_IMAGE_TYPES = ("image/gif", "image/jpeg", "image/png", "image/webp")


def convert_result(result: Mapping[str, Any]) -> Reply:
    """Return the reply for a result as the server has sent it.

    Binary content becomes files, and an image that models accept is also in `images`. A block of
    any other form, such as a link, is given as JSON. So is `structuredContent`, in a last line,
    unless the texts already are that value.
    """
    content = result.get("content") or []
    texts, files, images = [], [], []
    for block in content if isinstance(content, list) else [content]:
        match block:
            case {"type": "text", "text": str(text)}:
                texts.append(text)
            case {"type": "resource", "resource": {"text": str(text), "uri": str(uri)}}:
                texts += [f"Resource {uri}:", text]
            case {"type": "resource", "resource": {"blob": str(data), "uri": str(uri)} as part} if (
                file := _decode(unquote(uri.partition("?")[0]), part.get("mimeType"), data)
            ):
                texts.append(f"Resource {uri} is the file {file.name}.")
                files.append(file)
            case {"type": "image" | "audio" as kind, "data": str(data)} if file := _decode(
                kind, block.get("mimeType"), data
            ):
                files.append(file)
                if block.get("mimeType") in _MODEL_IMAGE_TYPES:
                    images.append({"type": "image", "data": data, "mimeType": block["mimeType"]})
            case _:
                texts.append(exact_json.dumps(block))
    structured = result.get("structuredContent")
    if structured is not None and not _is_repeated(structured, texts):
        texts.append(exact_json.dumps(structured))
    return Reply("\n".join(texts), bool(result.get("isError")), images=images, files=files)


def _decode(path: str, media_type: object, data: str) -> ReplyFile | None:
    """Return base64 data as a file with the last name in a path, or None if it is invalid."""
    name = path.rpartition("/")[2] or "resource"
    if "." not in name:
        name += mimetypes.guess_extension(str(media_type).partition(";")[0]) or ""
    with suppress(ValueError):
        return ReplyFile(name, base64.b64decode("".join(data.split()), validate=True))
    return None


def _is_repeated(structured: object, texts: Sequence[str]) -> bool:
    """Return whether texts hold a value, or the one that the Python SDK has wrapped as `result`."""
    if any(_is_written_as(structured, text) for text in texts):
        return True
    if not (isinstance(structured, dict) and structured.keys() == {"result"} and texts):
        return False
    value = structured["result"]
    items = value if isinstance(value, list) and len(value) == len(texts) else [value]
    return all(map(_is_written_as, items, texts, strict=False))


def _is_written_as(value: object, text: str) -> bool:
    with suppress(ValueError, RecursionError):
        return value == text or exact_json.dumps(value, sort_keys=True) == exact_json.dumps(
            exact_json.loads(text), sort_keys=True
        )
    return False
