"""Check that an agent's engine and sandbox work, and describe the openings in that sandbox."""

from __future__ import annotations

import os
from collections.abc import Iterator

from peer.agents.definition import paths
from peer.agents.definition.config import AgentConfig, Routine
from peer.agents.definition.declaration import AgentRequest
from peer.agents.definition.engine_options import (
    check_engines,
    find_answer_problem,
    find_engine_problem,
    list_login_warnings,
    parse_engine,
)
from peer.engines.sandbox.endpoints import can_relay, split_grant
from peer.engines.sandbox.probe import find_sandbox_problem, install_srt
from peer.engines.selection.billing import describe_missing_price
from peer.engines.selection.engines import get_engine
from peer.engines.settings import WORK
from peer.home.config.toml_source import locate_field
from peer.home.findings import Findings, finding_critical
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import get_home_root, get_identity_dir
from peer.platform.drives import is_inside
from soma_protocol.errors import UsageError


def check_new_engines(config: AgentConfig, request: AgentRequest) -> None:
    """Raise `FieldError` if a list of engines has changed, and this machine cannot run one."""
    if config.engines and request.changes(config, "engine"):
        with locate_field("engine"):
            check_engines(request.host, config.engines)
    for routine in _list_routines_with_new_engines(config, request):
        with locate_field("routines", routine.name, "engine"):
            check_engines(request.host, routine.engines)


def _list_routines_with_new_engines(config: AgentConfig, request: AgentRequest) -> list[Routine]:
    previous = request.previous or AgentConfig(directory="")
    return [
        routine
        for routine in config.routines
        if routine.engines not in ((), previous.get_routine(routine.name).engines)
    ]


def check_sandbox(config: AgentConfig, request: AgentRequest) -> None:
    """Raise `UsageError` if a new engine needs the sandbox, and that does not work."""
    is_new = request.changes(config, "engine")
    is_new = is_new or request.changes(config, "sandbox")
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
    if request.changes(config, "engine") or _list_routines_with_new_engines(config, request):
        peer = request.host
        home, address = get_home_root(peer.folder or ""), peer.full_address(request.name)
        folder = get_identity_dir(home, "peers", address, peer.identity.network)
        yield from list_login_warnings(peer, config, request.name, folder)
    for name, model in map(parse_engine, config.all_engines):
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
