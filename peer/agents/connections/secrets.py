"""Store the secrets of an agent's connections, fill them into templates, and mask them.

Each secret is a private file beside the agent's key. No agent may read such files, and no copy of
the database includes them. They go when the agent is removed.

A template is a value in the owner's `agent.toml`, which names a secret as `${KEY}`. Any other key,
such as `oauth:mail`, is for this program's own use: it is masked, but no template can name it.

Masking recognises the encodings in which services echo a request. It cannot recognise a secret that
a service reverses, splits or encrypts on request. It does not guess: a value is never masked for
its name alone, because the token of the next page has such a name too (CALL-43).
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import re
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from html.entities import html5
from itertools import pairwise
from urllib.parse import quote

from peer.agents.connections.transport import MAX_FILE_BYTES, NotSentError, Reply, ReplyFile
from peer.agents.definition.config import SECRET_REFERENCE
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import CONNECTION_SECRET_PREFIX, load_connection_secrets
from peer.home.secret_formats import KEY_FORMATS, locate_formats
from peer.home.secrets import MASK, MIN_DISTINCT_CHARS, MIN_VALUE_CHARS, mask_spans
from peer.home.storage.paths import write_private

_MAX_CHARS_PER_BYTE = 12  # No encoding that is recognised, and that services use, is longer.
_LINE_BREAK = r"(?:\r?\n|(?:\\+r)?\\+n)"
_WRAPPED_BLOCK = rf"(?<![A-Za-z0-9+/])(?:[A-Za-z0-9+/]{{60,76}}{_LINE_BREAK})+[A-Za-z0-9+/=]*"
_RANDOM_WORD = r"(?=[A-Za-z]*[0-9])[A-Za-z0-9]{16,}"
_KEY_MARKER = "PRIVATE KEY"
_JSON_STRING = r'(?P<colon>:\s*)?"[^"\\]*(?:\\.[^"\\]*)*"'
# The starts of the compressed data in a gzip file, an entry of a ZIP file and a stream of a PDF.
_COMPRESSED = rb"\x1f\x8b\x08|PK\x03\x04....\x08\0.{16}(?P<lengths>....)|stream\r?\n(?=x)"
_INFLATE_STEP_BYTES = 1 << 12
_MAX_COMPRESSED_PARTS = 20_000
_SYNONYMS = {"+": "+- ", "/": "/_", " ": " +"}  # In the base64 of URLs, and in forms.


def save_secret(agent: LocalPeer, key: str, value: str) -> None:
    """Store or replace one of an agent's secrets, or raise `HomeError`."""
    write_private(_get_path(agent, key), json.dumps({"key": key, "value": value}).encode())


def load_secret(agent: LocalPeer, key: str) -> str | None:
    """Return one of an agent's secrets, or None if it is not stored."""
    return load_connection_secrets(agent.folder).get(key)


def delete_secret(agent: LocalPeer, key: str) -> bool:
    """Delete one of an agent's secrets, and return whether it was stored."""
    with suppress(FileNotFoundError):
        os.unlink(_get_path(agent, key))
        return True
    return False


def _get_path(agent: LocalPeer, key: str) -> str:
    assert agent.folder is not None
    digest = hashlib.sha256(key.encode()).hexdigest()[:16]  # File systems may ignore case.
    return os.path.join(agent.folder, f"{CONNECTION_SECRET_PREFIX}{digest}.json")


def encode_for_path(value: str) -> str:
    """Return a secret as it is sent in the path of a URL, where it may span several segments."""
    return quote(value, safe="/:@=+,")


def encode_for_query(value: str) -> str:
    """Return a secret as it is sent in the query of a URL."""
    return quote(value, safe="")


def fill_template(agent: LocalPeer, text: str, encode: Callable[[str], str] = str) -> str:
    """Replace each `${KEY}` in a text of the owner. Never pass a text of the agent.

    Args:
        agent: The agent whose secrets are used.
        text: The template.
        encode: Converts each secret to the form that its place needs.

    Raises:
        NotSentError: A secret is not stored.
    """
    stored = load_connection_secrets(agent.folder)
    for key in re.findall(SECRET_REFERENCE, text):
        if key not in stored:
            raise NotSentError(
                f"the secret {key} is not stored", f"run `peer agent secret {agent.name} {key}`"
            )
    return re.sub(SECRET_REFERENCE, lambda match: encode(stored[match[1]]), text)


def mask_secrets(agent: LocalPeer, text: str, *, is_cut: bool = False) -> str:
    """Replace each of an agent's secrets in a text by `[secret]`. Mask before shortening a text.

    Args:
        agent: The agent.
        text: A service's reply or error.
        is_cut: Whether the text's end is missing. The rest of its end is then dropped too, as far
            as it could be the beginning of a secret.
    """
    values = load_connection_secrets(agent.folder).values()
    text = mask_spans(text, [("", *span) for value in values for span in _locate(value, text)])
    if is_cut and values:
        return text[: -_MAX_CHARS_PER_BYTE * max(len(value.encode()) or 1 for value in values)]
    return text


def mask_text(agent: LocalPeer, text: str) -> str:
    """Mask an agent's secrets and well-known keys in a service's text, and make it encodable."""
    return mask_formats(mask_secrets(agent, text)).encode(errors="replace").decode()


def mask_files(agent: LocalPeer, reply: Reply) -> Reply:
    """Mask the files of a reply, and add a notice about each one that this changes or withholds.

    A mask is as long as its secret, because many formats have offsets. It cannot be put into
    compressed data, so a file that has a stored secret there is withheld. All files share one limit
    on that data, because a small mail can have a hundred that each expand to it.
    """
    values = [*load_connection_secrets(agent.folder).values()] if reply.files else []
    files, notices = [], [*reply.notices]
    free_bytes = MAX_FILE_BYTES
    for file in reply.files:
        name, data = mask_text(agent, file.name), _mask_bytes(values, file.data)
        inflated = _inflate_parts(data, free_bytes).decode("latin-1") if values else ""
        free_bytes -= len(inflated)
        if any(
            any(_locate(value, inflated)) for value in values if len(value) >= MIN_DISTINCT_CHARS
        ):
            notices.append("A file is withheld, because its compressed data contains a secret.")
            continue
        if data != file.data:
            notices.append("A secret is masked in a file, which thus differs from the original.")
        files.append(ReplyFile(name, data))
    return reply._replace(files=tuple(files), notices=tuple(dict.fromkeys(notices)))


def _mask_bytes(values: Sequence[str], data: bytes) -> bytes:
    masked = bytearray(data)
    # In UTF-16, every second byte spells an ASCII text.
    for offset, step in [(0, 1), *([(0, 2), (1, 2)] if b"\0" in data else [])]:
        text = data[offset::step].decode("latin-1")
        spans = [span for value in values for span in _locate(value, text)]
        spans += ((start, end) for _, start, end in locate_formats(text, KEY_FORMATS))
        for start, end in spans:
            mask = MASK.encode().ljust(end - start, b"*")[: end - start]
            masked[offset + start * step : offset + end * step : step] = mask
    return bytes(masked)


def _inflate_parts(data: bytes, max_bytes: int) -> bytes:
    """Return about the first `max_bytes` of all that a file has in compressed form."""
    inflated = bytearray()
    position = 0
    pattern = re.compile(_COMPRESSED, re.DOTALL)
    for _ in range(_MAX_COMPRESSED_PARTS):
        if len(inflated) >= max_bytes or not (match := pattern.search(data, position)):
            break
        position, window = match.end(), zlib.MAX_WBITS
        if lengths := match["lengths"]:  # Those of the entry's name and of its extra field.
            position += int.from_bytes(lengths[:2], "little") + int.from_bytes(
                lengths[2:], "little"
            )
            window = -window
        elif match[0].startswith(b"\x1f"):
            position, window = match.start(), window | 16
        stream = zlib.decompressobj(window)
        try:
            while not stream.eof and position < len(data) and len(inflated) < max_bytes:
                chunk = data[position : position + _INFLATE_STEP_BYTES]
                inflated += stream.decompress(chunk)
                position += len(chunk) - len(stream.unused_data)
        except zlib.error:
            position = max(position, match.end())
    return bytes(inflated)


def mask_formats(text: str) -> str:
    """Mask the well-known kinds of credential in a reply, and keep its JSON readable.

    A customer can choose a name that looks like the start of a key. In JSON, a key therefore ends
    with its field, and no mask splits an escape sequence.
    """
    if not any(locate_formats(text, KEY_FORMATS)):
        return text
    try:
        json.loads(text)
    except ValueError, RecursionError:
        return mask_spans(text, locate_formats(text, KEY_FORMATS))
    values = (match for match in re.finditer(_JSON_STRING, text) if match["colon"])
    cuts = [value.end() - 1 for value in values if _KEY_MARKER in value[0]]
    return "".join(_mask_json(text[start:end]) for start, end in pairwise([0, *cuts, len(text)]))


def _mask_json(text: str) -> str:
    spans = list(locate_formats(text, KEY_FORMATS))
    edges = {edge for _, start, end in spans for edge in (start, end)}
    escapes = (match.span() for match in re.finditer(r"\\(?:u....|.)", text))
    spans += (("", start, end) for start, end in escapes if edges & {*range(start + 1, end)})
    return mask_spans(text, spans)


def _locate(value: str, text: str) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each occurrence of a secret, in any encoding."""
    if len(value) < MIN_DISTINCT_CHARS:
        if len(value) >= MIN_VALUE_CHARS:
            word = rf"(?<![^\W_]){_build_pattern(value)}(?![^\W_])"
            yield from (match.span() for match in re.finditer(word, text))
        return
    forms = _list_forms(value)
    yield from _locate_forms(forms, text)
    # These words survive any escaping of the rest. Unrelated signed tokens share a JWT's header.
    for word in re.findall(_RANDOM_WORD, re.sub(r"^eyJ[\w-]+\.(?=[\w-]*\.)", "", value)):
        if word in text:
            yield from (match.span() for match in re.finditer(word, text))
    for block in re.finditer(_WRAPPED_BLOCK, text):
        if any(_locate_forms(forms, re.sub(_LINE_BREAK, "", block[0]))):
            yield block.span()


def _locate_forms(forms: Sequence[tuple[str, str]], text: str) -> Iterator[tuple[int, int]]:
    lowered = text.lower()
    for form, longest_word in forms:
        if longest_word in lowered:  # Compiling the pattern of a long token is slow.
            matches = re.finditer(_build_pattern(form), text, re.IGNORECASE)
            yield from (match.span() for match in matches)


def _list_forms(value: str) -> list[tuple[str, str]]:
    """Return the encodings of a secret, each with its longest word in lower case."""
    forms = {value, encode_for_path(value), encode_for_query(value)}
    forms.add(value.encode().decode("latin-1"))
    for _ in range(2):  # A service may encode a header of HTTP Basic, which is encoded already.
        forms |= {encoded for form in forms for encoded in _encode(form.encode())}
    return [(form, max(re.split("[^A-Za-z0-9]", form), key=len).lower()) for form in forms]


def _encode(data: bytes) -> Iterator[str]:
    """Yield the hexadecimal form of data, and its base64 at each alignment in a longer text."""
    yield data.hex()
    for offset, start in enumerate((0, 2, 3)):
        encoded = base64.b64encode(bytes(offset) + data).decode()
        yield encoded[start : (offset + len(data)) * 4 // 3]


def _build_pattern(form: str) -> str:
    """Return a pattern for a text in which any character but a letter or digit may be escaped."""
    patterns = {
        char: f"(?:{'|'.join(map(_build_escapes, _SYNONYMS.get(char, char)))})"
        for char in set(re.findall("[^A-Za-z0-9]", form))
    }
    return "".join(patterns.get(char, char) for char in form)


def _build_escapes(char: str) -> str:
    """Return alternatives for a character and its escapes in JSON, URLs and HTML, even nested."""
    backslash = r"(?:\\|%5C){1,8}"
    units = re.findall("....", char.encode("utf-16-be").hex())
    names = [name[:-1] for name, text in html5.items() if text == char and name.endswith(";")]
    entity = "|".join([f"#0*{ord(char)}", f"#x0*{ord(char):x}", *names])
    return "|".join(
        [
            rf"(?:&|\\{{1,8}}u0026)(?:amp;)?(?:{entity});",
            "".join(f"{backslash}u{unit}" for unit in units),
            "".join(f"{backslash}x{byte:02x}" for byte in char.encode()),
            f"(?:{backslash})?" + "".join(f"%(?:25){{0,2}}{byte:02x}" for byte in char.encode()),
            backslash + re.escape(json.dumps(char)[-2] if char < " " else char),
            re.escape(char),
        ]
    )
