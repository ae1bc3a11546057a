"""Two Syncthing instances that synchronize two folders over 127.0.0.1, without discovery."""

from __future__ import annotations

import json
import os
import urllib.error
import urllib.request
from dataclasses import dataclass
from pathlib import Path

from tests.drives.mounts import Mounts, require_program, run_command
from tests.support.polling import wait_until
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

    def is_connected(self) -> bool:
        """Return whether this instance is connected to the other one."""
        response = self.call_api("system/connections")
        if not isinstance(response, dict):
            return False
        return any(connection["connected"] for connection in response["connections"].values())


def start_pair(mounts: Mounts) -> tuple[Instance, Instance]:
    """Start two instances and wait until they are connected."""
    executable = require_program("syncthing", "syncthing")
    instances = (
        _create_instance(mounts, executable, "A"),
        _create_instance(mounts, executable, "B"),
    )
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
        mounts.start(
            executable,
            f"--home={instance.home}",
            "--no-browser",
            "--no-restart",
            "--no-upgrade",
            env={"HOME": str(instance.home), "STNOUPGRADE": "1", "GOMAXPROCS": "1"},
        )
    wait_until(
        lambda: all(instance.is_connected() for instance in instances), "two connected instances"
    )
    return instances


def disconnect(instances: tuple[Instance, Instance]) -> None:
    """Pause both instances and wait until they are disconnected."""
    for instance in instances:
        assert instance.call_api("system/pause", "POST") is not None
    wait_until(lambda: not any(instance.is_connected() for instance in instances), "a partition")


def reconnect(instances: tuple[Instance, Instance]) -> None:
    """Resume both instances and wait until they are connected."""
    for instance in instances:
        assert instance.call_api("system/resume", "POST") is not None
    wait_until(lambda: all(instance.is_connected() for instance in instances), "a connection")


def list_conflicts(instances: tuple[Instance, Instance]) -> list[str]:
    """Return the relative paths of the conflict copies in both folders."""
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
