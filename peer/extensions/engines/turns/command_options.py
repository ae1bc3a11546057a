"""The options of `peer agent add` that choose an engine and open its sandbox."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any

import click

from peer.extensions.engines.sandbox.probe import find_sandbox_problem
from peer.extensions.engines.settings import WORK, check_host_names
from peer.extensions.engines.turns.engine_options import (
    approve_mcp_servers,
    check_engines,
    choose_default_engine,
    list_login_warnings,
)
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions
from peer.kernel.base.agent_config import AgentConfig
from peer.kernel.base.local_peer import LocalPeer
from peer.service.installation.agent_options import AgentOptions, ExtraAgentOptions, parse_grants
from soma_protocol.errors import UsageError
from soma_protocol.records import field_names, record, replace


@click.command(
    cls=ExtraOptions,
    examples=["peer agent add research --engine claude:sonnet --engine codex --budget 2"],
)
@click.option(
    "--engine",
    "engines",
    multiple=True,
    metavar="E[:MODEL]",
    help="Engine; further ones are fallbacks  [default: the best installed]",
)
@click.option("--host", "hosts", multiple=True, metavar="HOST", help="Let the engine reach a host")
@click.option("--port", "ports", multiple=True, metavar="N", help="Let it reach a local port")
@click.option(
    "--mcp", "mcp_servers", multiple=True, metavar="NAME", help="Let it use an MCP server of DIR"
)
@click.option(
    "--no-sandbox/--sandbox",
    "is_unconfined",
    default=None,
    help="Accept that the engine runs with all of your rights",
)
def options(add_agent: Callable[..., None], invocation: Invocation, /, **values: Any) -> None:
    """Without --run or --python, an engine takes the turns, in the sandbox.

    --host, --port and --mcp can be given several times. Each replaces its earlier list, and the
    value `none` empties that.
    """
    given = EngineOptions(**{name: values.pop(name) for name in field_names(EngineOptions)})
    add_agent(invocation, extra=(given, *values.pop("extra", ())), **values)


@record(kw_only=True)
class EngineOptions(ExtraAgentOptions):
    """The options as the user gave them. None or an empty tuple keeps the earlier value."""

    engines: tuple[str, ...]
    hosts: tuple[str, ...]
    ports: tuple[str, ...]
    mcp_servers: tuple[str, ...]
    is_unconfined: bool | None

    def apply(
        self, host: LocalPeer, config: AgentConfig, options: AgentOptions, *, is_new: bool
    ) -> AgentConfig:
        """Return a configuration with these options. Without a runner it gets the best engine."""
        hosts = parse_grants(self.hosts, _parse_host, config.hosts)
        config = replace(
            config, hosts=hosts, ports=parse_grants(self.ports, _parse_port, config.ports)
        )
        if self.is_unconfined is not None:
            config = replace(config, is_unconfined=self.is_unconfined)
        if self.mcp_servers:
            names = parse_grants(self.mcp_servers, str, ())
            config = replace(config, mcp_servers=approve_mcp_servers(config.directory, names))
        if self.engines and (options.command, options.function) != (None, None):
            raise UsageError(
                "an agent has one runner", "use only one of --engine, --run and --python"
            )
        if self.engines:
            check_engines(host, self.engines)
            engines = tuple(dict.fromkeys(self.engines))
            config = replace(config, engines=engines, command="", function="")
        elif not (config.engines or config.command or config.function):
            config = replace(config, engines=(choose_default_engine(host),))
        if config.engines and (is_new or self.engines or self.is_unconfined is False):
            _check_sandbox(host, config)
        return config

    def describe(self, host: LocalPeer, config: AgentConfig) -> Iterator[str]:
        """Yield the limits of the sandbox, and the MCP servers."""
        if config.engines and not config.is_unconfined:
            yield "let it write only in that directory, and not to its instructions"
            targets = [
                "package registries",
                *host.settings[WORK].hosts.split(),
                *config.hosts,
                *(f"local port {port}" for port in config.ports),
            ]
            yield f"let its commands reach {', '.join(targets)}"
        if config.engines and config.mcp_servers:
            servers = (server.rpartition(":")[0] for server in config.mcp_servers)
            yield f"let it use the MCP servers {', '.join(servers)}"

    def list_warnings(self, host: LocalPeer, config: AgentConfig, *, is_new: bool) -> Iterable[str]:
        """Return the problems with the logins of new engines."""
        return list_login_warnings(host, config) if is_new or self.engines else ()


def _parse_host(text: str) -> str:
    with suppress(ValueError):
        if text.split() == [text] and text != "localhost":
            check_host_names(text.lower())
            return text.lower()
    raise UsageError(
        f"--host {text[:80]!r} is not the name of a remote host",
        "use a name such as example.org or '*.example.org', or --port for this machine",
    )


def _parse_port(text: str) -> int:
    if not re.fullmatch("[1-9][0-9]{0,4}", text) or int(text) > 65_535:
        raise UsageError(f"--port {text[:80]!r} is not a port", "use a number from 1 to 65535")
    return int(text)


def _check_sandbox(host: LocalPeer, config: AgentConfig) -> None:
    if not config.is_unconfined and (problem := find_sandbox_problem(host)):
        raise UsageError(
            f"the sandbox does not work ({problem.description})",
            f"{problem.remedy}, or add --no-sandbox to give the engine all of your rights",
        )
