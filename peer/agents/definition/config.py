"""The configuration that is in effect for an agent.

It is kept in the agent's database and not in the settings, so that no environment variable can
change it. `peer.home.agent_facts` reads the few fields that lower layers need.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Sequence
from functools import lru_cache
from typing import Any

from peer.home.agent_facts import Right, RightKind
from peer.home.storage import Home, state_keys
from soma_protocol import canonical
from soma_protocol.records import field_names, record

HEARTBEAT = "heartbeat"  # The name of the built-in routine.
INBOX = "INBOX"
READING_TOOLS = ("search", "read", "draft")  # Those of a mailbox that need no permission.
SENDING_TOOLS = ("reply", "send")
MAX_KEEP_DAYS = 3_650
SECRET_KEY = "[A-Za-z_][A-Za-z0-9_]{0,63}"
SECRET_REFERENCE = rf"\$\{{({SECRET_KEY})\}}"

# Events may use this much of what other work has left of a daily limit, so that some stays free.
EVENT_SHARE = 0.8


@record(kw_only=True)
class Routine:
    """Standing work of an agent. Without `every`, `watch` and `mail`, it runs only by hand.

    Attributes:
        name: Its name, which is unique for the agent.
        text: The request for each of its turns.
        every: An interval such as `6h` or a cron expression, or "".
        when: A shell command that runs at those times. A turn follows only if it prints something.
        watch: The absolute path of a folder whose new and changed files start a turn, or "".
        mail: `CONNECTION` or `CONNECTION/FOLDER` for a mailbox whose new mails start one, or "".
        zone: The IANA time zone of its cron expression, or "" for the setting `schedule.zone`.
        engines: The engines that take its turns instead of the agent's, or none.
    """

    name: str
    text: str = ""
    every: str = ""
    when: str = ""
    watch: str = ""
    mail: str = ""
    zone: str = ""
    engines: tuple[str, ...] = ()

    @property
    def mailbox(self) -> str:
        """The name of the connection in `mail`."""
        return self.mail.partition("/")[0]

    @property
    def mail_folder(self) -> str:
        """The folder in `mail`. IMAP ignores the case of only the name `INBOX`."""
        folder = self.mail.partition("/")[2]
        return INBOX if folder.upper() in ("", INBOX) else folder


@record(kw_only=True)
class Condition:
    """The values that a rule allows for one field. Numbers are decimal text, so none is rounded.

    Attributes:
        name: The field's name.
        equals: Its only value: a text or a boolean, or a tuple of them for a list. None allows any.
        match: The patterns, one of which must cover the value, or each element of a list.
        max: The largest number, or "".
        sum_per_day: The largest total of any 24 hours, or "".
        is_optional: Whether the field may be missing or empty.
        source: The part of the call that must have it, such as `query` or `json`, or "".
    """

    name: str
    equals: str | bool | tuple[str | bool, ...] | None = None
    match: tuple[str, ...] = ()
    max: str = ""
    sum_per_day: str = ""
    is_optional: bool = False
    source: str = ""

    @property
    def is_numeric(self) -> bool:
        """Whether the value must be a plain number."""
        return bool(self.max or self.sum_per_day)

    @property
    def allows_any_value(self) -> bool:
        """Whether it only names the field, which may then also be missing."""
        return self.equals is None and not (self.match or self.is_numeric)


@record(kw_only=True)
class Rule:
    """A table in `allow`: the changing calls that need no approval, within limits.

    Attributes:
        call: The pattern for the method and the path without its query, or for a tool's name.
        per_day: The limit on the calls of any 24 hours, or 0 for none.
        fields: All fields that a call may have, apart from those of its path. None allows any.
    """

    call: str
    per_day: int = 0
    fields: tuple[Condition, ...] | None = None

    @property
    def summed_fields(self) -> list[Condition]:
        """The conditions that limit a daily total."""
        return [condition for condition in self.fields or () if condition.sum_per_day]


def covers_tool(rule: str | Rule, tool: str) -> bool:
    """Return whether an entry of `allow` or `tools` is about a tool. `*` is any text."""
    parts = (rule if isinstance(rule, str) else rule.call).split("*")
    return re.fullmatch(".*".join(map(re.escape, parts)), tool) is not None


@record(kw_only=True)
class OAuthClient:
    """The client that a connection's owner has registered with an OAuth 2 provider.

    Attributes:
        authorize: The URL of the login page, with any further parameters.
        token: The URL that issues tokens.
        client_id: The client's identifier.
        client_secret: Its secret as `${KEY}`, or "" for a public client.
        scopes: The access that a login asks for.
    """

    authorize: str
    token: str
    client_id: str
    client_secret: str = ""
    scopes: tuple[str, ...] = ()

    @property
    def secret_keys(self) -> list[str]:
        """The key of its secret, if it has one."""
        return re.findall(SECRET_REFERENCE, self.client_secret)


@record(kw_only=True)
class Connection:
    """A service that the host calls for an agent.

    One of `url`, `mcp_url`, `mcp_command` and `imap` is set. A value may name a secret as `${KEY}`.

    Attributes:
        name: Its name, which is unique for the agent.
        description: The owner's advice to the agent on using it.
        url: The base URL of an HTTP API.
        mcp_url: The URL of a remote MCP server.
        mcp_command: The program and arguments of a local MCP server.
        imap: The URL of a mailbox's IMAP server.
        smtp: The URL of its SMTP server, or "" if it sends nothing.
        address: Its e-mail address.
        display_name: The name that its mails show beside that, or "".
        user: Its login name, or "" for the address.
        password: Its password, or "" if it has an OAuth login.
        oauth: The client with which its owner logs in, or None.
        headers: The name and value of each header that requests carry.
        env: The name and value of each environment variable of a local server.
        hosts: The hosts that a local server may reach, each as `HOST` or `HOST:PORT`.
        allow: The rules for the changes that need no approval. A string is a pattern for
            `METHOD PATH` or a tool's name, and sets no limit.
        reads: The patterns of further calls that change nothing, as in `Rule.call`.
        tools: The patterns of the tools that the agent gets, or none for all.
        idempotent: Whether the API honours `Idempotency-Key`, so that an unknown call is retried.
        approvers: The people who may decide its held calls, besides the owner.
        forms: The addresses of a mailbox's contact forms, whose `Reply-To` a rule may answer.
        aliases: The further addresses from which a mailbox answers the mail that they get.
    """

    name: str
    description: str = ""
    url: str = ""
    mcp_url: str = ""
    mcp_command: tuple[str, ...] = ()
    imap: str = ""
    smtp: str = ""
    address: str = ""
    display_name: str = ""
    user: str = ""
    password: str = ""
    oauth: OAuthClient | None = None
    headers: tuple[tuple[str, str], ...] = ()
    env: tuple[tuple[str, str], ...] = ()
    hosts: tuple[str, ...] = ()
    allow: tuple[str | Rule, ...] = ()
    reads: tuple[str, ...] = ()
    tools: tuple[str, ...] = ()
    idempotent: bool = False
    approvers: tuple[str, ...] = ()
    forms: tuple[str, ...] = ()
    aliases: tuple[str, ...] = ()

    @property
    def addresses(self) -> tuple[str, ...]:
        """The address of a mailbox, and its aliases."""
        return self.address, *self.aliases

    @property
    def content_type(self) -> str:
        """The `Content-Type` that its owner has set, or ""."""
        return {name.lower(): value for name, value in self.headers}.get("content-type", "")

    @property
    def account(self) -> str:
        """The server and the login name of a mailbox."""
        return f"{self.imap} {self.user or self.address}"

    @property
    def secret_keys(self) -> list[str]:
        """The keys of the secrets that it names."""
        templates = [self.url, self.mcp_url, self.user, self.password]
        templates += (value for _, value in self.headers + self.env)
        templates += [self.oauth.client_secret] if self.oauth else []
        return list(dict.fromkeys(re.findall(SECRET_REFERENCE, " ".join(templates))))

    def may_send_unasked(self, tools: Sequence[str] = SENDING_TOOLS) -> bool:
        """Return whether it is a mailbox with a rule for one of some tools that send."""
        rules = self.allow if self.smtp else ()
        return any(covers_tool(rule, tool) for rule in rules for tool in tools)

    @property
    def may_log_in(self) -> bool:
        """Whether it has `oauth`, or is a remote MCP server without a secret, which may ask."""
        has_header = any(name.lower() == "authorization" for name, _ in self.headers)
        return bool(self.oauth or (self.mcp_url and not (has_header or self.secret_keys)))


@record(kw_only=True)
class AgentConfig:
    """The options of `peer agent add`. Exactly one of `engines`, `command` and `function` is set.

    Attributes:
        directory: The absolute path, without links, in which turns run.
        role: One line that tells the agent and its teammates what it is for.
        lead: Whether it gets its owner's goals, and the notes about the team's trouble.
        project: The client to which the cost of a request is booked unless it names one, or "".
        engines: Each `ENGINE` or `ENGINE:MODEL`. The later ones are fallbacks.
        command: A shell command.
        function: A Python function as `FILE:NAME`. A relative path starts at `directory`.
        every: The schedule of the routine `heartbeat`: an interval such as `6h`, a cron expression,
            `never`, or None for the default.
        routines: The routines that its owner has defined. An entry `heartbeat` has only a zone
            and engines.
        connections: The services that it may call.
        budget_micro_usd: The limit on the cost of any 24 hours, in millionths of a dollar.
        max_turns: The limit on the turns of any 24 hours.
        timeout_ms: The limit on the duration of one turn.
        keep_days: The days after which it forgets mail, turns and actions, or 0 for never.
        hosts: The hosts that an engine's commands may reach.
        ports: The local ports that they may reach.
        packages: The names of the package registries that they may reach.
        read_folders: The absolute paths, without links, of the folders that an engine may read.
        write_folders: Those of the folders that it may also change, and that snapshots cover.
        reads_web: Whether it may read public web pages.
        repositories: The absolute paths of the repositories in which it may add tasks.
        accept_from: The agents, or `all`, that it hears without an approval of the sender.
        people: The members and invited people who may ask it, and to whom it may write.
        is_unconfined: Whether the user has accepted that an engine runs without a sandbox.
        exports_insights: Whether its insights, questions and mail may cross links.
        linked_insights: The user's choice of whether it reads the insights of linked clusters, or
            None to leave that to `reads_linked_insights`.
        answer_linked: The limit on the turns of any 24 hours that answer linked clusters.
        answer_files: The text files that those turns see, relative to `directory`.
        confirmed_runner: The `runner` that the user has allowed to take them without a sandbox.
            No key sets it, so neither a file nor a move can supply that confirmation.
    """

    directory: str
    role: str = ""
    lead: bool = False
    project: str = ""
    engines: tuple[str, ...] = ()
    command: str = ""
    function: str = ""
    every: str | None = None
    routines: tuple[Routine, ...] = ()
    connections: tuple[Connection, ...] = ()
    budget_micro_usd: int = 5_000_000
    max_turns: int = 100
    timeout_ms: int = 30 * 60_000
    keep_days: int = 0
    hosts: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()
    packages: tuple[str, ...] = ()
    read_folders: tuple[str, ...] = ()
    write_folders: tuple[str, ...] = ()
    reads_web: bool = False
    repositories: tuple[str, ...] = ()
    accept_from: tuple[str, ...] = ()
    people: tuple[str, ...] = ()
    is_unconfined: bool = False
    exports_insights: bool = False
    linked_insights: bool | None = None
    answer_linked: int = 0
    answer_files: tuple[str, ...] = ()
    confirmed_runner: tuple[str, ...] = ()

    def list_missing_keys(self, stored_keys: Collection[str]) -> list[str]:
        """Return the keys of the secrets that its connections name and that are not stored."""
        keys = (key for connection in self.connections for key in connection.secret_keys)
        return [key for key in dict.fromkeys(keys) if key not in stored_keys]

    def get_routine(self, name: str) -> Routine:
        """Return a routine's definition, which is empty unless its owner has given it one."""
        return next((each for each in self.routines if each.name == name), Routine(name=name))

    @property
    def all_engines(self) -> tuple[str, ...]:
        """Its own engines, and then those of its routines."""
        further = (entry for routine in self.routines for entry in routine.engines)
        return tuple(dict.fromkeys([*self.engines, *further]))

    @property
    def has_sandbox(self) -> bool:
        """Whether an engine takes its turns in the sandbox. Its MCP servers then have one too."""
        return bool(self.engines) and not self.is_unconfined

    @property
    def watched_folders(self) -> list[str]:
        """The absolute paths of the folders that its routines watch."""
        return list(dict.fromkeys(routine.watch for routine in self.routines if routine.watch))

    @property
    def runner(self) -> tuple[str, ...]:
        """The values that decide which program takes its turns."""
        return (self.directory, self.command, self.function, *self.engines)

    @property
    def needs_answer_confirmation(self) -> bool:
        """Whether it is to answer linked clusters with an unconfirmed runner without a sandbox."""
        is_covered = self.has_sandbox or self.confirmed_runner == self.runner
        return self.answer_linked > 0 and not is_covered

    @property
    def answers_linked(self) -> bool:
        """Whether `answer_linked` is in effect."""
        is_wanted = self.answer_linked > 0 and self.exports_insights
        return is_wanted and not self.needs_answer_confirmation

    @property
    def reads_linked_insights(self) -> bool:
        """Whether its turns get linked clusters' insights (TRUST-5)."""
        is_default = self.has_sandbox and not self.connections
        return is_default if self.linked_insights is None else self.linked_insights

    def list_rights(self) -> Iterator[Right]:
        """Yield its rights. Those that only open the sandbox are left out if it has none."""
        for connection in self.connections:
            yield from _list_connection_rights(connection)
        for kind, paths in (
            (RightKind.FOLDER, self.read_folders),
            (RightKind.WRITABLE_FOLDER, self.write_folders),
            (RightKind.WATCHED_FOLDER, self.watched_folders),
            (RightKind.REPOSITORY, self.repositories),
        ):
            yield from (Right(kind, os.path.basename(path), path) for path in paths)
        if not self.has_sandbox:
            yield Right(RightKind.NO_SANDBOX)
            return
        if self.reads_web:
            yield Right(RightKind.WEB)
        if self.exports_insights:
            yield Right(RightKind.EXPORT)
        yield from (Right(RightKind.HOST, host) for host in self.hosts)
        yield from (Right(RightKind.PORT, str(port)) for port in self.ports)
        yield from (Right(RightKind.REGISTRY, name) for name in self.packages)


def _list_connection_rights(connection: Connection) -> Iterator[Right]:
    address = connection.url or connection.mcp_url or " ".join(connection.mcp_command)
    address = address or connection.address
    yield Right(RightKind.CONNECTION, connection.name, address)
    if connection.may_send_unasked():
        yield Right(RightKind.MAIL, connection.name, address)
    for rule in connection.allow:
        is_bounded = isinstance(rule, Rule) and rule.per_day and rule.fields is not None
        kind = RightKind.BOUNDED_RULE if is_bounded else RightKind.UNBOUNDED_RULE
        call = rule if isinstance(rule, str) else rule.call
        yield Right(kind, f"`{call}` on {connection.name}", address)


def load_agent_config(home: Home) -> AgentConfig:
    """Return an agent's configuration. Raise `ValueError` if the peer is not an agent."""
    data = home.state.get(state_keys.AGENT_CONFIG)
    if data is None:
        raise ValueError("the peer is not an agent")
    return decode_agent_config(data)


@lru_cache(maxsize=16)  # A tick asks for it a dozen times.
def decode_agent_config(data: bytes) -> AgentConfig:
    """Return the configuration that `save_agent_config` has stored as some bytes."""
    fields = _freeze(canonical.decode(data))
    del fields["derived"]
    fields["routines"] = tuple(Routine(**routine) for routine in fields["routines"])
    fields["connections"] = tuple(map(_load_connection, fields["connections"]))
    return AgentConfig(**fields)


def _load_connection(entry: dict[str, Any]) -> Connection:
    oauth = OAuthClient(**entry["oauth"]) if entry.get("oauth") else None
    fields: dict[str, Any] = {"allow": tuple(map(_load_rule, entry["allow"])), "oauth": oauth}
    return Connection(**entry | fields)


def _load_rule(entry: Any) -> str | Rule:
    if isinstance(entry, str):
        return entry
    conditions = entry["fields"] and tuple(Condition(**values) for values in entry["fields"])
    return Rule(**entry | {"fields": conditions})


def _freeze(value: Any) -> Any:
    """Return a JSON value with a tuple in place of each list."""
    if isinstance(value, dict):
        return {name: _freeze(item) for name, item in value.items()}
    return tuple(map(_freeze, value)) if isinstance(value, list) else value


def save_agent_config(home: Home, config: AgentConfig) -> None:
    """Store an agent's configuration. Requires a transaction."""
    home.state.put(state_keys.AGENT_CONFIG, encode_agent_config(config))


def encode_agent_config(config: AgentConfig) -> bytes:
    """Return a configuration in the form that `decode_agent_config` reads."""
    derived = {  # The lower layers read these, and so need not interpret the options.
        "rights": [[right.kind.name, right.name, right.address] for right in config.list_rights()],
        "reads_linked_insights": config.reads_linked_insights,
    }
    return canonical.encode(dump_agent_config(config) | {"derived": derived})


def dump_agent_config(config: AgentConfig) -> dict[str, object]:
    """Return the fields of a configuration as values that JSON can represent."""
    return dump_fields(config) | {
        "routines": list(map(dump_fields, config.routines)),
        "connections": [
            dump_fields(connection) | {"allow": list(map(dump_rule_fields, connection.allow))}
            for connection in config.connections
        ],
    }


def dump_rule_fields(rule: str | Rule) -> str | dict[str, object]:
    """Return the stored form of a rule, which JSON can represent."""
    if isinstance(rule, str):
        return rule
    return dump_fields(rule) | {"fields": rule.fields and list(map(dump_fields, rule.fields))}


def dump_fields(
    value: AgentConfig | Routine | Connection | OAuthClient | Rule | Condition,
) -> dict[str, object]:
    """Return the fields of a part of a configuration by name."""
    fields = {name: getattr(value, name) for name in field_names(value)}
    if isinstance(value, Connection) and value.oauth:
        fields["oauth"] = dump_fields(value.oauth)
    return fields
