"""Find and mask secrets. Every exit uses this detector, so all agree on the definition.

A secret is one of these:

1. A key, invitation code or access token of this software (SECRET-2). A model may drop the prefix,
   so the home's keys and tokens are also matched literally, and codes by their shape. The stored
   secrets of an agent's connections count too, in that agent's texts.
2. A credential in a format of `peer.home.secret_formats`.
3. The value of a credential in this process's environment.
4. The value of a credential in an environment file, such as `.env`, of the caller's repository or
   of a directory that the exit names. A value is public if the last commit has it in that file, or
   in a template next to it, such as `.env.example`.

A value counts as a credential by its variable's name, as the password of a URL, or because it looks
random. It is also recognised in JSON, URL and base64 encoding. The detector prevents accidents; it
cannot stop an agent that disguises a secret on purpose.

`peer send` imports this module, so git starts only after a value has been found in a text.
"""

from __future__ import annotations

import binascii
import json
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING

from peer.home import keys
from peer.home.agent_access import list_identity_folders
from peer.home.agent_facts import find_host_folder, get_agent_directory
from peer.home.clock import SystemClock
from peer.home.extension_points import list_hooks
from peer.home.repository import list_working_trees, query_git
from peer.home.secret_files import list_stored_tokens, load_connection_secrets
from peer.home.secret_formats import OWN_FORMAT, locate_formats
from peer.home.storage.paths import get_home_root
from peer.platform.encoding import decode_bytes
from peer.platform.file_search import ListingCache, search_files
from soma_protocol import canonical
from soma_protocol.errors import HomeError, UsageError

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer

MASK = "[secret]"
MIN_DISTINCT_CHARS = 8  # A shorter value needs a credential's name, and counts only as a word.
MIN_VALUE_CHARS = 4
_MAX_FILE_BYTES = 1 << 20
_MAX_FILES = 200  # For each working tree.
_MAX_DIRECTORIES = 50_000  # For each working tree, starting at its top.
_MAX_CALLER_DIRECTORIES = 2_000  # These are searched for every message.
_SEARCH_INTERVAL_MS = 60_000
_GIT_TIMEOUT_S = 5.0
_FRAGMENT_BYTES = 9  # A multiple of three, so that its base64 is part of the whole key's.

_VISIBLE_ASCII = bytes(range(ord("!"), ord("~") + 1)).decode()
_WORD = r"[A-Za-z0-9_+/-]{20,}"
# A code has a checksum of 4 characters and 50 more, which suffice to use it. The last six encode
# an expiry between 2025 and 2075.
_BARE_CODE = r"(?:.{4})?[\w-]{44}A[b-z][\w-]{3}[AQgw]"
_ENVIRONMENT_FILE = (
    r"(?i)(?!.*(example|sample|template|dist)$)"
    r"(\.env([._-].+)?|.+\.(env|tfvars)|\.(envrc(\..+)?|flaskenv|dev\.vars|npmrc|pypirc)"
    r"|\.?(secrets?|credentials)(\.(json|ya?ml|toml|ini|properties))?)"
)
_TEMPLATES = (".example", ".sample", ".template", ".dist")
_FILE_NAME_PARTS = ("env", "vars", "rc", "secret", "credentials")  # Each such name has one.
_SKIPPED_DIRECTORIES = (".git", ".tox", ".venv", "__pycache__", "node_modules", "site-packages")
_CREDENTIAL_NAME = (
    r"(?i)(?!.*(publi|(sort|partition|cache|routing)[_-]?key$|[_-](file|path|dir|name|url|id"
    r"|region|host|port|length|timeout|algorithm|hasher|backend|provider|prefix)$))"
    r".*(secret|passw|(key|token|pass(phrase)?|[_-](pwd?|pin|pat)|salt|auth(orization)?"
    r"|credentials?|cookie)([_-](\d+|prod\w*|live|stag\w+|dev|test))?$)"
)
_ASSIGNMENT = (
    r"""(?<![\w.-])([\w.-]+)["']?[ \t]*[=:][ \t]*(?:"((?:\\.|[^"\\])*)"|'([^']*)'|([^\s{].*))"""
)
_URL_PASSWORD = r"://[^\s:/@]*:([^\s/]+)@"
_LABEL = r"(?:key|token|secret|pass|pwd|auth|credential|cookie|_pat\b)[\w-]{0,30}"
_LABELLED_VALUE = rf"""(?ix){_URL_PASSWORD}
    |(?:\b(?:bearer|basic|authorization:\ \w+)\s+
      |{_LABEL}(?:['"]?\s*[=:]\s*(?!\s|["']?(?:bearer|basic)\ )|\s+(?=['"`]))
      |--[\w-]{{0,30}}{_LABEL}\s+)
     (?:'([^']+)'|"([^"]+)"|([^\s&;"']+))
    |((?=[\w+-]*\d)[\w+-]{{32,}})"""
_RANDOM_RUN = r"(?<![^\W_])(?=[^\W_]*?[A-Za-z]\d+[A-Za-z]+\d)[^\W_]{12,}"
# Masking these would protect nothing, and would garble a decision such as "use postgres".
_ORDINARY_VALUE = (
    r"(?i)true|false|none|null|test(ing)?|development|production|(en|dis)abled|password|secret"
    r"|admin|root|postgres(ql)?|mysql|redis|(\w+://)?(localhost|127\.0\.0\.1)(:\d+)?/?"
    r"|\$[{(].*|\$[A-Z_]+|<.*>|[.~]*(/[\w.-]+)+\.\w+|.*(change.?me|your[_-]|xxxx).*|example"
)


class SecretHooks:
    """The place at which the detector calls extensions."""

    def list_directories(self, peer: LocalPeer) -> list[str]:
        """Return further directories in which the calling agent works."""
        return []


class _Fragments:
    """Strings of at least 11 bytes, which one pass over a text can rule out together.

    Wherever such a string occurs, it covers four bytes that start at a multiple of eight. A text
    therefore contains no fragment if none of those blocks is part of one.
    """

    def __init__(self, fragments: list[str]) -> None:
        self._fragments = fragments
        data = "\0".join(fragments).encode(errors="replace")
        self._blocks = {block for offset in range(4) for block in _split_blocks(data[offset:])}

    def find_in(self, text: str) -> list[str]:
        """Return the fragments that occur in a text."""
        if self._blocks.isdisjoint(_split_blocks(text.encode(errors="replace"))[::2]):
            return []
        return list(filter(text.__contains__, self._fragments))


def _split_blocks(data: bytes) -> Sequence[int]:
    """Return each complete block of four bytes as a number."""
    return memoryview(data)[: len(data) // 4 * 4].cast("I")


class SecretDetector:
    """Finds the secrets in texts. It reads each source once, so one instance suits many texts."""

    def __init__(
        self,
        peer: LocalPeer | None = None,
        directories: Iterable[str] = (),
        *,
        values: Iterable[str] = (),
        includes_settings: bool = False,
    ) -> None:
        """Select the sources of secrets.

        Args:
            peer: The peer, with its caller. Without one, only formats and `values` count.
            directories: Directories from which the texts come, besides the caller's.
            values: Further secrets, such as the token of a request.
            includes_settings: Whether every distinctive value in an environment file counts, even
                a committed one. This suits a conversation, in which too much masking is harmless.
        """
        self._peer = peer
        self._home = get_home_root(peer.folder) if peer and peer.folder else ""
        self._directories = [directory for directory in directories if directory]
        self._values = list(values)
        self._includes_settings = includes_settings
        self._committed_texts: dict[str, str] = {}

    def find(self, text: str) -> str | None:
        """Return a description of a secret in a text, such as "a GitHub token", or None."""
        return next((description for description, _, _ in self.locate(text)), None)

    def mask(self, text: str) -> str:
        """Return a text in which each secret is replaced by `MASK`."""
        return mask_spans(text, self.locate(text))

    def mask_own(self, text: str) -> str:
        """Mask only this software's keys, codes and tokens, in a text that may have others."""
        return mask_spans(text, self._locate_own(text))

    def mask_stored(self, text: str) -> str:
        """Mask only the secrets of the peer's connections."""
        return mask_spans(text, self._locate_stored(text))

    def locate(self, text: str) -> Iterator[tuple[str, int, int]]:
        """Yield the description, start and end of each secret in a text. They may overlap."""
        yield from locate_formats(text)
        yield from self.locate_known(text)

    def locate_known(self, text: str) -> Iterator[tuple[str, int, int]]:
        """Like `locate`, but skip texts that only resemble a secret, as a test's tokens do."""
        yield from self._locate_own(text)
        for form, value, description, path in self._known_values if text else ():
            if form in text and not self._is_committed(value, path):
                pattern = re.escape(form)
                if len(form) < MIN_DISTINCT_CHARS:
                    pattern = rf"(?<![^\W_]){pattern}(?![^\W_])"
                yield from ((description, *match.span()) for match in re.finditer(pattern, text))

    def find_unfinished_start(self, text: str) -> int:
        """Return the offset from which the end of a growing text may be the start of a secret."""
        start = len(text.rstrip(_VISIBLE_ASCII))
        for form in (*self._connection_secrets, *(known[0] for known in self._known_values)):
            offsets = range(max(len(text) - len(form), 0), start)
            start = next((offset for offset in offsets if form.startswith(text[offset:])), start)
        return start

    def _locate_stored(self, text: str) -> Iterator[tuple[str, int, int]]:
        for form in filter(text.__contains__, self._connection_secrets):
            for match in re.finditer(re.escape(form), text):
                yield "a connection's secret", *match.span()

    def _locate_own(self, text: str) -> Iterator[tuple[str, int, int]]:
        yield from locate_formats(text, [OWN_FORMAT])
        yield from self._locate_stored(text)
        if self._peer is None or not (words := list(re.finditer(_WORD, text))):
            return
        fragments = self._own_fragments.find_in(text)
        for token in (each for each in fragments if re.search("[:.]", each)):  # It spans words.
            for match in re.finditer(re.escape(token), text):
                yield "a stored token", *match.span()
        for match in words:
            is_code = len(match[0]) in (50, 54) and re.fullmatch(_BARE_CODE, match[0])
            if is_code or any(map(match[0].__contains__, fragments)):
                yield OWN_FORMAT[0], *match.span()

    @cached_property
    def _connection_secrets(self) -> list[str]:
        """Each form of each stored secret of the peer that is too long to occur by chance."""
        values = load_connection_secrets(self._peer.folder if self._peer else None).values()
        long_values = (value for value in values if len(value) >= MIN_DISTINCT_CHARS)
        return [form for value in long_values for form in _list_encodings(value)]

    @cached_property
    def _own_fragments(self) -> _Fragments:
        """The home's access tokens, and parts of its key files in base64 and hexadecimal."""
        fragments = list_stored_tokens(self._peer.folder if self._peer else None)
        for folder in list_identity_folders(self._home) if self._home else ():
            with suppress(HomeError):
                for material in keys.list_key_material(folder):
                    for start in range(0, len(material) - _FRAGMENT_BYTES + 1, 3):
                        part = material[start : start + _FRAGMENT_BYTES]
                        fragments += [canonical.encode_base64(part), part.hex()]
        return _Fragments(fragments)

    @cached_property
    def _known_values(self) -> list[tuple[str, str, str, str]]:
        """Each form of each value, with the value, its description, and its file or ""."""
        sources = [(value, "a credential", "") for value in self._values if value]
        # A simulated peer has no home, and must not depend on the process that simulates it.
        for name, text in os.environ.items() if self._home or self._directories else ():
            values = list_credentials(name, text)
            values = [value for value in values if len(value) >= MIN_DISTINCT_CHARS]
            sources += [(value, f"the value of ${name}", "") for value in values]
        for root, path, is_trusted in self._list_files():
            description = f"a password from {os.path.basename(path)}"
            may_be_public = is_trusted and not self._includes_settings
            for value in _read_values(root, path, is_trusted, self._includes_settings):
                sources.append((value, description, path if may_be_public else ""))
        return [(form, *source) for source in sources for form in _list_encodings(source[0])]

    def _list_files(self) -> Iterator[tuple[str, str, bool]]:
        """Yield the root and path of each environment file, and whether the root is the user's."""
        limits = dict.fromkeys(self._list_caller_directories(), _MAX_CALLER_DIRECTORIES)
        limits |= dict.fromkeys(self._directories, _MAX_DIRECTORIES)
        is_hosted = self._peer and find_host_folder(self._peer.folder)
        roots: dict[str, tuple[int, bool]] = {}
        for directory, limit in limits.items():
            is_in_home = self._home and directory.startswith(os.path.join(self._home, ""))
            if is_in_home or is_hosted:  # A confined agent could have written its `.git`.
                roots[directory] = (limit, False)
                continue
            parent = os.path.realpath(directory)
            trees = list_working_trees(parent)
            roots |= dict.fromkeys(trees, (limit, True))
            roots[parent] = (limit if trees else 1, True)
            while parent != (parent := os.path.dirname(parent)):
                roots.setdefault(parent, (0, True))
        for root, (limit, is_trusted) in roots.items():
            paths = self._search(root, limit) if limit else [os.path.join(root, ".env")]
            yield from ((root, path, is_trusted) for path in paths if os.path.lexists(path))

    def _search(self, root: str, max_directories: int) -> Sequence[str]:
        """Search a directory. A service may tick every second, so it does that once in a period."""
        peer = self._peer
        if peer is None or not (peer.is_ticking or peer.is_resident):
            is_repeated = max_directories == _MAX_CALLER_DIRECTORIES
            cache_folder = peer.folder if peer and is_repeated else None
            return _search_directory(root, max_directories, cache_folder)
        period = peer.clock.monotonic_ms() // _SEARCH_INTERVAL_MS
        if peer.environment_files.get(root, (None,))[0] != period:
            peer.environment_files[root] = (period, _search_directory(root, max_directories))
        return peer.environment_files[root][1]

    def _list_caller_directories(self) -> list[str]:
        peer = self._peer
        if peer is None or not self._home or peer.is_ticking or peer.is_resident:
            return []
        if find_host_folder(peer.folder):
            return [get_agent_directory(peer.home)]
        if peer.caller.task is not None:
            return list(peer.caller.task.directories)
        directories = []
        with suppress(OSError):  # The working directory may have been deleted.
            directories.append(peer.caller.directory or os.getcwd())
        for hooks in list_hooks(SecretHooks) if peer.caller.session_id else ():
            directories += hooks.list_directories(peer)
        return directories

    def _is_committed(self, value: str, path: str) -> bool:
        if path and path not in self._committed_texts:
            directory, name = os.path.split(path)
            names = [name, *(stem + suffix for stem in (name, ".env") for suffix in _TEMPLATES)]
            self._committed_texts[path] = query_git(
                directory,
                ("cat-file", "--batch="),
                timeout_s=_GIT_TIMEOUT_S,
                input_text="".join(f"HEAD:./{each}\n" for each in names),
            )
        return value in self._committed_texts.get(path, "")


def find_secret(text: str, peer: LocalPeer | None = None, *directories: str) -> str | None:
    """Return a description of a secret in one text, or None; see `SecretDetector`."""
    return SecretDetector(peer, directories).find(text)


def mask_secrets(text: str, peer: LocalPeer | None = None, *directories: str) -> str:
    """Replace each secret in one text by `MASK`; see `SecretDetector`."""
    return SecretDetector(peer, directories).mask(text)


def mask_own_secrets(text: str, peer: LocalPeer | None = None) -> str:
    """Mask only this software's keys, codes and tokens, in a text that stays with its owner."""
    return SecretDetector(peer).mask_own(text)


def mask_home_directory(text: str) -> str:
    """Write the user's directory as `~` in a text."""
    home = os.path.expanduser("~").rstrip(os.sep)
    return re.sub(rf"(?<![\w.]){re.escape(home)}(?![\w-])", "~", text) if home else text


def is_environment_file(name: str) -> bool:
    """Return whether a file's base name is one that holds credentials, such as `.env.local`."""
    is_candidate = any(map(name.lower().__contains__, _FILE_NAME_PARTS))
    return is_candidate and re.fullmatch(_ENVIRONMENT_FILE, name) is not None


def _is_credential_name(name: str) -> bool:
    """Return whether a variable, a header or an option is named like a credential."""
    return re.match(_CREDENTIAL_NAME, name) is not None


def list_credentials(name: str, value: str) -> list[str]:
    """Return the credentials in a variable: its value if the name says so, and URLs' passwords."""
    values = re.findall(_URL_PASSWORD, value) if "@" in value else []
    values += [_decode_percent(password) for password in values]
    if len(value) >= MIN_VALUE_CHARS and _is_credential_name(name):
        values += [value, *_split_value(value)]
    return list(filter(is_distinctive, values))


def list_labelled_values(text: str) -> list[str]:
    """Return the parts of a command or an error that may be credentials, by their label or length.

    This finds `--password X` and `token: X`, but also hashes, so it does not suit prose.
    """
    return ["".join(groups) for groups in re.findall(_LABELLED_VALUE, text)]


def is_distinctive(value: str) -> bool:
    """Return whether a value could be secret, unlike `true`, `localhost` or a placeholder."""
    return len(value) >= MIN_VALUE_CHARS and not re.fullmatch(_ORDINARY_VALUE, value)


def mask_spans(text: str, spans: Iterable[tuple[str, int, int]]) -> str:
    """Replace spans of a text, as `SecretDetector.locate` yields them, by `MASK`."""
    parts = []
    position = 0
    for start, end in sorted((start, end) for _, start, end in spans):
        if start >= position:
            parts += [text[position:start], MASK]
        position = max(position, end)
    return "".join([*parts, text[position:]])


def _search_directory(root: str, limit: int, cache_folder: str | None = None) -> Sequence[str]:
    """Return the environment files in up to `limit` directories of a tree, nearest first."""
    rules = repr((_ENVIRONMENT_FILE, _FILE_NAME_PARTS, _SKIPPED_DIRECTORIES))
    now_ms = SystemClock().wall_ms()  # The times of files do not follow a simulated clock.
    cache = ListingCache(cache_folder, root, rules, now_ms) if cache_folder else None
    paths = search_files(root, _select_environment_files, _SKIPPED_DIRECTORIES, limit, cache)
    return paths[:_MAX_FILES]


def _select_environment_files(names: list[str]) -> list[str]:
    # One test of all names rules out most directories.
    has_candidate = any(map("/".join(names).lower().__contains__, _FILE_NAME_PARTS))
    return list(filter(is_environment_file, names)) if has_candidate else []


def _read_values(root: str, path: str, follows_links: bool, includes_settings: bool) -> set[str]:
    """Return the secret values in an environment file, or none if it cannot be read."""
    from peer.platform.untrusted_files import open_untrusted_file

    if follows_links:  # Worktrees often link to one file.
        root, path = os.path.split(os.path.realpath(path))
    content = ""
    with (
        suppress(OSError, UsageError),
        open_untrusted_file(root, path, allows_hard_link=True) as file,
    ):
        data = file.read(_MAX_FILE_BYTES)
        # A program may print a value as text, or as the file's own bytes.
        content = "\n".join({decode_bytes(data).text, data.decode(errors="replace")})
    values = set[str]()
    for name, double_quoted, single_quoted, bare in re.findall(_ASSIGNMENT, content):
        value = double_quoted or single_quoted or re.split(r"\s#", bare)[0].strip()
        values.update(list_credentials(name, value))
        if includes_settings:
            values.update(filter(is_distinctive, _split_value(value)))
        elif "publi" not in name.lower():
            values.update(re.findall(_RANDOM_RUN, value))
    if includes_settings:
        return values
    # A short word or number, as in `SORT_KEY=name`, is too likely to occur by chance.
    common = {value for value in values if value.isalpha() or value.isdigit()}
    return values - {value for value in common if len(value) < MIN_DISTINCT_CHARS}


def _split_value(value: str) -> list[str]:
    """Return a value with its escapes resolved, and its long lines and list entries."""
    parts = [value, value.replace('\\"', '"'), *re.split(r"\r?\n|\\n|,|^Bearer |^Basic ", value)]
    return [part for part in parts if len(part.strip()) >= MIN_DISTINCT_CHARS]


def _decode_percent(text: str) -> str:
    return re.sub(r"%([0-7][0-9A-Fa-f])", lambda match: chr(int(match[1], 16)), text)


def _list_encodings(value: str) -> set[str]:
    data = value.encode(errors="replace")
    quoted = re.sub(rb"[^\w.~-]", lambda match: b"%%%02X" % match[0][0], data)
    forms = {value, json.dumps(value, ensure_ascii=False)[1:-1], quoted.decode()}
    forms.add(binascii.b2a_base64(data).decode().rstrip("=\n"))
    # In a longer text, as in HTTP Basic, it can have any alignment.
    for part in (data, data[1:], data[2:]) if len(data) >= MIN_DISTINCT_CHARS else ():
        forms.add(binascii.b2a_base64(part).decode()[: len(part) * 4 // 3])
    return forms
