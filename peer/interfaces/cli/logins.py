"""The prompts for secrets and the OAuth logins of `peer agent add` and `secret`."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from threading import Thread

import click

from peer.agents.connections.approvals import clear_problem
from peer.agents.connections.login_store import list_missing_logins, load_login
from peer.agents.connections.secrets import load_secret, save_secret
from peer.agents.definition.config import AgentConfig, Connection
from peer.agents.definition.connections import describe_recipient
from peer.agents.definition.oauth import get_redirect_uri
from peer.agents.hosting import AgentPlan, open_agent
from peer.agents.teams import list_missing_secrets
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import load_connection_secrets
from peer.interfaces.cli.prompts import ask_secret, warn_if_unmaskable
from peer.interfaces.formatting import output
from peer.platform.pasted_lines import LineReader, allow_long_lines
from peer.platform.terminal import is_terminal
from peer.platform.web import open_browser
from soma_protocol.errors import SomaError


def ask_missing_secrets(host: LocalPeer, plans: Sequence[AgentPlan]) -> None:
    """Ask for the secrets that stored agents lack, if there is a terminal, and store them."""
    for key, destinations, users in list_missing_secrets(plans) if is_terminal(sys.stdin) else ():
        names = " and ".join(plan.name for plan in users)
        if not (value := _ask_for(key, names, destinations)):
            continue
        for plan in users:
            agent = open_agent(host, plan.folder)
            with closing(agent.home):
                save_secret(agent, key, value)
                for connection in plan.config.connections:
                    if key in connection.secret_keys:
                        clear_problem(agent, connection.name)


def ask_missing_logins(host: LocalPeer, plan: AgentPlan, *, yes: bool) -> list[str]:
    """Let the user log in to the connections with `oauth`, if there is a terminal and no `yes`.

    Returns:
        The names of those that still have no login.
    """
    if not any(service.oauth for service in plan.config.connections):
        return []
    agent = open_agent(host, plan.folder)
    with closing(agent.home):
        if not yes and is_terminal(sys.stdin):
            _ask_logins(agent, host, plan.config)
        return list_missing_logins(agent, plan.config.connections)


def ask_for_standby(agent: LocalPeer, host: LocalPeer, config: AgentConfig) -> None:
    """Ask for the secrets and the logins that a standby lacks, if there is a terminal."""
    if not is_terminal(sys.stdin):
        return
    for key in config.list_missing_keys(load_connection_secrets(agent.folder)):
        users = (each for each in config.connections if key in each.secret_keys)
        destinations = sorted({describe_recipient(user, key) for user in users})
        if value := _ask_for(key, agent.name, destinations):
            save_secret(agent, key, value)
    _ask_logins(agent, host, config)


def _ask_for(key: str, names: str, destinations: Sequence[str]) -> str:
    """Say where a secret of some agents goes, and return its value, or "" if it is skipped."""
    purpose = f"{key} of {names} goes to the server {' and the server '.join(destinations)}"
    output.print_note(output.sanitize_line(purpose))
    if value := ask_secret(f"Paste {key}, or press Enter to skip", None, may_skip=True):
        warn_if_unmaskable(names, value)
    return value


def _ask_logins(agent: LocalPeer, host: LocalPeer, config: AgentConfig) -> None:
    missing = list_missing_logins(agent, config.connections)
    for connection in (each for each in config.connections if each.name in missing):
        try:
            log_in(agent, host, connection)
        except SomaError as error:
            output.print_warning(str(error))


def log_in(agent: LocalPeer, host: LocalPeer, connection: Connection) -> None:
    """Let the user log in to a connection that `may_log_in`, or raise `SomaError`."""
    if client := connection.oauth:
        from peer.agents.connections.login import run_login

        for key in client.secret_keys:
            if load_secret(agent, key) is None and is_terminal(sys.stdin):
                output.print_note(f"{key} goes to the server at {client.token}")
                if value := ask_secret(f"Paste {key}, or press Enter to skip", None, may_skip=True):
                    save_secret(agent, key, value)
                    warn_if_unmaskable(agent.name, value)
        run_login(agent, connection, TerminalLogin(get_redirect_uri(client)))
    else:
        from peer.agents.connections.mcp_client.transport import McpTransport

        with closing(McpTransport(agent, host, connection)) as transport:
            transport.log_in(TerminalLogin())
    clear_problem(agent, connection.name)
    login = load_login(agent, connection.name)
    if connection.oauth and login and login.expires_at and not login.refresh_token:
        output.print_warning(
            f"the login to {connection.name} will expire, because the provider gave no refresh "
            "token; it may need the scope offline_access, or access_type=offline in authorize"
        )


class TerminalLogin:
    """The `LoginPrompt` of a command. It reads stdin only while a login waits."""

    def __init__(self, redirect_uri: str = "") -> None:
        """Take the address that the owner's client must have registered, if there is one."""
        self._redirect_uri = redirect_uri
        self._reader = LineReader()

    @contextmanager
    def show_url(self, name: str, url: str, *, is_listening: bool) -> Iterator[None]:
        """Print the URL, and open it if this machine has a browser."""
        with allow_long_lines():
            self._print_steps(name, url, is_listening=is_listening)
            if is_terminal(sys.stdin):
                Thread(target=open_browser, args=(url,), daemon=True).start()
            yield

    def _print_steps(self, name: str, url: str, *, is_listening: bool) -> None:
        output.print_note(f"To log in to {name}, open this address in a browser:")
        click.echo(output.sanitize_line(url), err=True)  # Wrapping would break it.
        if self._redirect_uri:
            output.print_note(f"Your client needs the redirect URI {self._redirect_uri}")
        if is_listening:
            output.print_note("If that browser is on another machine, its last page will not load.")
        else:
            output.print_note("This command cannot receive the last page, which may not load.")
        output.print_note("Then paste the address of that page here, and press Enter.")

    def poll_address(self) -> str:
        """Return the next line that the user has entered, or ""."""
        return self._reader.poll_line()

    def reject_address(self) -> None:
        """Ask for the address again."""
        output.print_note("That is not the last page of this login. Paste its whole address.")
