"""Check that a launchd job can read the shared folder.

macOS grants access to network volumes, removable drives, cloud folders and Documents per program.
A command in a terminal uses the terminal's permission, so it proves nothing about a job. Therefore
`find_access_problem` has launchd run this module once, with the interpreter and the settings of the
scheduled job. The job only reads the shared folder, and reports through a file.
"""

from __future__ import annotations

import json
import os
import sys
import tempfile

from peer.kernel.base.clock import sleep_ms
from peer.kernel.base.shared_folder import open_share
from peer.kernel.base.version import python_command
from peer.kernel.storage.paths import get_home_root, read_identity, write_private
from peer.service.scheduling.launchd import Launchd
from peer.service.scheduling.plan import SchedulePlan, SchedulerError
from soma_protocol.errors import SomaError
from soma_registry import steward_documents

TIMEOUT_S = 45  # The job is blocked until the user has answered a permission dialog.
_POLL_INTERVAL_MS = 100


def find_access_problem(launchd: Launchd, plan: SchedulePlan) -> str | None:
    """Return why a plan's job could not read the shared folder and how to fix that, or None."""
    with tempfile.TemporaryDirectory(dir=plan.folder, ignore_cleanup_errors=True) as directory:
        report_path = os.path.join(directory, "report.json")
        command = (*python_command(__name__), plan.folder, report_path)
        try:
            with launchd.run_temporary_job(plan, command, directory):
                has_report = _wait_for_file(report_path)
        except SchedulerError as error:
            return f"cannot test the job's access to the shared folder: {error}"
        if not has_report:
            return (
                f"a test job did not read the shared folder within {TIMEOUT_S} s; see {plan.log}, "
                f"check the connection and answer any permission dialog. {_explain_privacy()}"
            )
        with open(report_path, "rb") as file:
            problem: str | None = json.load(file)
    return problem


def _wait_for_file(path: str) -> bool:
    for _ in range(TIMEOUT_S * 1000 // _POLL_INTERVAL_MS):
        if os.path.exists(path):
            return True
        sleep_ms(_POLL_INTERVAL_MS)
    return False


def _explain_privacy() -> str:
    return (
        "macOS does not give a job your terminal's permissions: in System Settings > Privacy & "
        f"Security, allow {os.path.realpath(sys.executable)} under Files & Folders or Full Disk "
        "Access, then run `peer config schedule install` again. Or keep `peer run` open in a "
        "terminal"
    )


def _try_reading_share(folder: str) -> str | None:
    """Read the shared folder of the identity in `folder`, and describe a failure."""
    try:
        identity = read_identity(folder)
        share = open_share(identity.share, identity.name, home=get_home_root(folder))
        share.list_names("", 1)
        steward_documents.fetch_marker(share)
    except SomaError as error:
        cause = error.__cause__
        if isinstance(cause, PermissionError):
            return (
                f"a launchd job may not read the shared folder ({cause.strerror}). "
                f"{_explain_privacy()}"
            )
        return f"a launchd job cannot read the shared folder: {error}"
    return None


if __name__ == "__main__":
    write_private(sys.argv[2], json.dumps(_try_reading_share(sys.argv[1])).encode())
