"""Debian's real cron daemon reads the generated crontab and runs a tick.

The daemon runs as root in its own namespaces, with an empty spool, system tables and PID file. No
real crontab is read or changed, and the daemon exits with the test.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network

# Arguments: the test's directory, the heartbeat file, then the `peer` command.
SCRIPT = """
set -eu
base=$1 beat=$2; shift 2
mount --bind "$base/spool" /var/spool/cron/crontabs
mount --bind "$base/run" /run
mount --bind "$base/none" /etc/cron.d
mount --bind "$base/crontab" /etc/crontab
echo '# not ours' | crontab -
"$@" config schedule 5m --scheduler cron --as core
crontab -l >"$base/written"
before=$(cksum <"$beat")
cron -f & daemon=$!
trap 'kill $daemon' EXIT
for second in $(seq 620); do
  [ "$(cksum <"$beat")" = "$before" ] || break
  sleep 1
done
"$@" config schedule never --as core
crontab -l >"$base/left"
"""


def can_unshare() -> bool:
    return (
        os.name == "posix"
        and os.geteuid() == 0
        and all(map(shutil.which, ("cron", "crontab", "unshare")))
        and Path("/etc/debian_version").exists()
        and subprocess.run(
            ["unshare", "--mount", "--pid", "--fork", "mount", "-t", "tmpfs", "none", "/mnt"],
            capture_output=True,
        ).returncode
        == 0
    )


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.skipif(not can_unshare(), reason="needs root, Debian's cron and a mount namespace")
def test_real_cron_daemon_runs_a_scheduled_tick(tmp_path: Path) -> None:
    (tmp_path / "a home with 100% strange's words").mkdir()
    cli: PeerCli = make_network(tmp_path / "a home with 100% strange's words")
    for name in ("run", "none"):
        (tmp_path / name).mkdir()
    (tmp_path / "crontab").touch()
    (tmp_path / "spool").mkdir()
    shutil.chown(tmp_path / "spool", group="crontab")
    (tmp_path / "spool").chmod(0o1730)
    heartbeat = cli.share / "peers" / "core" / "heartbeat.json"
    before = json.loads(heartbeat.read_bytes())
    process = subprocess.run(
        [
            "unshare",
            "--mount",
            "--propagation",
            "private",
            "--pid",
            "--fork",
            "--kill-child",
            "sh",
            "-c",
            SCRIPT,
            "sh",
            tmp_path,
            heartbeat,
            sys.executable,
            "-m",
            "peer",
        ],
        env=cli.environment | {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"},
        capture_output=True,
        text=True,
        timeout=700,
    )
    log = cli.home / "schedule.log"
    assert process.returncode == 0, process.stderr
    assert log.read_text().startswith("core  tick "), process.stderr
    assert heartbeat.read_bytes() != before
    assert (tmp_path / "written").read_text().startswith("# not ours\n# soma-peer-")
    assert (tmp_path / "left").read_text() == "# not ours\n"
