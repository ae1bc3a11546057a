"""Remove secrets and local paths from the text of a conversation.

Tool output is never exported, but an agent may repeat a password from it, and a password has no
recognisable format. The values are therefore collected from the places where a session finds them:
untracked files such as `.env`, the environment, and assignments anywhere in the session's file.
"""

from __future__ import annotations

import base64
import json
import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path
from urllib.parse import quote, unquote

from peer.extensions.engines.export.reader import FilePart, read_lines
from peer.extensions.engines.git.command import Git, split_paths
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.secret_formats import MASK, list_secrets, mask_home_directory
from peer.trust.governance.own_secrets import list_own_fragments, mask_own_secrets
from soma_protocol.errors import SomaError

MAX_SECRETS = 5_000
_MAX_FILE_BYTES = 1 << 20
_MIN_SECRET_CHARS = 4
_MIN_DISTINCT_CHARS = 8  # A shorter value needs a secret's name, and is masked only as a word.

_SECRET_FILE = re.compile(
    r"(?i)(?!.*(example|sample|template|dist)$)"
    r"(\.env([._-].+)?|.+\.(env|tfvars)|\.(envrc|flaskenv|dev\.vars|npmrc|pypirc)"
    r"|\.?(secrets?|credentials)(\.(json|ya?ml|toml|ini|properties))?)"
)
_SECRET_NAME = re.compile(r"(?i)(key|token|secret|pass(word|wd|phrase)?|_pwd?|_pin|salt)$")
_ASSIGNMENT = re.compile(
    r"""(?<![\w.-])([\w.-]+)["']?[ \t]*[=:][ \t]*(?:"((?:\\.|[^"\\])*)"|'([^']*)'|([^\s{].*))"""
)
# It starts with a literal, which makes the search of a large file many times faster.
_RECORDED_ASSIGNMENT = re.compile(
    rb"=(?:(?<=KEY=)|(?<=TOKEN=)|(?<=SECRET=)|(?<=PASSWORD=)|(?<=PASS=))"
    rb"""(?:\\*["'])?(?!\$)([^\s\\"'`<>()\[\]{},;]{8,500}+)(?![(\[])"""
)
# These search lower-case text. The same syntax is common in code, so a value must mix letters and
# digits, and must not look like an expression.
_LITERAL_VALUE = rb"(?![$_]|\w+\.[a-z_])([^\s\\\"'`<>()\[\]{},;]{8,500}+)(?![(\[])"
_RECORDED_SETTINGS = (
    *(
        re.compile(name + rb"""(?:\\*["'])? {0,20}[=:] {0,20}(?:\\*["'])?""" + _LITERAL_VALUE)
        for name in (b"password", b"secret(?:_?key)?", b"token", b"api[_-]?key")
    ),
    re.compile(rb"://[\w.-]{0,100}:(?![$%])([^\s\\\"/<>{}]{8,500})@"),
)
_PLACEHOLDER = re.compile(r"(?i)^[$<]|^[.~]?/.*\.\w+$|change.?me|your[_-]|example|xxxx")
_URL_PASSWORD = re.compile(r"://[^\s:/@]*:([^\s/]+)@")
# Masking these would protect nothing, and would garble a decision such as "use postgres".
_ORDINARY_VALUE = re.compile(
    r"(?i)true|false|none|null|test(ing)?|development|production|(en|dis)abled|password|secret"
    r"|admin|root|postgres(ql)?|mysql|redis|(\w+://)?(localhost|127\.0\.0\.1)(:\d+)?/?"
)


class Masker:
    """Masks the texts of one session."""

    def __init__(self, peer: LocalPeer, top: str, secrets: Iterable[str]) -> None:
        self._peer = peer
        self._own_fragments = list_own_fragments(peer)
        self._secrets = {form for secret in secrets for form in _list_encodings(secret)}
        self._home = os.path.expanduser("~")
        tops = "|".join(map(re.escape, (os.path.realpath(top), os.path.abspath(top))))
        self._top = re.compile(rf"(?:{tops})(?:([/\\])(?=[\w.])|(?![\w-]|\.\w))")

    def mask(self, text: str) -> str:
        """Return a text without secrets, and with paths relative to the working tree."""
        # Both are found first, because masking a part of a secret would hide the rest.
        secrets = {secret for _, secret in list_secrets(text)}
        secrets.update(filter(text.__contains__, self._secrets))
        for secret in sorted(secrets, key=lambda secret: (-len(secret), secret)):
            if len(secret) < _MIN_DISTINCT_CHARS:
                text = re.sub(rf"(?<![^\W_]){re.escape(secret)}(?![^\W_])", MASK, text)
            else:
                text = text.replace(secret, MASK)
        text = mask_own_secrets(self._peer, text, self._own_fragments)
        text = self._top.sub(lambda match: "" if match[1] else ".", text)
        if self._home in text:
            text = mask_home_directory(text)
        return text.encode(errors="replace").decode()


def collect_secrets(top: str, session_files: Iterable[FilePart]) -> set[str]:
    """Return the secret values that a session in a working tree may have seen.

    Raises:
        SomaError: Git failed, or there are more than `MAX_SECRETS`.
        OSError: A session's file cannot be read.
    """
    variables = (
        value
        for name, value in os.environ.items()
        if _SECRET_NAME.search(name) and len(value) >= _MIN_DISTINCT_CHARS
    )
    recorded = map(_list_recorded_values, session_files)
    secrets = set()
    for value in chain(variables, *map(_read_values, _list_secret_files(top)), *recorded):
        if len(value) >= _MIN_SECRET_CHARS and not _ORDINARY_VALUE.fullmatch(value):
            secrets.add(value)
        if len(secrets) > MAX_SECRETS:
            raise SomaError("it has too many secrets to mask")
    return secrets


def collect_credentials(top: str, new_paths: Iterable[str]) -> set[str]:
    """Return the passwords and keys in a working tree's files such as `.env`.

    Unlike `collect_secrets`, this omits other settings, which source code may well repeat.

    Args:
        top: The top of the working tree.
        new_paths: Files that count as untracked although they may be staged.

    Raises:
        SomaError: Git failed.
    """
    staged = filter(_is_secret_file, (Path(top, path) for path in new_paths))
    values = []
    for name, value in chain(*map(_read_assignments, {*_list_secret_files(top), *staged})):
        values += _URL_PASSWORD.findall(value)
        if _SECRET_NAME.search(name) and "publi" not in name.lower():
            values += value.splitlines()
    return {
        value
        for value in values
        if len(value) >= _MIN_DISTINCT_CHARS
        and not (_ORDINARY_VALUE.fullmatch(value) or _PLACEHOLDER.search(value))
    }


def _list_secret_files(top: str) -> Iterator[Path]:
    """Yield untracked files such as `.env`. Only the top of an ignored directory is searched."""
    git = Git.with_user_config(top)
    others = ("ls-files", "-z", "--others", "--exclude-standard")
    names = split_paths(git.run(*others) + git.run(*others, "--ignored", "--directory"))
    paths = [parent / ".env" for parent in Path(top).parents]
    for name in names:
        with suppress(OSError):
            paths += Path(top, name).iterdir() if name.endswith("/") else [Path(top, name)]
    return filter(_is_secret_file, paths)


def _is_secret_file(path: Path) -> bool:
    return bool(_SECRET_FILE.fullmatch(path.name)) and os.path.isfile(path)


def _read_assignments(path: Path) -> Iterator[tuple[str, str]]:
    content = ""
    with suppress(PermissionError), path.open("rb") as file:  # Nor could the session read it.
        content = file.read(_MAX_FILE_BYTES).decode(errors="replace")
    for name, double_quoted, single_quoted, bare in _ASSIGNMENT.findall(content):
        yield name, double_quoted or single_quoted or re.split(r"\s#", bare)[0].strip()


def _read_values(path: Path) -> Iterator[str]:
    for name, value in _read_assignments(path):
        if _SECRET_NAME.search(name):
            yield value
        parts = [value, value.replace('\\"', '"'), *re.split(r"\r?\n|\\n|,|^Bearer ", value)]
        yield from (part for part in parts if len(part.strip()) >= _MIN_DISTINCT_CHARS)
        for password in _URL_PASSWORD.findall(value):
            yield from (password, unquote(password))


def _list_recorded_values(part: FilePart) -> Iterator[str]:
    """Yield values that the session saw, whose file may be elsewhere or may have changed."""
    for line in read_lines(part):
        for value in _RECORDED_ASSIGNMENT.findall(line):
            yield value.decode(errors="replace")
        lowered = line.lower()
        for pattern in _RECORDED_SETTINGS:
            for match in pattern.finditer(lowered):
                if re.search(rb"\d", match[1]) and re.search(rb"[a-z]", match[1]):
                    yield line[match.start(1) : match.end(1)].decode(errors="replace")


def _list_encodings(secret: str) -> list[str]:
    data = secret.encode(errors="replace")
    encoded = base64.b64encode(data).decode().rstrip("=")
    forms = [secret, json.dumps(secret, ensure_ascii=False)[1:-1], quote(data, safe=""), encoded]
    if len(data) >= _MIN_DISTINCT_CHARS:
        for start in range(3):  # In a longer text, as in HTTP Basic, it can have any alignment.
            part = data[start:]
            forms.append(base64.b64encode(part).decode()[: len(part) * 4 // 3])
    return forms
