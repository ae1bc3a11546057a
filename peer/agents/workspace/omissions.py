"""List the files, skills and scheduled jobs in an agent's directory that its turns do not use.

Another framework's jobs and settings are named, but never imported: they grant rights and cost
money, and an engine can write them. Of its settings, only Hermes's time zone is read.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from contextlib import suppress

from peer.agents.definition.config import AgentConfig
from peer.agents.definition.directory import (
    CHECKLIST_FILE,
    MAX_CHECKLIST_BYTES,
    Omission,
    list_entries,
    read_answer_file,
    read_beginning,
    read_checklist,
)
from peer.home.config.setting_checks import check_time_zone
from peer.home.schedule import NEVER
from peer.home.text import Row, one_line
from peer.platform.encoding import decode_bytes
from peer.platform.files import CONFLICT_PROBLEM, CONFLICT_REMEDY, is_conflict_copy
from peer.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import UsageError

_JOBS_FILE = "cron/jobs.json"
_MAX_JOBS_BYTES = 2_000_000
_MAX_LABEL_CHARS = 60
_MAX_NAME_CHARS = 24
_SCHEDULE = r"[\d*][\w*/,-]{0,30}(?: [\w*/,-]{1,30}){0,4}"
_MODEL = r"\w[\w./:@-]{0,79}"
_HERMES_ZONE = r"""(?m)^timezone:[ \t]*["']?([\w/+-]+)"""
_OPENCLAW_DATABASE = "../state/openclaw.sqlite"
_FRAMEWORK_MARKERS = ("SOUL.md", "IDENTITY.md", "memories", "openclaw.json", _JOBS_FILE)
_SETTINGS = ("is not applied", "set the engine and the connections in agent.toml")
_CODE = ("is not run", "use a routine or a connection in agent.toml")
_HISTORY = ("is not searched", "save the facts that matter as Markdown in memory/")
_KEYS = ("is not loaded, but the agent can read it", "move it out, and use connections for keys")
_FRAMEWORK_FILES = {
    **dict.fromkeys(("config.yaml", "openclaw.json", "config/mcporter.json"), _SETTINGS),
    **dict.fromkeys(("hooks/", "plugins/", ".openclaw/extensions/"), _CODE),
    **dict.fromkeys(("sessions/", "state.db"), _HISTORY),
    **dict.fromkeys((".env", "auth.json", "credentials/"), _KEYS),
}


def list_omissions(config: AgentConfig, *, with_minor: bool = True) -> list[Omission]:
    """Return an agent's omissions as its directory is now, the minor ones last or not at all."""
    omissions: list[Omission] = []
    if config.engines:
        from peer.agents.workspace.reader import Workspace

        workspace = Workspace(config.directory)
        # The minor ones can be slow to find. Their search adds to the others.
        unloaded = [*workspace.list_unloaded_files(config.answer_files)] if with_minor else []
        omissions += [*workspace.omissions, *unloaded]
    for entry in list_entries(config.directory):
        if entry.name.isprintable() and is_conflict_copy(entry.name):
            omissions.append(Omission(entry.name, CONFLICT_PROBLEM, CONFLICT_REMEDY))
    omissions += _check_checklist(config)
    omissions += _check_answer_files(config)
    # A command may be the framework itself, which then uses its own files.
    omissions += (
        job._replace(is_minor=True) if not config.engines else job for job in _list_jobs(config)
    )
    omissions += _list_framework_files(config.directory) if config.engines else ()
    kept = [omission for omission in omissions if with_minor or not omission.is_minor]
    return sorted(dict.fromkeys(kept), key=lambda omission: omission.is_minor)


def _check_answer_files(config: AgentConfig) -> Iterator[Omission]:
    for name in config.answer_files if config.answer_linked else ():
        try:
            read_answer_file(config.directory, name)
        except (OSError, UsageError) as error:
            yield Omission(name, "is left out of answers to linked clusters", str(error))


def _check_checklist(config: AgentConfig) -> Iterator[Omission]:
    if not os.path.lexists(os.path.join(config.directory, CHECKLIST_FILE)):
        return
    try:
        with open_untrusted_file(config.directory, CHECKLIST_FILE) as file:
            data = file.read(read_bytes := 4 * MAX_CHECKLIST_BYTES + 8)
    except OSError, UsageError:
        yield Omission(CHECKLIST_FILE, "is a link or unreadable", "put a readable file there")
        return
    decoded = decode_bytes(data, is_cut=len(data) == read_bytes)
    if decoded.remark:
        yield Omission(CHECKLIST_FILE, f"may be misread: {decoded.remark}", "save it as UTF-8")
    if len(decoded.text.encode()) > MAX_CHECKLIST_BYTES:
        problem = f"is cut after {MAX_CHECKLIST_BYTES:,} bytes"
        yield Omission(CHECKLIST_FILE, problem, "shorten it, or turn parts into routines")
    if config.every == NEVER and read_checklist(config.directory):
        yield Omission(CHECKLIST_FILE, "has no schedule", "set one with --every", is_minor=True)


def _list_framework_files(directory: str) -> Iterator[Omission]:
    def exists(name: str) -> bool:
        return os.path.exists(os.path.join(directory, name))

    for name in filter(exists, ("BOOT.md", "BOOTSTRAP.md")):
        yield Omission(name, "is not run", "send its text to the agent if needed, and remove it")
    if not any(map(exists, _FRAMEWORK_MARKERS)):
        return
    for name in filter(exists, _FRAMEWORK_FILES):
        yield Omission(name, *_FRAMEWORK_FILES[name], is_minor=True)
    for parent in ("", "agents/", "profiles/", "workspaces/"):
        for entry in list_entries(directory, parent):
            name = f"{parent}{entry.name}/"
            if name.isprintable() and not entry.is_symlink() and exists(f"{name}SOUL.md"):
                problem = "is a workspace of its own, which is not loaded"
                remedy = "give that directory to `peer agent add`"
                yield Omission(name, problem, remedy, is_minor=exists("SOUL.md"))


def _list_jobs(config: AgentConfig) -> Iterator[Omission]:
    """Yield each scheduled job of OpenClaw or Hermes for which there is no routine."""
    roots = {_JOBS_FILE: config.directory}
    parent, name = os.path.split(config.directory)
    if name.startswith("workspace"):  # OpenClaw keeps its jobs beside its workspaces.
        roots[f"../{_JOBS_FILE}"] = parent
    routines = {routine.name for routine in config.routines}
    if len(roots) > 1 and os.path.exists(os.path.join(config.directory, _OPENCLAW_DATABASE)):
        remedy = "list them with `openclaw cron list`, and add routines to agent.toml"
        yield Omission(f"any job in {_OPENCLAW_DATABASE}", "is not run", remedy, is_minor=True)
    for path, root in roots.items():
        jobs = _read_jobs(root)
        if jobs is None:
            yield Omission(path, "is unreadable, and not run", "add routines to agent.toml")
        settings = read_beginning(root, "config.yaml", _MAX_JOBS_BYTES) if jobs else ""
        zone = next(iter(re.findall(_HERMES_ZONE, settings)), "")
        taken: set[str] = set()
        for number, job in enumerate(jobs or (), 1):
            label = one_line(str(job.get("name") or job.get("id") or number), _MAX_LABEL_CHARS)
            name = "-".join(re.findall("[a-z][a-z0-9]*", label.lower()))
            name = f"{name}-"[: _MAX_NAME_CHARS + 1].rpartition("-")[0]
            name = f"job-{number}" if name in taken or name in ("", "heartbeat") else name
            taken.add(name)
            if name not in routines:
                subject, is_off = f"the job {label!r} in {path}", job.get("enabled") is False
                problem = "is disabled, and not run" if is_off else "is not run"
                yield Omission(subject, problem, _suggest_routine(name, job, zone), is_minor=is_off)


def _read_jobs(root: str) -> list[Row] | None:
    """Return the entries of a directory's list of jobs, or None if that is malformed."""
    if not os.path.lexists(os.path.join(root, _JOBS_FILE)):
        return []
    try:
        text = read_beginning(root, _JOBS_FILE, _MAX_JOBS_BYTES)
        document = json.loads(text)
    except ValueError, RecursionError:
        return None
    jobs = document.get("jobs") if isinstance(document, dict) else document
    return jobs if isinstance(jobs, list) and all(isinstance(job, dict) for job in jobs) else None


def _suggest_routine(name: str, job: Row, zone: str) -> str:
    """Return the advice for a job, given the time zone of jobs that name none.

    An engine can write the file, and must not add advice of its own, so each value is checked.
    """
    every = ""
    match job.get("schedule"):
        case {"kind": "at" | "once"}:
            return "ask the agent for a reminder, and remove the job"
        case {"expr": str(every), "tz": str(own_zone)}:
            zone = own_zone or zone
        case {"expr": str(every)} | str(every):
            pass
        case {"minutes": int(minutes)}:
            every = f"{minutes}m"
        case {"everyMs": int(interval_ms)}:
            every = f"{max(interval_ms // 60_000, 1)}m"
    keys = [f'every = "{every}"'] if re.fullmatch(_SCHEDULE, every) else []
    if " " in every and zone:
        with suppress(ValueError):
            check_time_zone(zone)
            keys.append(f'zone = "{zone}"')
    remedy = f"add the routine {name} to agent.toml"
    remedy += f", with {' and '.join(keys)}" if keys else ""
    match job:
        case {"payload": {"model": str(model)}} | {"model": str(model)}:
            if re.fullmatch(_MODEL, model):
                remedy += f"; to keep its model {model}, give the routine an `engine`"
    return remedy
