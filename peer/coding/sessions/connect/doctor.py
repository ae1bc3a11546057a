"""Check the connections of agent programs, and their sessions (SESS-30), for `peer doctor`."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from contextlib import closing
from functools import partial

from peer.coding.sessions.connect.manual_steps import check_search_path, list_manual_steps
from peer.coding.sessions.runtime.registry import list_live_sessions
from peer.coding.sessions.settings import SESSIONS
from peer.coding.sessions.storage.agent_sessions import AgentSession
from peer.engines.connect import install
from peer.engines.connect.config_io import ConfigFileError
from peer.engines.connect.connections import (
    find_connection,
)
from peer.engines.connect.connector import Connector, list_connectors
from peer.engines.interface.waker import create_waker
from peer.home.config.settings import Settings, load_settings
from peer.home.findings import (
    Finding,
    Findings,
    finding_critical,
    finding_ok,
    finding_warn,
)
from peer.home.marks import is_served
from peer.home.storage import open_home_in
from peer.home.storage.paths import Identity, is_same_path
from soma_protocol.errors import SomaError


def check_connections(home: str, identities: Sequence[Identity]) -> Findings:
    """Check each agent program that is connected as one of these peers.

    Args:
        home: The home directory.
        identities: The peers that are being checked.
    """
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
    if connection is None:
        return
    matches = [peer for peer in identities if connection.address in (peer.name, peer.address)]
    if not matches or not is_same_path(connection.home or home, home):
        return
    check = f"connect {agent.name}"
    if changes := install.plan_changes(agent, home, matches[0].address):
        text = f"the entries for {agent.title} in {changes[0].path} are missing or out of date"
        finding = finding_critical(check, text, f"run `peer connect {agent.name}` again")
        yield finding._replace(fix=partial(install.apply_changes, agent, changes))
    else:
        yield finding_ok(check, f"connected as {matches[0].address}")
    yield from list_manual_steps(agent)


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
