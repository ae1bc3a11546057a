r"""Parse a call into the fields that approvals show and rules check, and change their values.

The body is read by the `Content-Type` with which it is sent. Each parser accepts only a form that
all servers read alike; any other body becomes the single field `body`, of the source `text`.

    POST /orders/7?notify=no   {"customer": {"name": "A"}, "tags": ["x", "y"], "items": [{"id": 1}]}

has the fields `path.1`, `path.2`, `notify`, `customer.name`, `tags` and `items.0.id`. A form's
`a[b]` is `a.b`, and its `a[]` is a list. A dot within a key is written `\.`, so that the key cannot
pass for a nested one, which the service would then find missing. The agent's headers are fields
such as `header.If-Match`. A file is `NAME.upload`, or `body.upload` if it is the whole body, so
that no rule about a text covers it. All functions are pure.
"""

from __future__ import annotations

import json
import math
import re
import unicodedata
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Literal, NamedTuple
from urllib.parse import quote, unquote, unquote_plus

from peer.agents.connections.transport import Call
from peer.agents.definition.config import Connection
from peer.home.text import Row, one_line
from peer.trust.approvals.fields import convert_corrections
from peer.trust.approvals.wording import HEADERS
from soma_protocol import limits
from soma_protocol.errors import UsageError

Source = Literal["path", "query", "json", "form", "multipart", "text", "header", "upload"]
BODY = "body"  # The name of a body that has no names of its own.
PATH_NAME = r"path\.[0-9]+"
_RESERVED_NAME = rf"{PATH_NAME}|(?i:header\.({'|'.join(HEADERS)}))"
JSON = "application/json"
FORM = "application/x-www-form-urlencoded"
FORM_FIELD = r"[\w.\[\]-]+"  # A name in a form with files.
_FORM_BODY = r"[\w.%\[\]-]+=[^\s&]*(&[\w.%\[\]-]+=[^\s&]*)*"
_XML_METHODS = ("PROPFIND", "REPORT", "PROPPATCH", "MKCOL", "MKCALENDAR")
_JSON_START = r"[\s\ufeff\[]*\{"
_FORM_NAME = r'[^\[\]{}"\0]+(\[[^\[\]\0]+\])*(\[\])?'
_PART = re.compile(
    r'(?P<head>\r\nContent-Disposition: form-data; name="(?P<name>[^"\\%;\r\n]+)"'
    r'(?:; filename="(?P<filename>[^"\\%;\r\n]*)")?\r\n'
    r"(?:Content-Type: (?P<type>[\w.+-]+/[\w.+-]+)(?:; charset=utf-8)?\r\n)?\r\n)(?P<value>.*)\r\n",
    re.DOTALL | re.IGNORECASE | re.ASCII,
)
_MAX_KEY_CHARS = 200
_MAX_DEPTH = 20
_MAX_MALFORMED_CHARS = 200
_EXACT_NUMBER_CHARS = 15  # A float keeps so many digits.


class Number(str):
    """A JSON number as it was written, which no conversion has rounded."""

    __slots__ = ()


class Field(NamedTuple):
    """One value of a call.

    Attributes:
        name: Its name, with dots between the levels.
        value: A text, `Number`, boolean or None; a list of the first three; or `{}`.
        source: The part of the call that has it. An MCP tool's arguments are `json`.
    """

    name: str
    value: Any
    source: Source


class NameCollisionError(UsageError):
    """A call has two fields that a service may take for the same one."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"the call has more than one field named {one_line(name, 60)}, so it was not made",
            "give each name once, and write a list in a form as name[]=a&name[]=b",
        )


def get_content_type(connection: Connection, call: Call) -> str:
    """Return the type of a call's data: the owner's, the agent's, or else the likely one."""
    body = call.data
    if not connection.url:
        return JSON
    if call.uploads:
        return FORM  # These values are sent as parts, beside the files.
    if stated := connection.content_type or dict(call.list_headers()).get("Content-Type"):
        return stated
    if body.startswith("<?xml") or (body.startswith("<") and call.method in _XML_METHODS):
        return "application/xml; charset=utf-8"
    if body.startswith("BEGIN:VCALENDAR"):
        return "text/calendar; charset=utf-8"
    with suppress(ValueError, RecursionError):
        json.loads(body)
        return JSON
    return FORM if re.fullmatch(_FORM_BODY, body) else "text/plain; charset=utf-8"


def parse_fields(connection: Connection, call: Call) -> list[Field]:
    """Return the fields of a normalized call, in their order.

    Raises:
        UsageError: Two names collide, or the query cannot be decoded.
    """
    path, _, query = call.path.partition("?")
    try:
        fields = _parse_form(query, "query")
    except ValueError as error:
        raise UsageError(
            "the query has an invalid name or escape, so the call was not made",
            "write it as name=value&name=value, in percent-encoded UTF-8",
        ) from error
    fields += _parse_body(call.data, get_content_type(connection, call))
    fields += _parse_uploads(call)
    _check_names([field.name for field in fields], has_path=bool(path))
    fields += (Field(f"header.{name}", value, "header") for name, value in call.list_headers())
    segments = enumerate(map(unquote, path.split("/")))
    return [Field(f"path.{index}", text, "path") for index, text in segments if text] + fields


def _parse_uploads(call: Call) -> list[Field]:
    references: dict[str, list[str]] = {}
    for name, reference in call.list_uploads():
        references.setdefault(name, []).append(reference)
    return [
        Field(
            f"{_convert_form_name(name or BODY)}.upload", texts if texts[1:] else texts[0], "upload"
        )
        for name, texts in references.items()
    ]


def encode_form(data: str, file_fields: Sequence[str]) -> str:
    """Return the values that go beside a form's files, given as JSON or a form, URL-encoded.

    Raises:
        UsageError: The data is neither, or a name is invalid.
    """
    try:
        if re.match(_JSON_START, data) and isinstance(values := load_json(data), dict):
            pairs = [
                (name, item if isinstance(item, str) else _dump_json(item, {}))
                for name, value in values.items()
                for item in (value if isinstance(value, list) and name.endswith("[]") else [value])
            ]
        else:
            pairs = [_decode_pair(pair) for pair in data.split("&") if pair]
        for name in [*file_fields, *dict(pairs)]:
            _convert_form_name(name if re.fullmatch(FORM_FIELD, name) else "")
    except (ValueError, RecursionError) as error:
        raise UsageError(
            "the form has an invalid name or value",
            "give its other values as a JSON object, with letters, digits and _.-[] in names",
        ) from error
    return "&".join(f"{quote(name, safe='[]')}={quote(value, safe='')}" for name, value in pairs)


def _parse_body(body: str, content_type: str) -> list[Field]:
    with suppress(ValueError, RecursionError):
        match _find_source(content_type):
            case "json":
                return list(_flatten_json(load_json(body))) if body else []
            case "form":
                return _parse_form(body, "form")
            case "multipart":
                return _parse_multipart(_split_multipart(body, content_type))
    return [Field(BODY, body, "text")] if body else []


def _find_source(content_type: str) -> Source:
    media_type = content_type.partition(";")[0].strip().lower()
    if re.search(r'(?i)charset=(?!"?utf-8)', content_type):
        return "text"
    if media_type == JSON or media_type.endswith("+json"):
        return "json"
    if media_type == FORM:
        return "form"
    return "multipart" if media_type == "multipart/form-data" else "text"


def _check_names(names: Sequence[str], *, has_path: bool) -> None:
    """Refuse names that differ only in case, as Go ignores it, and a value that also has parts."""
    folded = [unicodedata.normalize("NFKC", name).casefold().replace("\\", "") for name in names]
    counts = Counter(folded)
    parents = {name[: dot.start()] for name in names for dot in re.finditer(r"(?<!\\)\.", name)}
    for name, key in zip(names, folded, strict=True):
        if counts[key] > 1 or name in parents or (has_path and re.fullmatch(_RESERVED_NAME, name)):
            raise NameCollisionError(name)


def _join_name(keys: Sequence[str]) -> str:
    if len(keys) > _MAX_DEPTH or any(len(key) > _MAX_KEY_CHARS for key in keys):
        raise ValueError("the name is too long")
    return ".".join(re.sub(r"[\\.]", r"\\\g<0>", key) for key in keys) if keys else BODY


def load_json(text: str) -> Any:
    """Return a JSON value with each number as a `Number`.

    Raises:
        NameCollisionError: An object repeats a key.
        ValueError: The text is not strict JSON.
        RecursionError: It is nested too deeply.
    """
    value = json.loads(
        text,
        object_pairs_hook=_build_object,
        parse_int=Number,
        parse_float=Number,
        parse_constant=int,  # This raises for NaN and Infinity.
    )
    if "\\u" in text:
        json.dumps(value, ensure_ascii=False).encode()  # This raises for half a surrogate pair.
    return value


def _build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    values = dict(pairs)
    if len(values) < len(pairs):
        raise NameCollisionError(Counter(key for key, _ in pairs).most_common(1)[0][0])
    return values


def _list_children(value: Any) -> list[tuple[str, Any]]:
    """Return the parts of a JSON value, or none if it is a single field."""
    if isinstance(value, list) and not all(isinstance(item, str | bool) for item in value):
        return [(str(index), item) for index, item in enumerate(value)]
    return list(value.items()) if isinstance(value, dict) else []


def _flatten_json(value: Any, keys: tuple[str, ...] = ()) -> Iterator[Field]:
    children = _list_children(value)
    if not children and (keys or value != {}):
        yield Field(_join_name(keys), value, "json")
    for key, child in children:
        yield from _flatten_json(child, (*keys, key))


def _decode_pair(pair: str) -> tuple[str, str]:
    # Some servers also split at a semicolon.
    if re.search(r"%(?![0-9A-Fa-f]{2})|;.*=", pair, re.DOTALL):
        raise ValueError("the encoding is ambiguous")
    name, _, value = pair.partition("=")
    return unquote_plus(name, errors="strict"), unquote_plus(value, errors="strict")


def _convert_form_name(name: str) -> str:
    if not re.fullmatch(_FORM_NAME, name):
        raise ValueError("the name is invalid")
    return _join_name(re.findall(r"[^\[\]]+", name))


def _parse_form(text: str, source: Source) -> list[Field]:
    return _collect_fields([_decode_pair(pair) for pair in text.split("&") if pair], source)


def _collect_fields(pairs: Sequence[tuple[str, str]], source: Source) -> list[Field]:
    fields = []
    lists: dict[str, list[str]] = {}
    for name, value in pairs:
        if not name.endswith("[]"):
            fields.append(Field(_convert_form_name(name), value, source))
        elif name in lists:
            lists[name].append(value)
        else:
            lists[name] = [value]
            fields.append(Field(_convert_form_name(name), lists[name], source))
    return fields


def _find_delimiter(content_type: str) -> str:
    match = re.search(r'(?i);\s*boundary=(?:"([^"]+)"|([^\s;"]+))', content_type)
    if match is None:
        raise ValueError("the boundary is missing")
    return f"--{match[1] or match[2]}"


def _split_multipart(body: str, content_type: str) -> list[re.Match[str]]:
    preamble, *parts, end = body.split(_find_delimiter(content_type))
    matches = list(filter(None, map(_PART.fullmatch, parts)))
    if preamble or end not in ("--", "--\r\n") or len(matches) < len(parts):
        raise ValueError("a part is invalid")
    return matches


def _parse_multipart(parts: Sequence[re.Match[str]]) -> list[Field]:
    """Return a field for each part, and `.filename` and `.content` for a file."""
    pairs = []
    for part in parts:
        if part["filename"] is None:
            pairs.append((part["name"], part["value"]))
        else:
            pairs.append((f"{part['name']}[filename]", part["filename"]))
            pairs.append((f"{part['name']}[content]", part["value"]))
    return _collect_fields(pairs, "multipart")


def dump_values(fields: Sequence[Field]) -> Row:
    """Return the fields as ordinary JSON values by name. A number that would round stays text."""
    return {field.name: _dump_value(field.value) for field in fields}


def _dump_value(value: Any) -> Any:
    if isinstance(value, list):
        return list(map(_dump_value, value))
    if not isinstance(value, Number):
        return value
    if len(value) > _EXACT_NUMBER_CHARS or not math.isfinite(float(value)):
        return str(value)
    return json.loads(value)


def read_body_fields(call: Call) -> Row:
    """Return the values of a past call's body and files. Its connection may be gone."""
    connection = Connection(name=call.connection, url=call.path)
    try:
        fields = _parse_body(call.data, get_content_type(connection, call)) + _parse_uploads(call)
    except UsageError, ValueError:
        return {BODY: call.data}
    values = dump_values(fields)
    return values if len(values) == len(fields) else {BODY: call.data}


def parse_readable_fields(connection: Connection, call: Call) -> list[Field]:
    """Return the result of `parse_fields`, or raise `UsageError` if an approval cannot show it.

    A lenient service would find fields in a malformed body. If that were shown as one text, a
    single flaw would suffice to hide them behind padding and escapes. So it is shown only if it
    is short and has no escape.
    """
    fields = parse_fields(connection, call)
    if len(fields) > limits.approval_fields_max:
        raise UsageError(
            f"the call needs approval, but has over {limits.approval_fields_max} fields",
            "split it, or tell your owner",
        )
    is_plain = len(call.data) <= _MAX_MALFORMED_CHARS and not re.search(r"[\\%]", call.data)
    is_unparsed = any(field.source == "text" for field in fields)
    if is_unparsed and not is_plain and _is_structured(connection, call):
        raise UsageError(
            "the call needs approval, but its body is not strictly valid JSON, form or multipart",
            f"encode it correctly, with at most {_MAX_DEPTH} levels and short names",
        )
    return fields


def _is_structured(connection: Connection, call: Call) -> bool:
    if not connection.content_type and re.match(_JSON_START, call.data):
        return True  # Some services ignore the `Content-Type`, and any text after a JSON value.
    # The agent's own type must not hide a form's fields, and nor must its choice of a charset.
    likely = get_content_type(connection, call._replace(headers=""))
    stated = dict(call.list_headers()).get("Content-Type", "").partition(";")[0]
    return {_find_source(likely), _find_source(stated)} != {"text"}


def correct_call(connection: Connection, call: Call, texts: Mapping[str, str]) -> Call:
    """Return a call with other values for some fields. It has yet to be normalized.

    Args:
        connection: The call's connection.
        call: A normalized call.
        texts: The user's text for each field to change, as for `convert_value`.

    Raises:
        UsageError: A field does not exist, or cannot have its new value.
    """
    fields = {field.name: field for field in parse_fields(connection, call)}
    changed_names = convert_corrections(dump_values([*fields.values()]), texts)
    for name in changed_names:
        if fields[name].source in ("header", "upload"):
            raise UsageError(f"{name} cannot be corrected", "deny the call, and give the reason")
    values = {name: _load_correction(fields[name], texts[name]) for name in changed_names}

    def select(*sources: Source) -> dict[str, Any]:
        return {name: value for name, value in values.items() if fields[name].source in sources}

    path, separator, query = call.path.partition("?")
    segments, replacements = path.split("/"), select("path")
    for name, text in replacements.items():
        segments[int(name.removeprefix("path."))] = quote(text, safe="")
    corrected = call._replace(
        path="/".join(segments) + separator + _replace_in_form(query, select("query"))
    )
    content_type = get_content_type(connection, call)
    if replacements := select("json"):
        corrected = corrected._replace(data=_dump_json(load_json(call.data), replacements))
    elif replacements := select("form"):
        corrected = corrected._replace(data=_replace_in_form(call.data, replacements))
    elif replacements := select("multipart"):
        corrected = corrected._replace(data=_replace_parts(call.data, content_type, replacements))
    elif replacements := select("text"):
        corrected = corrected._replace(data=replacements[BODY])
    # A value may hold a delimiter, or make a text look like another type of body.
    expected = [
        field._replace(value=values.get(name, field.value)) for name, field in fields.items()
    ]
    if parse_fields(connection, corrected) != expected:
        raise UsageError("this correction would add or remove a field", "use another value")
    return corrected


def _load_correction(field: Field, text: str) -> Any:
    """Return a field's new value with its numbers as the user wrote them."""
    if isinstance(field.value, str) and not isinstance(field.value, Number):
        return text
    try:
        value = load_json(text)
    except ValueError, RecursionError:
        value = text
    if isinstance(field.value, Number) and not isinstance(value, Number):
        raise UsageError(f"{one_line(field.name, 60)} must remain a number", "use only digits")
    if isinstance(value, list) and field.source != "json":
        return [json.dumps(item) if isinstance(item, bool) else str(item) for item in value]
    return value


def _dump_json(value: Any, replacements: Mapping[str, Any], keys: tuple[str, ...] = ()) -> str:
    if replacements and not _list_children(value):
        return _dump_json(replacements.get(_join_name(keys), value), {})
    if isinstance(value, dict):
        members = [
            f"{_dump_json(key, {})}: {_dump_json(child, replacements, (*keys, key))}"
            for key, child in value.items()
        ]
        return f"{{{', '.join(members)}}}"
    if isinstance(value, list):
        items = [
            _dump_json(child, replacements, (*keys, str(index)))
            for index, child in enumerate(value)
        ]
        return f"[{', '.join(items)}]"
    return value if isinstance(value, Number) else json.dumps(value, ensure_ascii=False)


def _take_values(remaining: dict[str, Any], name: str) -> list[str]:
    """Return a replacement's elements for the first entry with its name, and none for the rest."""
    value, remaining[name] = remaining[name], []
    return value if isinstance(value, list) else [value]


def _replace_in_form(text: str, replacements: Mapping[str, Any]) -> str:
    remaining = dict(replacements)
    pairs = []
    for pair in text.split("&"):
        if pair and (name := _convert_form_name(_decode_pair(pair)[0])) in remaining:
            key = pair.partition("=")[0]
            pairs += [f"{key}={quote(value, safe='')}" for value in _take_values(remaining, name)]
        else:
            pairs.append(pair)
    return "&".join(pairs)


def _replace_parts(body: str, content_type: str, replacements: Mapping[str, Any]) -> str:
    remaining = dict(replacements)
    parts = []
    for part in _split_multipart(body, content_type):
        head, name = part["head"], _convert_form_name(part["name"])
        if part["filename"] is not None:
            filename = remaining.get(f"{name}.filename", part["filename"])
            head = f"{head[: part.start('filename')]}{filename}{head[part.end('filename') :]}"
            name += ".content"
        values = _take_values(remaining, name) if name in remaining else [part["value"]]
        parts += [f"{head}{value}\r\n" for value in values]
    return _find_delimiter(content_type).join(["", *parts, "--\r\n"])
