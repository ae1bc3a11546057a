"""Check for `peer doctor` whether each open session can be woken (SESS-31)."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import closing

from peer.agents.base.waker import create_waker
from peer.core.config.settings import Settings, load_settings
from peer.health.doctor.findings import Finding, Findings, finding_ok, finding_warn
from peer.integrations.agents.receiver import is_receiving
from peer.sessions.registry import list_live_sessions
from peer.storage import open_home_in
from peer.storage.paths import Identity
from peer.storage.sessions.agent_sessions import AgentSession
from soma_protocol.errors import SomaError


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
        if sessions and not is_receiving(folder):
            yield finding_warn(
                f"sessions of {identity.name}",
                "no daemon runs for the open sessions, so messages arrive only with a tick",
                "if this lasts for a minute, run `peer run` to see the cause",
            )


def _check_session(check: str, session: AgentSession, folder: str, settings: Settings) -> Finding:
    if settings.sessions.wake != "yes":
        return finding_ok(check, "wake-ups are turned off by the setting sessions.wake")
    # Without a mechanism, an unknown mode is only a symptom, and opting in would not help.
    may_bypass = session.unattended or (session.unattended is None and session.waker)
    if may_bypass and settings.sessions.wake_unattended != "yes":
        mode = "bypasses" if session.unattended else "may bypass"
        return finding_warn(
            check,
            f"it is not woken, because it {mode} permission prompts",
            "to wake it anyway, run `peer config set sessions.wake_unattended yes`",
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
