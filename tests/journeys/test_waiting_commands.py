"""A question and its answer pass through the service and the waiting command without any poll."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.journeys.team import Account, add_agent
from tests.support.polling import WAIT_TIMEOUT_S

pytestmark = pytest.mark.integration
WITHOUT_POLLS = """\
from peer.__main__ import main
from peer.bus.mail import replies
from peer.interfaces.terminal import view
replies.POLL_INTERVAL_S = view.PIPE_POLL_INTERVAL_S = 3_600
main()
"""


@pytest.mark.parametrize("has_service", [False, True])
def test_answer_wakes_the_commands_that_wait_for_it(laptop: Account, *, has_service: bool) -> None:
    """RUN-151."""
    add_agent(laptop, "clerk", "--run", "echo At nine.", "--every", "never")
    if has_service:
        laptop("config", "set", "run.watch", "polling")  # As on a network drive.
        laptop("config", "set", "run.poll_s", "3600")
        laptop.start_daemon()
    for arguments in (("send", "clerk", "When?", "--wait", "answer"), ("chat", "clerk")):
        result = subprocess.run(
            [sys.executable, "-c", WITHOUT_POLLS, *arguments],
            input="And on Sundays?\n",
            cwd=laptop.base,
            env=laptop.environment,
            capture_output=True,
            check=True,
            text=True,
            timeout=WAIT_TIMEOUT_S,
        )
        assert "At nine." in result.stdout
