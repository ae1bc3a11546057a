"""`peer agent secret`: store or delete a secret that an agent's connections or engines use."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

import click

from peer.agents.connections.approvals import clear_problem
from peer.agents.connections.login_store import delete_login, list_missing_logins, load_login
from peer.agents.connections.secrets import delete_secret, save_secret
from peer.agents.definition.config import SECRET_KEY, Connection, load_agent_config
from peer.agents.definition.engine_logins import LOGIN_PREFIX, list_engines_using, load_logins
from peer.agents.identities import has_agent
from peer.agents.standby.preparation import open_stand_in
from peer.agents.standby.readiness import recheck_standbys
from peer.agents.standby_record import find_standby
from peer.agents.status import open_local_agents
from peer.engines.environment import load_account
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from peer.home.storage import state_keys
from peer.home.storage.paths import expand_user_path
from peer.interfaces.cli.commands.agent import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.logins import log_in
from peer.interfaces.cli.mailboxes import try_mailbox
from peer.interfaces.cli.prompts import ask_secret, warn_if_unmaskable
from peer.interfaces.formatting import output
from peer.interfaces.parameters import parse_name
from peer.platform.terminal import is_terminal
from peer.trust.approvals.kinds import request_update
from soma_protocol.errors import NotFoundError, ShareError, UsageError


@group.command(
    "secret",
    context_settings={"allow_extra_args": True},  # Click's own error would repeat a secret.
    short_help="Store a secret for an agent's connections or engine.",
    examples=[
        "peer agent secret clerk SHOP_TOKEN",
        "peer agent secret clerk SHOP_TOKEN --file ~/token.txt",
        "peer agent secret clerk SHOP_TOKEN --delete",
        "peer agent secret clerk tracker",
    ],
)
@click.argument("name")
@click.argument("key")
@click.option(
    "--file", metavar="F", type=expand_user_path, help="Read it from this file; - is stdin"
)
@click.option("--verbatim", is_flag=True, help="Keep its quotes, spaces, NAME= and the like")
@click.option("--delete", is_flag=True, help="Delete it instead")
def secret_command(
    invocation: Invocation,
    *,
    name: str,
    key: str,
    file: str | None,
    verbatim: bool,
    delete: bool,
) -> None:
    """Store the secret that the connections of the agent NAME call ${KEY}.

    The value stays on this machine. If KEY names a connection with `oauth` or a remote MCP server,
    you log in instead. An engine's login variable is taken from your shell.

    Note: The value is not shown, and is masked in the replies that the agent gets. Repeat the
    command to replace it.
    """
    name = parse_name(name)
    if click.get_current_context().args:
        raise UsageError("a secret is not taken as an argument", "leave it out, or use --file")
    if delete and file is not None:
        raise UsageError("--delete and --file cannot be combined", "use only one")
    host = invocation.open_context()
    require_user(host.caller, "change an agent's secrets")
    with _open_agent(host, name) as agent:
        config = load_agent_config(agent.home)
        connections = config.connections
        users = [connection.name for connection in connections if key in connection.secret_keys]
        server = next((each for each in connections if each.name == key and each.may_log_in), None)
        is_login = server is not None and not users
        if server and is_login:
            _change_login(agent, host, server, file, delete=delete)
            users = [key]
        elif delete and not users and re.fullmatch(r"[\w-]{1,64}", key) and load_login(agent, key):
            is_login = delete_login(agent, key)  # Its connection has been removed.
        elif not re.fullmatch(SECRET_KEY, key):
            raise UsageError("the key is invalid", "give only its name, such as SHOP_TOKEN")
        elif not delete:
            _store_secret(host, agent, key, file, is_named=bool(users), verbatim=verbatim)
        elif True not in (delete_secret(agent, key), delete_secret(agent, LOGIN_PREFIX + key)):
            raise NotFoundError(f"{name} has no secret {key}", f"see `peer agent show {name}`")
        for connection in users:
            clear_problem(agent, connection)
        _try_mailboxes(
            agent, [service for service in connections if service.imap and service.name in users]
        )
    state = "deleted" if delete else "stored"
    subject = f"the login to {key} for" if is_login else f"{key} of"
    result = {"name": name, "key": key, "stored": not delete, "connections": users}
    output.print_committed(
        invocation, result, lambda: [f"{subject} {output.bold(name)} is {state}"]
    )


@contextmanager
def _open_agent(host: LocalPeer, name: str) -> Iterator[LocalPeer]:
    """Yield an agent of this machine, or a stand-in for one whose standby it is."""
    standby = find_standby(host, name)
    if standby and not has_agent(host, name):
        with open_stand_in(host, standby) as agent:
            yield agent
        with suppress(ShareError):  # The next tick repeats it.
            recheck_standbys(host)
    else:
        (agent,) = open_local_agents(host, host.folder, name)
        with closing(agent.home):
            yield agent


def _store_secret(
    host: LocalPeer,
    agent: LocalPeer,
    key: str,
    file: str | None,
    *,
    is_named: bool,
    verbatim: bool,
) -> None:
    """Store a secret for the connections that name it, or for the engines that log in with it."""
    engines = list_engines_using(host, load_agent_config(agent.home), key)
    if is_named and key not in load_account(host, "").secrets:
        engines = []  # The engine has never had this variable, and must not learn the secret.
    value = os.environ.get(key, "") if engines and file is None and not is_named else ""
    if value in ("", load_logins(agent.folder).get(key)):  # The user may be replacing that one.
        is_repeat = value and not is_terminal(sys.stdin)
        value = value if is_repeat else ask_secret(f"Value of {key}", file, verbatim=verbatim)
    if is_named or not engines:
        save_secret(agent, key, value)
    if engines:
        save_secret(agent, LOGIN_PREFIX + key, value)
        with agent.home.transaction():  # Waiting work need not wait for the next retry.
            agent.home.state.delete(state_keys.AGENT_RETRY_AT)
            agent.home.state.delete(state_keys.AGENT_RETRY_DELAY_MS)
            agent.home.state.delete(state_keys.AGENT_OUTAGE)
        request_update(agent)
    warn_if_unmaskable(agent.name, value)
    if not (is_named or engines):
        output.print_warning(f"no connection of {agent.name} names ${{{key}}} yet")


def _change_login(
    agent: LocalPeer, host: LocalPeer, server: Connection, path: str | None, *, delete: bool
) -> None:
    if path is not None:
        raise UsageError(f"{server.name} is a connection, whose login needs no file", "omit --file")
    if not delete:
        log_in(agent, host, server)
        return
    if not delete_login(agent, server.name):
        raise NotFoundError(f"{agent.name} has no login to {server.name}")


def _try_mailboxes(agent: LocalPeer, mailboxes: list[Connection]) -> None:
    stored = load_connection_secrets(agent.folder).keys()
    missing_logins = list_missing_logins(agent, mailboxes)
    for mailbox in mailboxes:
        if stored >= set(mailbox.secret_keys) and mailbox.name not in missing_logins:
            try_mailbox(agent, mailbox)
