"""Schedule the job with a systemd user timer; see systemd.timer(5). Output goes to the journal."""

from __future__ import annotations

import glob
import os
import re

from peer.home.storage.paths import make_private_file
from peer.platform.shell import split_posix
from peer.service.scheduling.host import Host
from peer.service.scheduling.job import DESCRIPTION, INTERVAL_MINUTES, LABEL_PREFIX, Job, Scheduler

LINGER_FILE = "linger"  # In a home whose setup has turned lingering on.
_SYSTEMCTL = ("systemctl", "--user")
_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "%": "%%"})
# With `KillMode=process`, the service and workers outlive the tick that starts them.
_SERVICE = """\
[Unit]
Description={description}

[Service]
Type=oneshot
KillMode=process
ExecStart={command}
"""
_TIMER = f"""\
[Unit]
Description={DESCRIPTION}

[Timer]
OnCalendar=*:0/{INTERVAL_MINUTES}
OnStartupSec=5
AccuracySec=1s

[Install]
WantedBy=timers.target
"""


class Systemd(Scheduler):
    """The scheduler that manages a service unit and a timer in the user's systemd instance."""

    name = "systemd"
    tool = "systemctl"

    def find_problem(self) -> str | None:
        result = self.host.run_tool([*_SYSTEMCTL, "show", "--property=Version"])
        if result.exit_code == 0:
            return None
        return (
            f"cannot reach the systemd user manager ({result.error_summary}); log in to this "
            f"machine directly, or set XDG_RUNTIME_DIR=/run/user/{self.host.user_id}"
        )

    def list_jobs(self) -> dict[str, tuple[str, ...]]:
        names = glob.glob(f"{LABEL_PREFIX}*.service", root_dir=self._get_path(""))
        units = {name: self.host.read_file(self._get_path(name)) or "" for name in names}
        return {name.removesuffix(".service"): _parse_command(units[name]) for name in names}

    def is_current(self, job: Job) -> bool:
        # After a failed reload, the files are correct but systemd has not read them.
        query = [*_SYSTEMCTL, "show", "--property=NeedDaemonReload", "--value"]
        return all(
            self.host.read_file(self._get_path(name)) == text
            and self.host.run_tool([*query, name]).stdout.strip() != "yes"
            for name, text in _render_units(job).items()
        ) and not any(
            self.host.run_tool([*_SYSTEMCTL, state, "--quiet", f"{job.label}.timer"]).exit_code
            for state in ("is-enabled", "is-active")
        )

    def install(self, job: Job) -> None:
        for name, text in _render_units(job).items():
            self.host.write_file(self._get_path(name), text)
        self.host.require_tool([*_SYSTEMCTL, "daemon-reload"])
        self.host.require_tool([*_SYSTEMCTL, "enable", "--now", f"{job.label}.timer"])

    def remove(self, label: str) -> None:
        unit = f"{label}.timer"
        has_timer = os.path.exists(self._get_path(unit))
        self.host.run_tool([*_SYSTEMCTL, "disable", "--now", unit if has_timer else label])
        for name in (unit, f"{label}.service"):
            self.host.write_file(self._get_path(name), None)
        self.host.run_tool([*_SYSTEMCTL, "daemon-reload"])

    def list_notes(self) -> list[str]:
        note = "syncing stops when you log out; to keep it going, run `loginctl enable-linger`"
        return [] if is_lingering(self.host) else [note]

    def describe_log(self, job: Job) -> str:
        return f"journalctl --user -u {job.label}.service"

    def _get_path(self, unit: str) -> str:
        return f"{self.host.config_directory}/systemd/user/{unit}"


def is_lingering(host: Host) -> bool:
    """Return whether the user's services also run while the user is logged out."""
    result = host.run_tool(["loginctl", "show-user", str(host.user_id), "-P", "Linger"])
    return result.stdout.strip() == "yes"


def enable_lingering(host: Host, home: str) -> None:
    """Turn lingering on if the system allows that, and record the change in a home."""
    command = ["loginctl", "--no-ask-password", "enable-linger"]
    if not is_lingering(host) and host.run_tool(command).exit_code == 0:
        make_private_file(os.path.join(home, LINGER_FILE))


def restore_lingering(host: Host, home: str) -> None:
    """Undo `enable_lingering` for a home, or raise `SchedulerError`."""
    host.require_tool(["loginctl", "--no-ask-password", "disable-linger"])
    host.write_file(os.path.join(home, LINGER_FILE), None)


def _render_units(job: Job) -> dict[str, str]:
    service = _SERVICE.format(description=DESCRIPTION, command=_format_command(job.command))
    return {f"{job.label}.service": service, f"{job.label}.timer": _TIMER}


def _format_command(argv: tuple[str, ...]) -> str:
    """Return an `ExecStart` value, with `$` doubled wherever systemd would expand it."""
    words = [f'"{word.translate(_ESCAPES)}"' for word in argv]
    line = " ".join(words).replace("$", "$$")
    # systemd expands argv[0], but never the executable's path.
    return f"@{words[0]} {line}" if "$" in argv[0] else line


def _parse_command(unit: str) -> tuple[str, ...]:
    """Return the arguments that `_format_command` wrote into a unit."""
    entry = re.search(r"(?m)^ExecStart=(@?)(.*)", unit)
    if entry is None:
        return ()
    return split_posix(entry[2].replace("%%", "%").replace("$$", "$"))[len(entry[1]) :]
