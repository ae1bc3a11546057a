"""Check the connections of agent programs, and their sessions (SESS-31), for `peer doctor`.

The automatic fix connects the program again. It is not offered for a plugin that the user may have
disabled.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from contextlib import closing
from functools import partial

from peer.extensions.engines.base.waker import create_waker
from peer.extensions.engines.connect.config_documents import ConfigFileError
from peer.extensions.engines.connect.config_files import ConfigEntry, Placeholders, read_config_file
from peer.extensions.engines.connect.connector import Connector, list_connectors
from peer.extensions.engines.connect.plugin_status import query_plugin
from peer.extensions.engines.connect.plugin_systems import PluginSystem
from peer.extensions.engines.edit_tools import BEFORE_TOOL_EVENTS
from peer.extensions.sessions.connect import install
from peer.extensions.sessions.connect.config_transaction import has_interrupted_transaction
from peer.extensions.sessions.connect.connect import connect_agent
from peer.extensions.sessions.connect.connections import (
    find_connection,
    find_plugin_folder,
    find_standalone_server,
    list_installed_launchers,
)
from peer.extensions.sessions.connect.manual_steps import check_search_path, list_manual_steps
from peer.extensions.sessions.connect.plugin_folder import build_plugin
from peer.extensions.sessions.runtime.registry import list_live_sessions
from peer.extensions.sessions.settings import SESSIONS
from peer.extensions.sessions.storage.agent_sessions import AgentSession
from peer.interfaces.locator import Locator
from peer.kernel.base.config.settings import Settings, load_settings
from peer.kernel.storage import open_home_in
from peer.kernel.storage.paths import Identity, is_same_path
from peer.service.doctor.schedule import probe_peer_command
from peer.service.findings import (
    Finding,
    Findings,
    finding_critical,
    finding_ok,
    finding_warn,
)
from peer.service.marks import is_served
from soma_protocol.errors import SomaError


def check_connections(home: str, identities: Sequence[Identity]) -> Findings:
    """Check each agent program that is connected as one of these peers.

    Args:
        home: The home directory.
        identities: The peers that are being checked.
    """
    if has_interrupted_transaction(home):
        yield finding_critical(
            "connect", "`peer connect` was interrupted", "run `peer connect` again"
        )
    findings: list[Finding] = []
    for agent in list_connectors():
        try:
            findings += _check_agent(agent, home, identities)
        except ConfigFileError as error:
            text = f"the connection of {agent.title} cannot be checked"
            findings.append(finding_warn(f"connect {agent.name}", text, str(error)))
    yield from findings
    if findings:
        yield from check_search_path()


def _check_agent(agent: Connector, home: str, identities: Sequence[Identity]) -> Findings:
    connection = find_connection(agent)
    plugin_folder = find_plugin_folder(agent)
    if connection is None:
        if plugin_folder is not None:
            yield _report_broken(agent, f"the plugin of {agent.title} is missing")
        return
    matches = [peer for peer in identities if connection.address in (peer.name, peer.address)]
    if not matches or not is_same_path(connection.home or home, home):
        return
    placeholders = install.build_placeholders(agent.name, home, matches[0])
    problems = filter(None, map(probe_peer_command, list_installed_launchers(agent)))
    if problem := next(problems, None):
        finding = _report_broken(agent, f"the tools or hooks of {agent.title} fail: {problem}")
    elif agent.plugins is not None and plugin_folder is not None:
        finding = _check_plugin(agent, agent.plugins, placeholders)
    elif agent.script is not None and find_standalone_server(agent) is None:
        finding = _check_entries(agent, placeholders, with_plugin=True)
    else:
        finding = _check_standalone(agent, placeholders)
    if finding.severity != "ok" and finding != _report_disabled(agent):
        locator = Locator(home=home, network=matches[0].share, name=matches[0].name, environment={})
        finding = finding._replace(fix=partial(connect_agent, locator, agent, dry_run=False))
    yield finding
    yield from list_manual_steps(agent)
    if agent.check_health:
        yield from agent.check_health(agent)


def _check_plugin(agent: Connector, system: PluginSystem, placeholders: Placeholders) -> Finding:
    plugin = build_plugin(agent, system, placeholders)
    texts = {path: read_config_file(path) for path in plugin.files}
    status = query_plugin(agent, system) if any(texts.values()) else None
    if status is None:
        return _report_broken(agent, f"the plugin of {agent.title} is missing")
    if not status.is_active:
        return _report_disabled(agent)
    if texts != plugin.files or status.version != plugin.version:
        return _report_outdated(agent)
    return _check_entries(agent, placeholders, with_plugin=True)


def _check_standalone(agent: Connector, placeholders: Placeholders) -> Finding:
    halt_hooks = [hook for hook in agent.hooks if hook.event in BEFORE_TOOL_EVENTS]
    required_entries: list[ConfigEntry] = [agent.server, *halt_hooks]
    for entry in required_entries:
        text = read_config_file(agent.directory.resolve(entry.file))
        if entry.remove_from(text, placeholders) == text:
            return _report_broken(agent, f"the tools or hooks of {agent.title} are missing")
    return _check_entries(agent, placeholders, with_plugin=False)


def _check_entries(agent: Connector, placeholders: Placeholders, *, with_plugin: bool) -> Finding:
    """Check that a program's files contain the current version of each entry."""
    groups = install.group_by_path(agent, agent.list_entries(with_plugin=with_plugin))
    for path, entries in groups.items():
        text = read_config_file(path)
        values = {**placeholders, "file": path}
        stale = [entry for entry in entries if entry.add_to(text, values, []) != text]
        if any(getattr(entry, "denies_home", False) for entry in stale):
            return finding_warn(
                f"connect {agent.name}",
                f"the rules that deny {agent.title} the home's keys are missing",
                f"run `peer connect {agent.name}` again",
            )
        if stale:
            return _report_outdated(agent)
    return finding_ok(f"connect {agent.name}", f"connected as {placeholders['name']}")


def _report_broken(agent: Connector, text: str) -> Finding:
    return finding_critical(f"connect {agent.name}", text, f"run `peer connect {agent.name}` again")


def _report_disabled(agent: Connector) -> Finding:
    return _report_broken(agent, f"the plugin of {agent.title} is disabled or fails to load")


def _report_outdated(agent: Connector) -> Finding:
    return finding_warn(
        f"connect {agent.name}",
        f"the connection of {agent.title} is out of date",
        f"run `peer connect {agent.name}` again",
    )


def check_sessions(identities: Iterable[tuple[str, Identity]]) -> Findings:
    """Report how mail reaches each open session of the given peer directories and identities."""
    for folder, identity in identities:
        try:
            with closing(open_home_in(folder)) as home:
                sessions = list_live_sessions(home)
            settings = load_settings(folder, os.environ)
        except SomaError:
            continue  # The checks of the home and the settings report this.
        for session in sessions:
            yield _check_session(
                f"session {identity.name}/{session.name}", session, folder, settings
            )
        if sessions and not is_served(folder):
            yield finding_warn(
                f"sessions of {identity.name}",
                "no service runs for the open sessions, so messages arrive only with a tick",
                "if this lasts for a minute, run `peer run` to see the cause",
            )


def _check_session(check: str, session: AgentSession, folder: str, settings: Settings) -> Finding:
    if settings[SESSIONS].wake == "no":
        return finding_ok(check, "wake-ups are turned off by the setting sessions.wake")
    # Without a mechanism, an unknown mode is only a symptom, and opting in would not help.
    may_bypass = session.unattended or (session.unattended is None and session.waker)
    if may_bypass and settings[SESSIONS].wake != "always":
        mode = "bypasses" if session.unattended else "may bypass"
        return finding_warn(
            check,
            f"it is not woken, because it {mode} permission prompts",
            "to wake it anyway, run `peer config set sessions.wake always`",
        )
    waker = create_waker(session.program, folder)
    remedy = f"restart the session; if that does not help, run `peer connect {session.program}`"
    problem = session.waker_problem or "it is still starting"
    if not session.waker_problem:
        remedy = f"check again in a minute; if it is unchanged, {remedy}"
    if not session.waker:
        text = f"messages are delivered only at the end of a turn, because {problem}"
        if waker is not None and not waker.can_be_woken:
            return finding_ok(check, text)
        return finding_warn(check, text, remedy)
    text = f"it is woken through the {session.waker}"
    if session.waker_problem:
        return finding_warn(check, f"{text}, because {problem}", remedy)
    return finding_ok(check, text)
