"""Guest program that runs five peers on two mounts and prints one line of JSON for the host.

Usage: `python -m tests.drives.guest MOUNT_A MOUNT_B CACHE_DELAY_SECONDS`
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from tests.drives import request_counts, smb
from tests.drives.process_cluster import (
    SUCCESS,
    SUCCESS_OR_SHARE_FAILED,
    ProcessCluster,
    encode_result,
    run_delivery_scenario,
    run_hung_server_scenario,
    run_open_files_scenario,
)

RESULT_PREFIX = "DRIVE "


def main() -> None:
    *mounts, cache_delay_s = sys.argv[1:]
    os.environ["PEER_CHECKS_DISK_WARN_PERCENT"] = "0"  # The VM's disks are always nearly full.
    base = Path(tempfile.mkdtemp(prefix="cluster-"))
    stalls = int(os.environ.get("STALLS", "0"))  # The number of server stalls to tolerate.
    exit_codes = SUCCESS_OR_SHARE_FAILED if stalls else SUCCESS
    mount_paths = [Path(mount) for mount in mounts]
    cluster = ProcessCluster(
        base, mount_paths, cache_delay_s=float(cache_delay_s), exit_codes=exit_codes, warm=False
    )
    summary = run_delivery_scenario(cluster)
    if request_counts.read_total() is not None:
        summary += f"; {cluster.check_request_counts()}"
    assert cluster.failed_ticks <= stalls, cluster.problems
    summary += f"; {run_open_files_scenario(cluster)}"
    if "SMB" in os.environ:
        open_file = smb.make_opener(os.environ["SMB"])
        summary += f"; {run_open_files_scenario(cluster, open_file, ' by another SMB session')}"
    if "FREEZE" in os.environ:
        stop, resume = (partial(_run_shell, os.environ[name]) for name in ("FREEZE", "THAW"))
        summary += f"; {run_hung_server_scenario(cluster, stop, resume)}"
    print(RESULT_PREFIX + encode_result(cluster, summary), flush=True)


def _run_shell(command: str) -> None:
    subprocess.run(["sh", "-c", command], check=True)


if __name__ == "__main__":
    main()
