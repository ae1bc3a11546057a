"""The keys of `agent.toml` that choose an engine and open its sandbox."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial

from peer.agents.definition import paths
from peer.agents.definition.config import AgentConfig
from peer.agents.definition.declaration import AgentKey, AgentRequest, parse_grants
from peer.agents.definition.engine_options import (
    check_engines,
    find_answer_problem,
    find_engine_problem,
    list_login_warnings,
    parse_engine,
)
from peer.engines.sandbox.endpoints import can_relay, split_grant
from peer.engines.sandbox.probe import find_sandbox_problem, install_srt
from peer.engines.sandbox.registries import ALL_REGISTRIES
from peer.engines.selection.billing import describe_missing_price
from peer.engines.selection.engines import get_engine
from peer.engines.settings import WORK, check_host_names
from peer.home.findings import Findings, finding_critical
from peer.home.local_peer import LocalPeer
from peer.platform.drives import is_inside
from soma_protocol.errors import UsageError

MAX_FOLDERS = 20  # For each of the keys `read` and `write`.


def _parse_engines(value: str | Sequence[str], request: AgentRequest) -> tuple[str, ...]:
    if not value:
        raise UsageError("no engine is named", "name one, or remove the key")
    return (value,) if isinstance(value, str) else tuple(dict.fromkeys(value))


def _dump_engines(engines: Sequence[str], request: AgentRequest) -> str | list[str]:
    return engines[0] if len(engines) == 1 else list(engines)


def _parse_host(text: str) -> str:
    with suppress(ValueError):
        if text.split() == [text] and text.lower() != "localhost":
            check_host_names(text.lower())
            return text.lower()
    raise UsageError(
        f"{text[:80]!r} is not the name of a remote host",
        "use a name such as example.org or '*.example.org', or a port for this machine",
    )


def _parse_port(value: str | int) -> int:
    if not re.fullmatch("[1-9][0-9]{0,4}", str(value)) or int(value) > 65_535:
        raise UsageError(f"{str(value)[:80]!r} is not a port", "use a number from 1 to 65535")
    return int(value)


def _parse_registry(name: str) -> str:
    if name not in ALL_REGISTRIES:
        raise UsageError(
            f"{name[:80]!r} is not a package registry", f"use one of {', '.join(ALL_REGISTRIES)}"
        )
    return name


def _parse_folders(key: str, texts: Sequence[str], request: AgentRequest) -> tuple[str, ...]:
    if len(texts) > MAX_FOLDERS:
        raise UsageError(f"an agent can {key} {MAX_FOLDERS} folders", "name their parent")
    folders = tuple(dict.fromkeys(paths.resolve_granted_folder(text, request) for text in texts))
    previous = request.previous
    is_same = previous and previous.directory == request.directory
    known = getattr(previous, f"{key}_folders") if is_same else ()
    check = paths.check_read_folder if key == "read" else paths.check_write_folder
    for folder in (folder for folder in folders if folder not in known):
        check(request.host, request.name, request.directory, folder)
        if os.path.isfile(folder):
            raise UsageError(f"{folder} is a file", "name its folder")
        # A sandbox would take these for a pattern, which matches other folders too.
        if not folder.isprintable() or re.search(r"[][*?]", folder):
            raise UsageError(f"{folder!r} contains a wildcard or a control character", "rename it")
    return folders


def _convert_folders(texts: Sequence[str], request: AgentRequest) -> list[str]:
    """Return an option's folders, which start at the working directory, as the file has them."""
    return [
        text and paths.shorten_path(os.path.abspath(os.path.expanduser(text)))
        for text in parse_grants(texts)
    ]


ENGINE_KEYS = (
    AgentKey(
        "engine",
        "engines",
        str | list[str],
        '["claude:sonnet", "codex"]',
        parse=_parse_engines,
        dump=_dump_engines,
        convert_option=_dump_engines,
        check=lambda engines, request: check_engines(request.host, engines),
        is_runner=True,
    ),
    AgentKey(
        "hosts",
        "hosts",
        list[str],
        '["example.org"]',
        parse=lambda hosts, _: tuple(dict.fromkeys(map(_parse_host, hosts))),
        dump=lambda hosts, _: list(hosts),
        convert_option=lambda hosts, _: parse_grants(hosts),
    ),
    AgentKey(
        "ports",
        "ports",
        list[int],
        "[5432]",
        parse=lambda ports, _: tuple(dict.fromkeys(map(_parse_port, ports))),
        dump=lambda ports, _: list(ports),
        convert_option=lambda ports, _: list(map(_parse_port, parse_grants(ports))),
    ),
    AgentKey(
        "packages",
        "packages",
        list[str],
        '["pypi"]',
        parse=lambda names, _: tuple(dict.fromkeys(map(_parse_registry, names))),
        dump=lambda names, _: list(names),
        convert_option=lambda names, _: parse_grants(names),
    ),
    AgentKey(
        "read",
        "read_folders",
        list[str],
        '["~/Documents/shop"]',
        parse=partial(_parse_folders, "read"),
        dump=lambda folders, _: list(map(paths.shorten_path, folders)),
        convert_option=_convert_folders,
    ),
    AgentKey(
        "write",
        "write_folders",
        list[str],
        '["~/Accounts"]',
        parse=partial(_parse_folders, "write"),
        dump=lambda folders, _: list(map(paths.shorten_path, folders)),
        convert_option=_convert_folders,
    ),
    AgentKey(
        "sandbox",
        "is_unconfined",
        bool,
        "false",
        parse=lambda is_confined, _: not is_confined,
        dump=lambda is_unconfined, _: not is_unconfined,
    ),
)


def check_sandbox(config: AgentConfig, request: AgentRequest) -> None:
    """Raise `UsageError` if a new engine needs the sandbox, and that does not work."""
    is_new = request.changes(config, "engine", "engines")
    is_new = is_new or request.changes(config, "sandbox", "is_unconfined")
    needs_sandbox = config.engines and not config.is_unconfined
    if is_new and needs_sandbox and (problem := find_sandbox_problem(request.host)):
        raise UsageError(
            f"the sandbox does not work ({problem.description})",
            f"{problem.remedy}, or add --no-sandbox to give the engine all of your rights",
        )


def check_runner(host: LocalPeer, name: str, config: AgentConfig) -> Findings:
    """Yield a failure for each thing that a machine lacks for any turn of an agent (BACKUP-9)."""
    check, verdict = f"turns {name}", f"{name} can take no turn"
    problems = [find_engine_problem(host, parse_engine(entry).engine) for entry in config.engines]
    for text in dict.fromkeys(problems) if all(problems) else ():
        cause, _, remedy = text.partition("; ")
        yield finding_critical(check, f"{verdict}: {cause}", remedy)
    if config.has_sandbox and (problem := find_sandbox_problem(host)):
        text = f"{verdict}: its engine needs a sandbox ({problem.description})"
        fix = install_srt if problem.is_installable else None
        yield finding_critical(check, text, problem.remedy, fix)


def describe_sandbox(host: LocalPeer, config: AgentConfig) -> Iterator[str]:
    """Yield the limits of the sandbox."""
    if config.engines and not config.is_unconfined:
        places = "its directory and the folders below" if config.write_folders else "its directory"
        yield f"let it write only in {places}, and not to its instructions"
        targets = [
            *(f"the package registry {name}" for name in config.packages),
            *host.settings[WORK].hosts.split(),
            *config.hosts,
            *(f"local port {port}" for port in config.ports),
        ]
        if targets:
            yield f"let its commands reach {', '.join(targets)}"
        if not config.packages:
            yield "let it reach no package registry (--package changes that)"
        if any(connection.mcp_command for connection in config.connections):
            yield (
                "run each local MCP server in its own sandbox, which reads only programs and "
                "the paths in its `mcp` and `env`, and reaches only "
                f"{', '.join(['package registries', *host.settings[WORK].hosts.split()])} and "
                "the server's `hosts`"
            )
        for connection in config.connections:
            for path in paths.list_server_paths(connection):
                if (target := os.path.realpath(path)) != os.path.normpath(path):
                    yield f"let {connection.name} follow the link {path} to {target}"
    yield from _describe_folders(config)


def _describe_folders(config: AgentConfig) -> Iterator[str]:
    for folder in config.read_folders if config.engines else ():
        yield f"let it read, and send to others, every file in {folder}"
    for folder in config.write_folders:
        if config.engines:
            yield f"let it read, send to others, change and delete every file in {folder}"
        yield f"keep snapshots of {folder} on this machine, for `peer agent undo`"
        for watched in config.watched_folders:
            if is_inside(watched, folder) and config.has_sandbox:
                yield f"keep {watched} read-only, so that the agent cannot wake itself"
            elif is_inside(watched, folder):
                yield f"start a turn also for each file that the agent itself adds to {watched}"


def list_engine_warnings(config: AgentConfig, request: AgentRequest) -> Iterator[str]:
    """Yield the problems with the logins and prices of engines, and the ports of servers."""
    if request.changes(config, "engine", "engines"):
        yield from list_login_warnings(request.host, config)
    for name, model in map(parse_engine, config.engines):
        if not find_engine_problem(request.host, name):
            engine = get_engine(request.host, name)
            yield from filter(None, [describe_missing_price(request.host, name, engine, model)])
    for candidate in map(parse_engine, config.engines if config.answer_linked else ()):
        if not find_engine_problem(request.host, candidate.engine):
            yield from filter(None, [find_answer_problem(request.host, config, candidate)])
    for connection in config.connections if config.has_sandbox else ():
        for host, port in map(split_grant, connection.hosts):
            if port and not can_relay(host, port):
                yield (
                    f"the server {connection.name} reaches port {port} of {host} only if it "
                    "uses the sandbox's proxy, as HTTP clients do; others need Linux and a "
                    "host's full name, or else run the server yourself and set `mcp` to its URL"
                )


def list_folder_omissions(config: AgentConfig) -> Iterator[str]:
    """Yield the granted folders that are left out."""
    read_folders = config.read_folders if config.engines else ()
    for key, folders in (("read", read_folders), ("write", config.write_folders)):
        yield from filter(None, (paths.find_folder_problem(folder, key) for folder in folders))
