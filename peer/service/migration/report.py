"""Bring the changes of behaviour in a migrated home to its user (FORMAT-181).

A line names only the agents that it concerns. A scheduled tick's output has no reader, so the list
is also a file, an action item and a notification.
"""

from __future__ import annotations

import glob
import os
import re
import textwrap
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from peer.home import lock
from peer.home.agent_facts import find_host_folder
from peer.home.clock import SystemClock
from peer.home.extension_points import list_hooks
from peer.home.storage import open_home_in, paths, state_keys
from peer.service.hooks import ServiceHooks
from peer.service.migration.backups import SET_ASIDE_FILE, WAY_BACK_FILE, locate_backup
from peer.service.migration.upgrade import Upgrade, decode_upgrade

REPORT_FILE = "upgrade.txt"  # In a machine's directory.


def publish_report(folder: str, final_home: str) -> str:
    """Store the report on a converted machine, and return it. Any other peer has none.

    Args:
        folder: The peer's directory.
        final_home: The home in which the user will find that directory.
    """
    identity = paths.read_identity(folder)
    if find_host_folder(folder) or identity.for_link or not (upgrade := _load_upgrade(folder)):
        return ""
    title = f"{identity.name} was upgraded from version {upgrade.release}"
    lines = [f"- {line}" for line in _list_changes(folder, upgrade)]
    final_folder = os.path.join(final_home, "peers", os.path.basename(folder))
    way_back = locate_backup(final_folder, upgrade.release) / WAY_BACK_FILE
    ending = ["There is a backup. To go back, see", str(way_back)]
    text = "\n".join([f"{title}.", *map(_wrap_line, lines), *ending])
    paths.write_private(os.path.join(folder, REPORT_FILE), os.fsencode(f"{text}\n"))
    now_ms, remedy = SystemClock().wall_ms(), f"read {os.path.join(final_folder, REPORT_FILE)}"
    with closing(open_home_in(folder)) as home, home.transaction():
        home.state.put(state_keys.UPGRADE_REPORT, "\n".join([f"{title}.", *lines]))
        home.problems.resolve_all("upgraded", now_ms, keep=[upgrade.release])
        home.problems.open_or_update(
            "upgraded", "warn" if lines else "info", title, remedy, now_ms, upgrade.release
        )
    return text


def _load_upgrade(folder: str) -> Upgrade | None:
    with closing(open_home_in(folder)) as home:
        return decode_upgrade(home.state.get(state_keys.UPGRADE))


def _list_changes(folder: str, upgrade: Upgrade) -> Iterator[str]:
    """Yield each change once, starting with those that can stop work."""
    pattern = os.path.join(glob.escape(os.path.dirname(folder)), "*", paths.DATABASE_FILE)
    agents = {
        paths.read_identity(other).name: _load_upgrade(other)
        for other in sorted(map(os.path.dirname, glob.glob(pattern)))
        if find_host_folder(other) == folder
    }
    for path in sorted(Path(folder).glob(f"copies/*/{SET_ASIDE_FILE}")):
        yield f"The copy of {path.parent.name} could not be converted, and is now {path}."
    urgent: defaultdict[str, list[str]] = defaultdict(list)
    others: defaultdict[str, list[str]] = defaultdict(list)
    for name, agent in agents.items():
        for names, texts in ((urgent, agent.urgent_notes), (others, agent.notes)) if agent else ():
            for text in dict.fromkeys(texts):
                names[text].append(name)
    for names, own_texts in ((urgent, upgrade.urgent_notes), (others, upgrade.notes)):
        yield from (f"{', '.join(names[text])}: {text}" for text in names)
        yield from dict.fromkeys(own_texts)
    is_used = any(hooks.is_in_use(folder) for hooks in list_hooks(ServiceHooks))
    if is_used or lock.is_held(folder, lock.WEB_LOCK):
        yield f"Restart your open sessions and `peer web`, which still run {upgrade.release}."


def _wrap_line(line: str) -> str:
    """Fit a line into 80 columns, and keep each command in one piece."""
    line = re.sub("`.*?`", lambda match: match[0].replace(" ", "\0"), line)
    return textwrap.fill(
        line, 80, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False
    ).replace("\0", " ")
