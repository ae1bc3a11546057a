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

from peer.engines.environment import apply_user_environment
from peer.home.shared_folder import open_share
from peer.home.storage.paths import get_home_root, read_identity, write_private
from peer.home.version import python_command
from peer.service.scheduling.host import Host, SchedulerError
from peer.service.scheduling.job import Job
from peer.service.scheduling.launchd import Launchd
from peer.service.scheduling.service import wait_until
from soma_protocol.errors import SomaError
from soma_registry import steward_documents

TIMEOUT_S = 45  # The job is blocked until the user has answered a permission dialog.


def find_access_problem(job: Job, folder: str) -> str | None:
    """Return why a job could not read the shared folder of the peer in `folder`, or None."""
    with tempfile.TemporaryDirectory(dir=folder, ignore_cleanup_errors=True) as directory:
        report_path = os.path.join(directory, "report.json")
        # launchd frees a label only some time after `bootout`, so each run needs its own.
        label = f"{job.label}.{os.path.basename(directory)}"
        command = (*python_command(__name__), folder, report_path)
        try:
            with Launchd(Host(os.environ)).run_once(Job(label, command, job.home), directory):
                has_report = wait_until(lambda: os.path.exists(report_path), TIMEOUT_S * 1000)
        except SchedulerError as error:
            return f"cannot test the job's access to the shared folder: {error}"
        if not has_report:
            return (
                f"a test job did not read the shared folder within {TIMEOUT_S} s; see {job.log}, "
                f"check the connection and answer any permission dialog. {_explain_privacy()}"
            )
        with open(report_path, "rb") as file:
            problem: str | None = json.load(file)
    return problem


def _explain_privacy() -> str:
    return (
        "macOS does not give a job your terminal's permissions: in System Settings > Privacy & "
        f"Security, allow {os.path.realpath(sys.executable)} under Files & Folders or Full Disk "
        "Access, then run `peer config schedule 5m`. Or keep `peer run` open in a terminal"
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
    apply_user_environment(get_home_root(sys.argv[1]))
    write_private(sys.argv[2], json.dumps(_try_reading_share(sys.argv[1])).encode())
