"""The tables `[connections.NAME]`, with one model for each kind of service.

No error quotes a value, because it may be a secret that was pasted into the wrong place.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Annotated, Any, ClassVar, Self
from urllib.parse import parse_qsl, urlsplit

from pydantic import BeforeValidator, ConfigDict, Discriminator, Field, Tag, model_validator

from peer.agents.definition.config import (
    SECRET_REFERENCE,
    SENDING_TOOLS,
    Connection,
    OAuthClient,
    covers_tool,
)
from peer.agents.definition.mailboxes import ADDRESS, parse_address
from peer.agents.definition.models.rule import RuleTable, build_rule
from peer.agents.definition.models.table import AgentTable, Distinct, People, Text
from peer.agents.definition.oauth import get_redirect_uri, is_loopback
from peer.agents.definition.rules import parse_pattern
from peer.home.config.toml_model import TomlModel, checked_by
from peer.home.config.toml_source import FieldError, locate_field
from peer.home.secret_formats import locate_formats
from peer.home.secrets import MIN_DISTINCT_CHARS, list_credentials
from soma_protocol.records import replace

_HOST = r"(?:(?:\*\.)?[a-z0-9_]([a-z0-9_.-]*[a-z0-9])?|\[[0-9a-f:]+\])(?::(?P<port>\d{1,5}))?"
_RESERVED_HEADERS = r"(?i)connection|content-length|transfer-encoding|idempotency-key|range"
_RESERVED_PARAMETERS = (
    *("client_id", "client_secret", "scope", "state", "response_type"),
    *("code_challenge", "code_challenge_method"),
)
_STORE_SECRET = "write ${KEY} in its place, and store it with `peer agent secret NAME KEY`"


def _check_template(name: str, text: str) -> None:
    """Raise `FieldError` unless a value is one line that has references in place of secrets."""
    literal = re.sub(SECRET_REFERENCE, "", text)
    if re.search(r"[\x00-\x1f\x7f-\x9f]", text):
        raise FieldError("a value contains a control character", "remove it")
    if "${" in literal:
        raise FieldError("a reference to a secret is invalid", "use the form ${SHOP_TOKEN}")
    # A short value may be a setting, as in `AUTH = "plain"`.
    may_be_secret = literal == text and (len(text) >= MIN_DISTINCT_CHARS or "passw" in name.lower())
    has_password = re.search(r"://[^\s:/@]*:[^\s/]+@", literal)
    if (
        has_password
        or any(locate_formats(literal))
        or (may_be_secret and list_credentials(name, text))
    ):
        raise FieldError(
            "it seems to hold a secret, which the agent could read in this file", _STORE_SECRET
        )


def _check_reference(text: str) -> str:
    if not re.fullmatch(SECRET_REFERENCE, text):
        raise FieldError("the agent could read a password or secret in this file", _STORE_SECRET)
    return text


def _check_url(text: str) -> str:
    try:
        url = urlsplit(text)
        host = url.netloc.rpartition("@")[2].lower()
        is_valid = url.scheme in ("http", "https") and url.port != 0 and re.fullmatch(_HOST, host)
    except ValueError:
        is_valid = False
    if not is_valid or re.search(r"[^!-~]|[#\\]|//\*", text):
        raise FieldError(
            "the URL is invalid, or its host is not written out",
            'use the form "https://shop.example.org/api", or a list for a command',
        )
    for name, value in [("", text), *parse_qsl(url.query)]:
        _check_template(name, value)
    return text


def _check_encryption(url: str) -> str:
    if urlsplit(url).scheme != "https" and not is_loopback(url):
        raise FieldError("the login would travel unencrypted", "use https in each URL")
    return url


def _check_login_url(url: str) -> str:
    if "@" in urlsplit(_check_url(url)).netloc:
        raise FieldError("the URL contains a login", "remove it")
    return _check_encryption(url)


def _check_public_word(text: str) -> str:
    if "${" in text:
        raise FieldError("only client_secret can name a secret", "write the value out")
    return text


def _check_mail_url(scheme: str, text: str) -> str:
    host = r"(?:[A-Za-z0-9_][A-Za-z0-9_.-]*|\[[0-9A-Fa-f:]+\])"
    try:
        is_valid = urlsplit(text).port != 0 and re.fullmatch(rf"{scheme}s?://{host}(:\d+)?/?", text)
    except ValueError:
        is_valid = False
    if not is_valid:
        raise FieldError(
            "the URL is invalid",
            f'use the form "{scheme}s://{scheme}.example.org", '
            f"or {scheme}://HOST:PORT for STARTTLS",
        )
    return text


def _check_command(words: list[str]) -> list[str]:
    if not words or not words[0].strip():
        raise FieldError("the command is empty", 'use the form ["uvx", "notes-server"]')
    for previous, word in zip(["", *words], words, strict=False):
        if re.search(SECRET_REFERENCE, word):
            raise FieldError("other programs can read a command line", "pass the secret in env")
        name, has_value, value = word.partition("=")
        _check_template("", word)
        if has_value:
            _check_template(name, value)
        elif previous.startswith("-") and "=" not in previous and not word.startswith("-"):
            _check_template(previous, word)
    return words


def _check_headers(headers: dict[str, str]) -> dict[str, str]:
    for name in headers:
        if re.fullmatch(_RESERVED_HEADERS, name):
            raise FieldError(f"the header {name} cannot be set", "remove it")
    return _check_pairs("[A-Za-z0-9_.-]+", headers)


def _check_pairs(name_pattern: str, pairs: dict[str, str]) -> dict[str, str]:
    for name, text in pairs.items():
        if not re.fullmatch(name_pattern, name):
            raise FieldError("a name is invalid", 'use the form { API_KEY = "${SHOP_TOKEN}" }')
        _check_template(name, text)
    return pairs


def _parse_host(text: str) -> str:
    match = re.fullmatch(_HOST, text.lower())
    if not match or not 0 < int(match["port"] or 1) < 1 << 16:
        raise FieldError("a host is invalid", 'use the form "example.org" or "example.org:993"')
    return text.lower()


def _parse_http_read(text: str) -> str:
    pattern = parse_pattern(text, is_http=True)
    if not re.fullmatch("POST /[^?]*", pattern):
        raise FieldError("a read is a POST without its query", 'use the form "POST /search"')
    return pattern


def _parse_whole_address(noun: str, text: str) -> str:
    if "*" in text or not re.fullmatch(ADDRESS, text.lower()):
        raise FieldError(f"{noun} is one whole address", 'write it as in "website@example.org"')
    return text.lower()


def _check_name(text: str) -> str:
    if not (text and text.isprintable()):
        raise FieldError("the name is empty, or has an invisible character", "type it again")
    return text


_Url = Annotated[str, checked_by(_check_url)]
_Reference = Annotated[str, checked_by(_check_reference)]
_PublicWord = Annotated[str, Field(pattern="^[!-~]+$"), checked_by(_check_public_word)]
_LoginUrl = Annotated[_PublicWord, checked_by(_check_login_url)]
_Name = Annotated[str, checked_by(_check_name)]
_Tools = Annotated[
    list[_Name],
    Field(
        min_length=1,
        description="Patterns of the tools that the agent gets. Without this key, it gets all.",
        examples=[["search", "get_*"]],
    ),
    Distinct,
]
_Approvers = Annotated[
    People,
    Field(
        description="The [colleagues](../guides/chat.md) who may also decide its held calls.",
        examples=[["manager"]],
    ),
]


class OAuthTable(TomlModel):
    """The client that you have registered with an [OAuth 2 provider](../guides/connections.md)."""

    model_config = ConfigDict(title="OAuth client")

    authorize: _LoginUrl = Field(
        description="The URL of the login page, with any further parameters.",
        examples=["https://example.org/authorize"],
    )
    token: _LoginUrl = Field(
        description="The URL that issues tokens.", examples=["https://example.org/token"]
    )
    client_id: _PublicWord = Field(description="The client's identifier.", examples=["shop"])
    client_secret: _Reference = Field(
        "", description="Its secret, unless it is a public client.", examples=["${CLIENT_SECRET}"]
    )
    scopes: list[_PublicWord] = Field(
        [], description="The access that a login asks for.", examples=[["orders"]]
    )

    @model_validator(mode="after")
    def _check_parameters(self) -> Self:
        with locate_field("authorize"):
            for name, _ in parse_qsl(urlsplit(self.authorize).query):
                if name in _RESERVED_PARAMETERS:
                    raise FieldError(f"each login adds {name}", "remove it from that URL")
            _check_url(get_redirect_uri(self.to_client()))
        return self

    def to_client(self) -> OAuthClient:
        """Return the stored form."""
        return replace(OAuthClient(**dict(self)), scopes=tuple(self.scopes))


_OAUTH_EXAMPLE = {"authorize": "https://...", "token": "https://...", "client_id": "..."}
_OAuth = Annotated[
    OAuthTable | None,
    Field(
        description="A login with your account, in place of a secret.",
        examples=[_OAUTH_EXAMPLE | {"client_secret": "${CLIENT_SECRET}", "scopes": ["..."]}],
    ),
]
_Headers = Annotated[
    dict[str, str],
    Field(
        description="The headers of each call. Write a secret as `${KEY}`.",
        examples=[{"Authorization": "Bearer ${SHOP_TOKEN}"}],
    ),
    checked_by(_check_headers),
]


class _Service(AgentTable):
    _NOUN: ClassVar[str]
    _REMEDIES: ClassVar[dict[str, str]] = {}  # For the keys that only other services have.

    description: Annotated[str, Field(max_length=2_000), Text] = Field(
        "", description="Your advice to the agent on using it.", examples=["The orders of the shop"]
    )
    allow: list[str | RuleTable] = Field(
        [],
        description="The changing calls that [need no approval]"
        "(../guides/connections.md). A text sets no limit.",
        examples=[["POST /notes"], [{"call": "send", "per_day": 20}]],
    )

    @classmethod
    def explain_unknown_key(cls, key: str) -> tuple[str, str]:
        """Also explain a key that belongs to another kind of service."""
        if any(key in service.list_keys() for service in SERVICES):
            return f"{cls._NOUN} has no {key}", cls._REMEDIES.get(key, "remove it")
        return super().explain_unknown_key(key)

    def to_connection(self, name: str) -> Connection:
        """Return the stored form, or raise `FieldError` if a rule does not suit the service."""
        fields: dict[str, Any] = {}
        for key, value in self:
            entries = list(value.items()) if isinstance(value, dict) else value
            fields[key] = tuple(entries) if isinstance(entries, list) else value
        if mcp := fields.pop("mcp", None):
            fields["mcp_url" if isinstance(mcp, str) else "mcp_command"] = mcp
        if oauth := fields.get("oauth"):
            fields["oauth"] = oauth.to_client()
        rules = []
        for index, entry in enumerate(self.allow):
            with locate_field("allow", index):
                rules.append(build_rule(entry, is_http=isinstance(self, HttpApi)))
        return replace(Connection(name=name, **fields), allow=tuple(rules))


def _check_single_login(url: str, headers: dict[str, str]) -> None:
    """Raise `FieldError` unless a service can carry an OAuth token, and has no other login."""
    with locate_field("oauth"):
        if "authorization" in map(str.lower, headers) or "@" in urlsplit(url).netloc:
            raise FieldError(
                "the connection has another login",
                "remove oauth, or else the password or the Authorization header",
            )
        _check_encryption(url)


class HttpApi(_Service):
    """A connection with `url` is an [HTTP API](../guides/connections.md)."""

    model_config = ConfigDict(title="HTTP API")
    _NOUN = "an HTTP API"

    url: _Url = Field(description="Its base URL.", examples=["https://shop.example.org/api"])
    headers: _Headers = Field({})
    oauth: _OAuth = None
    reads: list[Annotated[str, checked_by(_parse_http_read)]] = Field(
        [], description="The POSTs that change nothing, like a GET.", examples=[["POST /search"]]
    )
    idempotent: bool = Field(
        False,
        description="Whether it honours `Idempotency-Key`, so that a call whose outcome is "
        "unknown is retried.",
        examples=[True],
    )
    approvers: _Approvers = Field([])

    @model_validator(mode="after")
    def _check_login(self) -> Self:
        if self.oauth:
            _check_single_login(self.url, self.headers)
        return self


def _refuse_retries(is_idempotent: bool) -> bool:
    if is_idempotent:
        raise FieldError("an MCP server gets no Idempotency-Key", "remove it")
    return is_idempotent


class _McpServer(_Service):
    tools: _Tools = Field([])
    reads: list[Annotated[str, checked_by(partial(parse_pattern, is_http=False))]] = Field(
        [], description="Patterns of the tools that change nothing.", examples=[["list_*"]]
    )
    idempotent: Annotated[bool, checked_by(_refuse_retries)] = Field(
        False, description="Only an HTTP API can set this to `true`."
    )
    approvers: _Approvers = Field([])


class RemoteServer(_McpServer):
    """A connection with a URL in `mcp` is a remote MCP server."""

    model_config = ConfigDict(title="Remote MCP server")
    _NOUN = "a remote MCP server"

    mcp: _Url = Field(description="Its URL.", examples=["https://example.org/mcp"])
    headers: _Headers = Field({})
    oauth: _OAuth = None

    @model_validator(mode="after")
    def _check_login(self) -> Self:
        if self.oauth:
            _check_single_login(self.mcp, self.headers)
        return self


class LocalServer(_McpServer):
    """A connection with a list in `mcp` is an MCP server that runs on this machine."""

    model_config = ConfigDict(title="Local MCP server")
    _NOUN = "a local MCP server"
    _REMEDIES: ClassVar = {"headers": "use env", "oauth": "pass its secret in env"}

    mcp: Annotated[list[str], checked_by(_check_command)] = Field(
        description="Its program and arguments.", examples=[["uvx", "notes-server"]]
    )
    env: Annotated[dict[str, str], checked_by(partial(_check_pairs, "[A-Za-z_][A-Za-z0-9_]*"))] = (
        Field(
            {},
            description="Its environment variables. Write a secret as `${KEY}`.",
            examples=[{"PASSWORD": "${MAIL_PASSWORD}"}],
        )
    )
    hosts: list[Annotated[str, checked_by(_parse_host)]] = Field(
        [],
        description="The hosts that it may reach from its sandbox, each with any port.",
        examples=[["imap.example.org:993"]],
    )


class Mailbox(_Service):
    """A connection with `imap` is a [mailbox](../guides/mail.md)."""

    model_config = ConfigDict(title="Mailbox")
    _NOUN = "a mailbox"

    imap: Annotated[str, checked_by(partial(_check_mail_url, "imap"))] = Field(
        description="`imaps://HOST` (port 993), or `imap://HOST` (port 143) with STARTTLS. Add "
        "`:PORT` for another port.",
        examples=["imaps://imap.example.org"],
    )
    smtp: Annotated[str, checked_by(partial(_check_mail_url, "smtp"))] = Field(
        "",
        description="`smtps://HOST` (port 465), or `smtp://HOST` (port 587) with STARTTLS. Without "
        "this key, the agent only reads and drafts.",
        examples=["smtps://smtp.example.org"],
    )
    address: Annotated[str, checked_by(parse_address)] = Field(
        description="Its e-mail address.", examples=["bookings@example.org"]
    )
    display_name: Annotated[str, Field(max_length=200), checked_by(_check_name)] = Field(
        "", description="The name that recipients see.", examples=["Seaside Flat"]
    )
    user: Annotated[str, Field(max_length=200), checked_by(_check_name)] = Field(
        "", description="The login name, if it is not the address.", examples=["bookings"]
    )
    password: _Reference = Field(
        "",
        description="A secret, such as an app password. For Microsoft 365, set `oauth` instead.",
        examples=["${MAIL_PASSWORD}"],
    )
    oauth: _OAuth = None
    tools: _Tools = Field([])
    approvers: _Approvers = Field([])
    forms: Annotated[
        list[Annotated[str, checked_by(partial(_parse_whole_address, "a form"))]], Distinct
    ] = Field(
        [],
        description="The addresses from which your contact forms and groups send. A rule for "
        "`reply` also covers the `Reply-To` of their e-mails.",
        examples=[["website@example.org"]],
    )
    aliases: Annotated[
        list[Annotated[str, checked_by(partial(_parse_whole_address, "an alias"))]], Distinct
    ] = Field(
        [],
        description="Your other addresses that reach this mailbox. A reply leaves from the one "
        "that was written to, so your provider must let you send from it.",
        examples=[["sales@example.org"]],
    )

    @model_validator(mode="after")
    def _check_login_and_rules(self) -> Self:
        if bool(self.password) == bool(self.oauth):
            raise FieldError(
                "a mailbox has one login", 'set password = "${MAIL_PASSWORD}", or else oauth'
            )
        for index, entry in enumerate(self.allow):
            pattern = entry if isinstance(entry, str) else entry.call
            if not any(covers_tool(pattern, tool) for tool in (*SENDING_TOOLS, "move")):
                raise FieldError(
                    "a mailbox's rule is for reply, send or move",
                    "remove it; the other tools are free",
                    ("allow", index),
                )
        return self


SERVICES: tuple[type[_Service], ...] = (HttpApi, RemoteServer, LocalServer, Mailbox)


def _require_one_service(table: Any) -> Any:
    if len(table.keys() & {"url", "mcp", "imap"}) != 1:
        raise FieldError(
            "a connection has one kind",
            "set url for an HTTP API, imap for a mailbox, or else mcp",
        )
    return table


def _classify_service(table: Any) -> str:
    if "mcp" in table:
        return "<local>" if isinstance(table["mcp"], list) else "<remote>"
    return "<http>" if "url" in table else "<mailbox>"


ConnectionTable = Annotated[
    Annotated[HttpApi, Tag("<http>")]
    | Annotated[RemoteServer, Tag("<remote>")]
    | Annotated[LocalServer, Tag("<local>")]
    | Annotated[Mailbox, Tag("<mailbox>")],
    Discriminator(_classify_service),
    BeforeValidator(_require_one_service),
]
