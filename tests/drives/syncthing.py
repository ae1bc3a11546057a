"""Syncthing instances that synchronize their folders over 127.0.0.1, without discovery."""

from __future__ import annotations

import json
import os
import urllib.error
import urllib.request
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.drives.mounts import Mounts, require_program, run_command
from tests.support.polling import wait_until
from tests.support.processes import end_processes, find_processes
from tests.support.servers.ports import reserve_port

API_KEY = "only-for-this-test"
CONFIG = """
<configuration version="36">
  <folder id="net" path="{folder}" type="sendReceive" rescanIntervalS="10" fsWatcherEnabled="true"
          fsWatcherDelayS="1">
    {members}
    <minDiskFree unit="">0</minDiskFree>
    <maxConflicts>10</maxConflicts>
  </folder>
  {devices}
  <gui enabled="true" tls="false"><address>127.0.0.1:{gui}</address><apikey>{key}</apikey></gui>
  <options>
    <listenAddress>tcp://127.0.0.1:{port}</listenAddress>
    <globalAnnounceEnabled>false</globalAnnounceEnabled>
    <localAnnounceEnabled>false</localAnnounceEnabled>
    <relaysEnabled>false</relaysEnabled>
    <natEnabled>false</natEnabled>
    <reconnectionIntervalS>1</reconnectionIntervalS>
    <startBrowser>false</startBrowser>
    <urAccepted>-1</urAccepted>
    <autoUpgradeIntervalH>0</autoUpgradeIntervalH>
    <crashReportingEnabled>false</crashReportingEnabled>
  </options>
</configuration>
"""


@dataclass(frozen=True)
class Instance:
    """A Syncthing instance with its folder, configuration directory, ports and device id."""

    folder: Path
    home: Path
    gui: int
    port: int
    device: str

    def call_api(self, path: str, method: str = "GET") -> object:
        """Call the REST API and return the decoded response, or None if it is unreachable."""
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.gui}/rest/{path}",
            method=method,
            headers={"X-API-Key": API_KEY},
        )
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(request, timeout=10) as response:
                text = response.read()
        except urllib.error.URLError, ConnectionError, TimeoutError:
            return None
        return json.loads(text) if text.strip() else {}

    def count_connections(self) -> int:
        """Return the number of other instances to which this one is connected."""
        response = self.call_api("system/connections")
        if not isinstance(response, dict):
            return 0
        return sum(connection["connected"] for connection in response["connections"].values())

    def start(self, mounts: Mounts) -> None:
        """Start the instance's process, without waiting for it."""
        mounts.start(
            require_program("syncthing", "syncthing"),
            f"--home={self.home}",
            "--no-browser",
            "--no-restart",
            "--no-upgrade",
            env={"HOME": str(self.home), "STNOUPGRADE": "1", "GOMAXPROCS": "1"},
        )

    def kill(self) -> None:
        """End the instance's processes as a power cut does."""
        end_processes(lambda: find_processes(f"--home={self.home}"))

    def read_files(self) -> dict[Path, bytes]:
        """Return the content of the folder's files."""
        files = {}
        for file in self.folder.rglob("*"):
            if file.name.startswith(".syncthing."):  # Syncthing never sends its temporary files.
                continue
            with suppress(IsADirectoryError, FileNotFoundError):
                files[file.relative_to(self.folder)] = file.read_bytes()
        return files


def start_instances(mounts: Mounts, names: Sequence[str] = ("A", "B")) -> list[Instance]:
    """Start an instance for each name, and wait until all are connected to each other."""
    executable = require_program("syncthing", "syncthing")
    instances = [_create_instance(mounts, executable, name) for name in names]
    for instance in instances:
        devices = "".join(
            f'<device id="{other.device}" name="{other.folder.name}" compression="never">'
            f"<address>tcp://127.0.0.1:{other.port}</address></device>"
            for other in instances
        )
        members = "".join(f'<device id="{other.device}"></device>' for other in instances)
        text = CONFIG.format(
            folder=instance.folder,
            members=members,
            devices=devices,
            gui=instance.gui,
            port=instance.port,
            key=API_KEY,
        )
        (instance.home / "config.xml").write_text(text)
        instance.start(mounts)
    wait_for_connections(instances)
    return instances


def wait_for_connections(instances: Sequence[Instance]) -> None:
    """Wait until each instance is connected to all the others."""
    wait_until(
        lambda: {instance.count_connections() for instance in instances},
        "connected instances",
        satisfies=lambda counts: counts == {len(instances) - 1},
        timeout_s=120,
    )


def disconnect(instances: Sequence[Instance]) -> None:
    """Cut each of some instances off from all others, and wait until that has happened."""
    for instance in instances:
        assert instance.call_api("system/pause", "POST") is not None
    wait_until(lambda: not any(each.count_connections() for each in instances), "a partition")


def reconnect(instances: Sequence[Instance]) -> None:
    """Resume all instances and wait until they are connected."""
    for instance in instances:
        assert instance.call_api("system/resume", "POST") is not None
    wait_for_connections(instances)


def wait_for_sync(instances: Sequence[Instance]) -> None:
    """Wait until the folders of some connected instances have the same files."""

    def list_differences() -> list[Path]:
        first, *others = (instance.read_files() for instance in instances)
        paths = {path for other in others for path, _ in first.items() ^ other.items()}
        for instance in instances if paths else ():
            instance.call_api("db/scan?folder=net", "POST")
        return sorted(paths)

    wait_until(list_differences, satisfies=lambda paths: not paths, timeout_s=120, interval_s=0.5)


def list_conflicts(instances: Sequence[Instance]) -> list[str]:
    """Return the relative paths of the conflict copies in all folders."""
    return sorted(
        os.path.relpath(file, instance.folder)
        for instance in instances
        for file in instance.folder.rglob("*.sync-conflict-*")
    )


def _create_instance(mounts: Mounts, executable: str, name: str) -> Instance:
    folder = mounts.make_folder(name)
    home = mounts.make_folder(f"{name}-syncthing")
    run_command(
        executable, "generate", f"--home={home}", "--no-default-folder", "--skip-port-probing"
    )
    device = run_command(executable, f"--home={home}", "--device-id").stdout.strip()
    (folder / ".stfolder").mkdir()
    return Instance(folder, home, reserve_port(), reserve_port(), device)
