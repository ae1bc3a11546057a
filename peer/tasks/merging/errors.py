"""The reasons for which tasks cannot be merged."""

from __future__ import annotations

from peer.tasks.workspace.runner import CheckBlockedError
from soma_protocol.errors import SomaError


class MergeError(SomaError):
    """The tasks cannot be merged, and nothing was changed.

    Attributes:
        check_output: The untrusted output of the check or hook that failed, or "".
        can_rebase: Whether `peer task rebase` is a way forward.
        can_skip_recheck: Whether the reports of other coordinators could replace the checks.
        can_skip_hook: Whether the `commit-msg` hook has stopped the merge.
    """

    check_output = ""
    can_rebase = False
    can_skip_recheck = False
    can_skip_hook = False


class MergeBlockedError(MergeError, CheckBlockedError):
    """The tasks cannot be merged, because a necessary check cannot run on this machine."""
