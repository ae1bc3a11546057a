"""List what now behaves differently in a migrated home, and bring that to its user (FORMAT-181).

A line names only the agents that it concerns. A scheduled tick's output has no reader, so the list
is also a file, an action item and a notification.
"""

from __future__ import annotations

import os
import re
import textwrap
from collections import defaultdict
from collections.abc import Iterator

from peer.agents.definition.config import AgentConfig, load_agent_config
from peer.agents.definition.oauth import describe_login_fix
from peer.agents.peers import iter_hosted_agents
from peer.agents.routines.store import RoutineStore
from peer.bus.mail.exports import list_linked_clusters
from peer.home import lock
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import paths, state_keys
from peer.service.hooks import ServiceHooks
from peer.trust.approvals.store import ApprovalStore
from peer.trust.policy import build_classifier, list_own_machines

BACKUP_FOLDER = "backup-0.6"  # In a peer's directory, which is closed to agents.
REPORT_FILE = "upgrade.txt"  # Likewise.
WAY_BACK_FILE = "README.txt"  # In a backup.
WAY_BACK = f"""\
Each peer, agent and copy of an agent has its own {BACKUP_FOLDER}. Erasures do not
reach these, so delete them when you are satisfied.

Going back to 0.6 loses all changes since the upgrade. Agents can then repeat the
work of that time, including calls, and need a new login to remote MCP servers.
1. Remove any agent or link that you have added since. Run `peer uninstall`, and
   close your sessions. Skip this step if the upgrade has not finished.
2. Copy the home.db of each {BACKUP_FOLDER} into its parent directory, with any
   identity.json and settings.toml, and delete any home.db-wal there. Skip a
   backup that has no home.db. Copy any agent.toml into that agent's own directory.
3. Install 0.6.0. Run `peer member repair --as NAME` for each directory in
   `peers`, then `peer setup`.
"""


def publish_report(host: LocalPeer) -> str:
    """Store the report on a machine whose agents are converted, and return it for a terminal."""
    assert host.folder is not None
    title = f"{host.name} was upgraded from version 0.6"
    lines = [f"- {line}" for line in (*_list_agent_changes(host), *_list_machine_changes(host))]
    path = os.path.join(host.folder, REPORT_FILE)
    way_back = os.path.join(host.folder, BACKUP_FOLDER, WAY_BACK_FILE)
    wrapped = [f"{title}.", *map(_wrap_line, lines), "There is a backup. To go back, see", way_back]
    text = "\n".join(wrapped)
    paths.write_private(path, os.fsencode(f"{text}\n"))
    now_ms = host.clock.wall_ms()
    with host.home.transaction():
        host.home.state.put(state_keys.UPGRADE_REPORT, "\n".join([f"{title}.", *lines]))
        host.home.problems.resolve_all("upgraded", now_ms, keep=["0.6"])
        host.home.problems.open_or_update(
            "upgraded", "warn" if lines else "info", title, f"read {path}", now_ms, "0.6"
        )
    return text


def _list_agent_changes(host: LocalPeer) -> Iterator[str]:
    """Yield each change once, starting with those that can stop an agent's work."""
    names: defaultdict[tuple[int, str], list[str]] = defaultdict(list)
    for agent in iter_hosted_agents(host):
        config = load_agent_config(agent.home)
        converted = (agent.home.state.get(state_keys.UPGRADE_REPORT) or "").splitlines()
        groups = (_list_limits(agent, config), converted, _list_habits(agent, config))
        for rank, texts in enumerate(groups):
            for text in texts:
                names[rank, text].append(agent.name)
    for rank, text in sorted(names, key=lambda key: key[0]):
        yield f"{', '.join(names[rank, text])}: {text}"


def _list_limits(agent: LocalPeer, config: AgentConfig) -> Iterator[str]:
    """Yield what an agent can no longer do, each with the fix."""
    for connection in config.connections:
        if connection.mcp_url and os.path.isdir(f"{agent.folder}/logins/{connection.name}"):
            fix = describe_login_fix(agent.name, connection.name)
            yield f"its login to {connection.name} has ended, so {fix}."
    if (outlet := build_classifier(agent).senders.outlet).needs_approval:
        yield (
            f"gets no text from your other agents, because it could leak their data through "
            f"{', '.join(outlet.outlets)}. `peer approve` asks you once, when a text waits."
        )
    is_linked = config.has_sandbox and config.connections and config.linked_insights is None
    if is_linked and (clusters := ", ".join(list_linked_clusters(agent))):
        yield f"sees no insights of {clusters} until you run `peer agent add NAME --read-linked`."
    if config.has_sandbox or config.repositories:
        yield (
            "package registries are closed, also for tasks. To open one, run "
            "`peer agent add NAME --package pypi`."
        )
    if not config.engines:
        yield "some commands and JSON fields were renamed. Compare its code with CHANGELOG.md."
    if _has_written(agent, "announcement"):
        yield "announcements are gone. Remove `announce` from instructions and code."
    if _has_written(agent, "alert"):
        yield "an alert is now only a warning, unless its severity is given as `critical`."


def _list_habits(agent: LocalPeer, config: AgentConfig) -> Iterator[str]:
    """Yield the other ways in which an agent behaves differently."""
    if any(connection.url for connection in config.connections):
        yield (
            "OPTIONS, PROPFIND and REPORT are free reads, like GET. A call that `allow` covers "
            "may now have a file or a header, and `*` as a method includes those of WebDAV. After "
            "a 5xx, you are asked whether the call took effect."
        )
    if config.connections:
        yield (
            "replies are masked only for stored secrets and well-known formats of keys. Heartbeats "
            "name connections and folders. `peer approve --always` now adds a rule with limits."
        )
    routines = [each for each in agent.home[RoutineStore].list_all() if each.set_by != "default"]
    if any(routine.is_timed or routine.watch for routine in routines):
        yield "a routine now runs again while an earlier run waits, for example for an approval."
    if any(routine.watch for routine in routines):
        yield "a watched file is new only if its content is, and an empty one waits."


def _has_written(agent: LocalPeer, kind: str) -> bool:
    sql = "SELECT 1 FROM item WHERE is_local AND kind = ? AND NOT auto LIMIT 1"
    return agent.home.db.read_one(sql, kind) is not None


def _list_machine_changes(host: LocalPeer) -> Iterator[str]:
    if host.home[ApprovalStore].list_open("user"):
        yield "Open approvals have new IDs, so earlier buttons no longer work. See `peer approve`."
    if machines := ", ".join(list_own_machines(host)):
        yield (
            f"Your inbox is now also on {machines}. A machine that still has 0.6 cannot decide "
            "this one's approvals or update its copies, so upgrade them all."
        )
    is_used = any(hooks.is_in_use(host.folder or "") for hooks in list_hooks(ServiceHooks))
    if is_used or lock.is_held(host.folder, lock.WEB_LOCK):
        yield "Restart your open sessions and `peer web`, which still run version 0.6."


def _wrap_line(line: str) -> str:
    """Fit a line into 80 columns, and keep each command in one piece."""
    line = re.sub("`.*?`", lambda match: match[0].replace(" ", "\0"), line)
    return textwrap.fill(
        line, 80, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False
    ).replace("\0", " ")
