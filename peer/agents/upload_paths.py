"""Replace the paths in a turn's call by references to copies of their files (CALL-42).

This runs in the caller's process, which knows the turn's rights. Every text is read as a path, so
a turn cannot supply a reference of its own.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from peer.agents.connections.bodies import guess_media_type
from peer.agents.connections.fields import FORM_FIELD, load_json
from peer.agents.connections.paths import MAX_DATA_CHARS
from peer.agents.connections.transport import Call, ReplyFile
from peer.agents.connections.uploads import load_upload, store_upload
from peer.agents.definition.config import Connection
from peer.agents.files import open_attachments
from peer.home.local_peer import LocalPeer
from soma_protocol import limits
from soma_protocol.errors import UsageError

_ATTACHMENTS = "attachments"  # The argument of a mailbox's tools.
_STRUCTURED_TYPE = r"(?i)[/+]json\b|urlencoded|multipart/"
_JSON_OBJECT = rb'(?:\xef\xbb\xbf)?[\s\[]*\{\s*"'


def split_upload(text: str) -> tuple[str, str]:
    """Return the field, or "", and the path of an upload that is given as `[FIELD=]PATH`."""
    match = re.fullmatch(rf"({FORM_FIELD})=(.*)", text, re.DOTALL)
    return (match[1], match[2]) if match else ("", text)


def attach_files(
    agent: LocalPeer,
    connection: Connection,
    call: Call,
    uploads: Sequence[tuple[str, str]] = (),
    directory: str = "",
) -> Call:
    """Return a call with references in place of the paths that a turn has given.

    Args:
        agent: The agent, with the turn as its caller.
        connection: The call's connection.
        call: The call. For a mailbox, the list `attachments` in its data has paths.
        uploads: For HTTP, the form field and the path of each file. "" stands for the whole body.
        directory: The start of relative paths. By default, they are those of `open_attachments`.

    Raises:
        UsageError: A file is unreadable or too large, or the turn may not read it.
        HumanNeededError: It is in a closed part of a home.
        SecretError: It contains one of the home's secrets.
    """
    if not all(re.fullmatch(f"({FORM_FIELD})?", field) for field, _ in uploads):
        raise UsageError("the name of a file's field is invalid", "use letters, digits and _.-[]")
    if uploads and not connection.url:
        raise UsageError(f"{connection.name} is no HTTP API", "give files as its tool describes")
    references = _store_paths(agent, [path for _, path in uploads], directory)
    lines = [f"{field}={text}" for (field, _), text in zip(uploads, references, strict=True)]
    call = call._replace(uploads="\n".join(lines))
    if [field for field, _ in uploads] == [""] and not call.data:
        return _expose_fields(connection, call, load_upload(agent, references[0]))
    arguments = _load_arguments(call.data) if connection.imap else {}
    paths = arguments.get(_ATTACHMENTS)
    if paths is None:
        return call
    if not (isinstance(paths, list) and all(isinstance(path, str) for path in paths)):
        raise UsageError(f"{_ATTACHMENTS} is not a list of paths", 'write it as ["offer.pdf"]')
    arguments[_ATTACHMENTS] = _store_paths(agent, paths, directory)
    return call._replace(data=json.dumps(arguments, ensure_ascii=False))


def _expose_fields(connection: Connection, call: Call, file: ReplyFile) -> Call:
    """Return a call with its file as its data, if a service could find fields in that body.

    Rules, approvals and the check for `_method` read only the data. Some services parse JSON
    regardless of its type.
    """
    stated = [value for name, value in call.list_headers() if name.lower() == "content-type"]
    types = " ".join([connection.content_type, *stated]).strip() or guess_media_type(file.name)
    if not (re.search(_STRUCTURED_TYPE, types) or re.match(_JSON_OBJECT, file.data)):
        return call
    if len(file.data) <= MAX_DATA_CHARS and "multipart/" not in types.lower():
        with suppress(UnicodeDecodeError):
            return call._replace(data=file.data.decode(), uploads="")
    raise UsageError(
        f"{file.name} would be read as JSON or a form, but its fields cannot be checked",
        f"send at most {MAX_DATA_CHARS:,} bytes of UTF-8, or send it in a form as FIELD=PATH",
    )


def _load_arguments(data: str) -> dict[str, Any]:
    try:
        load_json(data or "{}")  # This refuses a repeated key.
        arguments = json.loads(data or "{}")
    except ValueError, RecursionError:
        arguments = None
    if not isinstance(arguments, dict):
        raise UsageError("the tool's arguments are invalid", "give them as a JSON object")
    return arguments


def _store_paths(agent: LocalPeer, paths: Sequence[str], directory: str) -> list[str]:
    if not paths:
        return []
    if len(paths) > limits.attachments_max:
        raise UsageError(f"the call has over {limits.attachments_max} files", "send fewer at once")
    if any("\0" in path for path in paths):
        raise UsageError("the path of a file is invalid", "remove its control characters")
    paths = [os.path.join(directory, os.path.expanduser(path)) for path in paths]
    return [store_upload(agent, source) for source in open_attachments(agent, paths)]
