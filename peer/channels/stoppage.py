"""Tell the user once that a machine's ticks have stopped working, and once that they work again.

The cause may be anything, including the shared folder and the home, so the report depends on
neither (NOTIFY-14). A failure starts the **alarm**, a process (`peer.channels.alarm`) that sends
both notifications and stays between them. Its lock on the peer's directory, which needs no write,
keeps further failures from starting another one.

Each successful tick touches `TARGETS_FILE`, whose new time ends the alarm. That file holds the
settings of the targets, for the case that the settings themselves are broken.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.engines.environment import start_user_process
from peer.home import lock
from peer.home.caller import is_called_by_agent
from peer.home.config.channel_settings import DISCORD, NOTIFY, TELEGRAM, has_bot
from peer.home.config.settings import Settings, build_settings, environment_name, load_settings
from peer.home.marks import has_mark
from peer.home.storage.paths import get_home_root, read_private, write_private
from peer.home.version import python_command
from soma_protocol.errors import SomaError

if TYPE_CHECKING:
    from subprocess import Popen

ALARM_MODULE = "peer.channels.alarm"
TARGETS_FILE = "key-targets.json"  # The name matches `agent_access.SECRET_FILES`.
TOLD_FILE = "stopped.json"  # It lets the second notification survive a reboot, if it is writable.
GRACE_S = 20  # A failure that a retry overcomes within this time is not reported.
STALL_S = 120  # After this time, a tick that has not ended counts as a failure.
STALLED = f"a tick has not finished for {STALL_S // 60} minutes"
_SECTIONS = (NOTIFY.name, TELEGRAM.name, DISCORD.name)
_alarms: list[Popen[bytes]] = []  # The service must reap them.


def read_stamp(folder: str) -> int:
    """Return a number that changes with each successful tick of a peer that has targets."""
    try:
        return os.stat(os.path.join(folder, TARGETS_FILE)).st_mtime_ns
    except OSError:
        return 0


def end_stoppage(folder: str, settings: Settings | None) -> None:
    """Record that a machine's ticks work, given its settings, or None if it needs no alarm."""
    path = os.path.join(folder, TARGETS_FILE)
    with suppress(OSError, SomaError):  # The next tick tries again.
        if settings is not None:
            values = {
                name: value
                for name, value in settings.section_values
                if name.partition(".")[0] in _SECTIONS and environment_name(name) not in os.environ
            }
            data = json.dumps(values).encode()
            if read_stamp(folder) and read_private(path) == data:
                os.utime(path)
            else:
                write_private(path, data)
        elif read_stamp(folder):
            os.unlink(path)
    if has_mark(folder, TOLD_FILE):
        _start_alarm(folder, "", 0)


def report_stoppage(folder: str, cause: str, *, grace_s: int = 0) -> None:
    """Have the user told that a machine's ticks fail, unless that has been done.

    Args:
        folder: The directory of the machine's peer.
        cause: The problem and its fix. It must not quote another peer.
        grace_s: The time within which a successful tick makes the report unnecessary.
    """
    if is_called_by_agent():  # Its sandbox may be the only cause.
        return
    settings = load_target_settings(folder)
    if read_stamp(folder) or has_bot(settings) or settings[NOTIFY].urls:
        _start_alarm(folder, cause, grace_s)


def load_target_settings(folder: str) -> Settings:
    """Return a peer's settings, or if they are broken, the targets of its last successful tick."""
    with suppress(SomaError):
        return load_settings(folder, os.environ)
    with suppress(SomaError, ValueError):
        return build_settings(json.loads(read_private(os.path.join(folder, TARGETS_FILE))))
    return Settings()


def _start_alarm(folder: str, cause: str, grace_s: int) -> None:
    _alarms[:] = [child for child in _alarms if child.poll() is None]
    with suppress(OSError):  # The next tick tries again.
        with lock.try_acquire_directory(folder) as is_free:
            if not is_free:
                return
        arguments = json.dumps([cause, read_stamp(folder), grace_s])
        command = [*python_command(ALARM_MODULE), folder, arguments]
        _alarms.append(start_user_process(get_home_root(folder), command, folder))
