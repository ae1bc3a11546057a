"""Bring a call into the one form that permission, the journal and the server all see.

Servers and their proxies disagree about dot segments, encoded separators and parameters that
replace the method. Anything that they could read differently from `allow` is refused.
"""

from __future__ import annotations

import json
import re
import unicodedata
from contextlib import suppress
from urllib.parse import quote, unquote, unquote_plus, urlsplit

from peer.agents.connections.fields import encode_form, get_content_type, load_json
from peer.agents.connections.mail.tools import normalize_mail_arguments
from peer.agents.connections.transport import READING_METHODS, Call
from peer.agents.definition.config import Connection
from peer.platform import exact_json
from peer.trust.approvals.wording import HEADERS
from soma_protocol.errors import UsageError

# MOVE and COPY are left out, because their target is in a header that no rule sees.
METHODS = (*READING_METHODS, "POST", "PUT", "PATCH", "DELETE", "PROPPATCH", "MKCOL", "MKCALENDAR")
MAX_DATA_CHARS = 1_000_000
_MAX_PATH_CHARS = 8_000
_MAX_HEADER_CHARS = 400
_MAX_BODY_BYTES = 1 << 20
_PATH_PUNCTUATION = "!$&'()+,=:@"  # With `*` or `[`, an approved path would become a pattern.
_CONTROL = r"[\x00-\x1f\x7f-\x9f]"
# Rails, Laravel and WordPress let these replace the method or the path. PHP reads `.` as `_`.
_OVERRIDE = r"(?i) *([_.]method|rest[_. \[]route)(\W.*)?"
_MULTIPART = "multipart/form-data"
_PATH_REMEDY = "give a plain path below the connection's URL, such as /orders?page=2"


def normalize_call(connection: Connection, call: Call) -> Call:
    """Return a call in canonical form. Normalizing is idempotent.

    An HTTP call has its method in upper case. Its path starts with `/`, which by itself stands for
    the base URL. A tool's arguments are a JSON object with sorted keys.

    Raises:
        UsageError: The call is invalid, could leave the base URL, or could be read as another one.
    """
    if len(call.path) + len(call.data) > MAX_DATA_CHARS:
        raise UsageError(f"the call has over {MAX_DATA_CHARS:,} characters", "send less")
    try:
        "".join(call).encode()
    except UnicodeEncodeError as error:
        raise UsageError("the call is not valid Unicode", "encode binary data") from error
    if connection.url:
        return _normalize_request(connection, call)
    call = _normalize_arguments(call)
    return normalize_mail_arguments(call) if connection.imap else call


def _normalize_arguments(call: Call) -> Call:
    if call.headers or call.uploads:
        raise UsageError(f"{call.connection} is no HTTP API", "give no headers or uploads")
    try:
        load_json(call.data or "{}")
        arguments = exact_json.loads(call.data or "{}")
        data = exact_json.dumps(arguments, sort_keys=True)
    except ValueError, RecursionError:
        arguments = None
    if call.path or not isinstance(arguments, dict):
        raise UsageError(
            f"{call.connection} is called through tools",
            "give a tool's name without a path, and its arguments as a JSON object",
        )
    return call._replace(data=data)


def _normalize_request(connection: Connection, call: Call) -> Call:
    method = call.method.upper()
    if method not in METHODS:
        raise UsageError("the method is unknown", f"use one of {', '.join(METHODS)}")
    if call.data and method in ("GET", "HEAD"):
        raise UsageError(f"{method} takes no body", "put the parameters in the path, after `?`")
    call = _normalize_headers(connection, call._replace(method=method))
    if call.uploads:
        call = _normalize_uploads(connection, call)
    if len(call.data.encode()) > _MAX_BODY_BYTES:
        raise UsageError(f"the body exceeds {_MAX_BODY_BYTES >> 20} MiB", "send less at once")
    if re.search(rf"{_CONTROL}|#", call.path):
        raise UsageError("the path contains `#` or a control character", _PATH_REMEDY)
    path, _, query = call.path.partition("?")
    _check_parameters(connection, method, query, call.data)
    for field, _ in call.list_uploads():
        _check_parameters(connection, method, "", field)
    path = _normalize_path(path, is_read=method in READING_METHODS)
    if query:
        path += "?" + quote(query, safe=_PATH_PUNCTUATION + "%/?*[]")
    if len(path) > _MAX_PATH_CHARS:
        raise UsageError(f"the path exceeds {_MAX_PATH_CHARS} characters", "shorten it")
    return call._replace(path=path)


def _normalize_headers(connection: Connection, call: Call) -> Call:
    """Sort the agent's headers, and leave out those that would be sent anyway."""
    names = {name.lower(): name for name in HEADERS}
    fixed = {name.lower(): value for name, value in connection.headers}
    headers: dict[str, str] = {}
    for name, value in call.list_headers():
        key = name.lower()
        if key not in names:
            raise UsageError(f"you may not set {name[:40]!r}", f"use only {', '.join(HEADERS)}")
        if key in headers or not re.fullmatch(f"[ -~]{{1,{_MAX_HEADER_CHARS}}}", value):
            raise UsageError(f"the header {name} is invalid", "give it once, as NAME: VALUE")
        if fixed.get(key, value) != value:
            raise UsageError(f"your owner has set the header {name}", "leave it out")
        headers[key] = value
    if stated := headers.get("content-type", ""):
        _check_content_type(stated, has_text=bool(call.data))
        likely = get_content_type(connection, call._replace(headers=""))
        if call.data and not call.uploads and likely in (stated, stated.partition(";")[0]):
            del headers["content-type"]
    lines = [f"{names[key]}: {value}" for key, value in sorted(headers.items()) if key not in fixed]
    return call._replace(headers="\n".join(lines))


def _check_content_type(value: str, *, has_text: bool) -> None:
    """Refuse a type that servers could read in two ways, or by which they would misread a text."""
    word = r"[\w.+-]+"
    parameter = rf' *; *{word}=({word}|"[^"\\;,=]*")'
    keys = re.findall(rf"; *({word})=", value.lower())
    is_misread = has_text and re.search(r'(?i)charset=(?!"?utf-8\b)', value)
    if (
        is_misread
        or len(keys) > len({*keys})
        or not re.fullmatch(f"{word}/{word}({parameter})*", value)
    ):
        raise UsageError(
            "the Content-Type is invalid", "give one type; a text is always sent in UTF-8"
        )


def _normalize_uploads(connection: Connection, call: Call) -> Call:
    fields = [field for field, _ in call.list_uploads()]
    if call.method in READING_METHODS:
        raise UsageError(f"{call.method} takes no file", "send it with POST or PUT")
    if fields == [""] and not call.data:
        return call
    if not all(fields):
        raise UsageError(
            "a file that is the body leaves no room for other data",
            "send a form, in which each file has the name of its field",
        )
    if connection.content_type:
        raise UsageError(
            f"your owner has set the Content-Type of {call.connection}, so it takes no form",
            "ask your owner to remove that header; JSON gets its type without it",
        )
    headers = dict(call.list_headers())
    if headers.pop("Content-Type", _MULTIPART) != _MULTIPART:
        raise UsageError("a form with files has its own Content-Type", "leave that header out")
    lines = "\n".join(f"{name}: {value}" for name, value in headers.items())
    return call._replace(data=encode_form(call.data, fields), headers=lines)


def _normalize_path(path: str, *, is_read: bool) -> str:
    if re.match(r"[A-Za-z][\w+.-]*:/", path) or "//" in path:
        raise UsageError("the path is a URL, or has an empty part", _PATH_REMEDY)
    segments = [unquote(segment) for segment in path.removeprefix("/").split("/")]
    for segment in segments:
        folded = unicodedata.normalize("NFKC", segment)  # Some servers read wide dots as dots.
        # GitLab's names need an encoded slash, which no `*` of a rule matches (CALL-44).
        separators = r"[\\;]" if is_read else r"[\\;?#]"
        is_ambiguous = re.search(rf"{separators}|{_CONTROL}|\ufffd|%(u|[0-9A-Fa-f]{{2}})", folded)
        has_wide_slash = not is_read and folded.count("/") > segment.count("/")
        if (
            is_ambiguous
            or has_wide_slash
            or any(re.fullmatch(r"[.\s]+", part) for part in re.split("[/?#]", folded))
        ):
            raise UsageError("the path has `..`, or a character that servers misread", _PATH_REMEDY)
    return "/" + "/".join(quote(segment, safe=_PATH_PUNCTUATION) for segment in segments)


def _check_parameters(connection: Connection, method: str, query: str, body: str) -> None:
    """Refuse parameters that replace the method, the path or a parameter of the base URL."""
    fixed = {name.lower() for name, _ in split_query(urlsplit(connection.url).query)}
    others = {*METHODS} - {method, "OPTIONS", "REPORT"}  # These are also ordinary words.
    for name, value in split_query(query):
        is_other_method = "method" in name.lower() and value.strip().upper() in others
        if is_other_method or re.split(r"[\[\0]", name)[0].strip().lower() in fixed:
            raise _make_override_error(name)
    names = [name for name, _ in split_query(query) + split_query(body)]
    names += re.findall(r"(?i)form-data;\s*name=[\"']?([^\"'\s;]+)", body)
    with suppress(ValueError, RecursionError):
        fields = json.loads(body)
        names += fields if isinstance(fields, dict) else ()
    for name in names:
        if re.fullmatch(_OVERRIDE, name, re.DOTALL):
            raise _make_override_error(name)


def _make_override_error(name: str) -> UsageError:
    return UsageError(
        f"the parameter {name[:40]!r} could replace the method or a part of the URL", "leave it out"
    )


def split_query(query: str) -> list[tuple[str, str]]:
    """Return the decoded name and value of each parameter, as the most lenient server reads it."""
    parameters = (part.partition("=") for part in re.split("[&;]", query) if part)
    return [(unquote_plus(name), unquote_plus(value)) for name, _, value in parameters]
