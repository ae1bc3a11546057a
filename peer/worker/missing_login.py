"""Postpone a task whose account logs in with a secret that this worker does not have."""

from __future__ import annotations

import os

from peer.agents.base.accounts import load_account, override_environment
from peer.agents.base.engine import Engine
from peer.agents.selection.billing import list_withheld_keys
from peer.agents.selection.status import ALL_PAUSED_REASON
from peer.catalog import get_program
from peer.core.local_peer import LocalPeer
from peer.sandbox.environment import PROXY_VARIABLES, select_variables
from peer.storage.tasks.rows import Task
from peer.tasks.lifecycle.outcome import AttemptOutcome
from soma_protocol import HOUR_MS
from soma_protocol.tasks import ReasonCode

_PLACEHOLDER = "{}"  # Some of the variables are parsed as JSON.


def check_login(peer: LocalPeer, task: Task, name: str, engine: Engine) -> AttemptOutcome | None:
    """Return an outcome and warn the user if an engine would run without its account's secret.

    The program would otherwise fall back to a stored login, which may be another account. Call
    this inside `use_user_environment`.

    Args:
        peer: The local peer.
        task: The task to run.
        name: The name of the selected engine.
        engine: That engine.
    """
    now_ms = peer.clock.wall_ms()
    secrets = load_account(peer, task.origin.account).secrets
    missing = _list_missing_secrets(peer, name, engine, [*secrets.keys() - os.environ.keys()])
    if not missing:
        if secrets:
            with peer.home.transaction(durable=False):
                peer.home.problems.resolve("missing_login", now_ms, name)
        return None
    problem = f"{name} needs {' and '.join(missing)}, and secrets are not stored"
    command = f"`peer agent list --retry --as {peer.name}`"
    remedy = f"run {command} in a shell that has the same value"
    with peer.home.transaction():
        advice = f"{remedy}; for unattended work, store the login in {name}'s own settings"
        peer.home.problems.open_or_update(
            "missing_login", "critical", f"tasks wait: {problem}", advice, now_ms, name
        )
    reason = f"the worker lacks a login that only a shell has: {problem}; {remedy}"
    code: ReasonCode = "login_missing"
    if task.is_replica or task.options.squad:  # A coordinator never fails a task for this reason.
        reason = f"{ALL_PAUSED_REASON}: {name} needs a login that only a shell on {peer.name} has"
        code = "engines_paused"
    return AttemptOutcome(error=reason, reason_code=code, retry_at_ms=now_ms + HOUR_MS)


def _list_missing_secrets(
    peer: LocalPeer, name: str, engine: Engine, absent: list[str]
) -> list[str]:
    """Return those of the absent variables that an engine would use if they were set."""
    if not absent:
        return []
    with override_environment(dict.fromkeys(absent, _PLACEHOLDER)):
        login = engine.login_environment()
        if name in (*peer.settings.engines, *peer.settings.acp):
            login |= select_variables(os.environ, peer.settings.work.secrets.split())
        login |= select_variables(os.environ, get_program(name).login_overrides)
        login |= select_variables(os.environ, PROXY_VARIABLES)
        withheld = list_withheld_keys(peer, engine)
    return sorted(key for key in absent if login.get(key) == _PLACEHOLDER and key not in withheld)
