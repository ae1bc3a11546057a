"""Schedule the job with Windows Task Scheduler, by passing task XML ([MS-TSCH] 2.5) to `schtasks`.

A copy of the XML stays in the user's configuration directory, because `schtasks` garbles non-ASCII
text when it prints a task.
"""

from __future__ import annotations

import os
import re
import subprocess
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from peer.service.scheduling.job import DESCRIPTION, INTERVAL_MINUTES, LABEL_PREFIX, Job, Scheduler

ENCODING = "utf-16"
# The elements are in the schema's order. Any start date in the past works.
_TASK = """\
<?xml version="1.0" encoding="UTF-16"?>
<Task version="1.2" xmlns="http://schemas.microsoft.com/windows/2004/02/mit/task">
  <RegistrationInfo><Description>{description}</Description></RegistrationInfo>
  <Triggers>
    <TimeTrigger>
      <StartBoundary>2026-01-01T00:00:00</StartBoundary>
      <Repetition><Interval>PT{minutes}M</Interval></Repetition>
    </TimeTrigger>
  </Triggers>
  <Principals>
    <Principal id="Author">
      <LogonType>InteractiveToken</LogonType>
      <RunLevel>LeastPrivilege</RunLevel>
    </Principal>
  </Principals>
  <Settings>
    <MultipleInstancesPolicy>IgnoreNew</MultipleInstancesPolicy>
    <DisallowStartIfOnBatteries>false</DisallowStartIfOnBatteries>
    <StopIfGoingOnBatteries>false</StopIfGoingOnBatteries>
    <StartWhenAvailable>true</StartWhenAvailable>
    <ExecutionTimeLimit>PT12H</ExecutionTimeLimit>
  </Settings>
  <Actions Context="Author">
    <Exec><Command>{program}</Command><Arguments>{arguments}</Arguments></Exec>
  </Actions>
</Task>
"""


class TaskScheduler(Scheduler):
    """The scheduler that manages a task of the current user in Windows Task Scheduler."""

    name = "windows"
    tool = "schtasks"

    def list_jobs(self) -> dict[str, tuple[str, ...]]:
        listing = self.host.run_tool(["schtasks", "/Query", "/FO", "CSV", "/NH"]).stdout
        labels = re.findall(rf"{LABEL_PREFIX}[\w.-]+", listing)
        return {label: self._read_command(label) for label in labels}

    def is_current(self, job: Job) -> bool:
        text = self.host.read_file(self._get_path(job.label), ENCODING)
        query = ["schtasks", "/Query", "/TN", job.label]
        return text == _render_task(job) and not self.host.run_tool(query).exit_code

    def install(self, job: Job) -> None:
        path = self._get_path(job.label)
        self.host.write_file(path, _render_task(job), ENCODING)
        self.host.require_tool(["schtasks", "/Create", "/TN", job.label, "/XML", path, "/F"])

    def remove(self, label: str) -> None:
        self.host.require_tool(["schtasks", "/Delete", "/TN", label, "/F"])
        self.host.write_file(self._get_path(label), None)

    def list_notes(self) -> list[str]:
        return ["syncing stops when you log out"]

    def describe_log(self, job: Job) -> str:
        return os.path.join(job.home, "peers", "*", "log", "peer.jsonl")

    def _get_path(self, label: str) -> str:
        return os.path.join(self.host.config_directory, f"{label}.xml")

    def _read_command(self, label: str) -> tuple[str, ...]:
        text = self.host.read_file(self._get_path(label), ENCODING)
        text = text or self.host.run_tool(["schtasks", "/Query", "/TN", label, "/XML"]).stdout
        try:
            task = ElementTree.fromstring(text)
        except ElementTree.ParseError, ValueError:
            return ()
        words = re.findall(r'"[^"]*"|\S+', task.findtext(".//{*}Arguments", ""))
        return (task.findtext(".//{*}Command", ""), *(word.strip('"') for word in words))


def _render_task(job: Job) -> str:
    return _TASK.format(
        description=DESCRIPTION,
        minutes=INTERVAL_MINUTES,
        program=escape(_prefer_pythonw(job.command[0])),
        arguments=escape(subprocess.list2cmdline(job.command[1:])),
    )


def _prefer_pythonw(program: str) -> str:
    """Return `pythonw.exe` if it is next to `python.exe`, so that ticks open no console window."""
    folder, name = os.path.split(program)
    pythonw = os.path.join(folder, "pythonw.exe")
    return pythonw if name.lower() == "python.exe" and os.path.exists(pythonw) else program
