"""The tasks that the autonomy of version 0.4 has left in a home load, but never start."""

from __future__ import annotations

import json

import pytest

from peer.extensions.tasks.policy.permissions import authorize_start
from tests.support.homes import tasks as homes
from tests.support.network import make_network
from tests.support.tasks.network import start_task


@pytest.mark.parametrize(
    ("origin", "may_start"),
    [
        ({"question_id": "a" * 26}, False),
        ({"proposal_id": "a" * 26, "autonomous": True}, False),
        ({"by_agent": True, "autonomous": True, "risky": True}, False),
        ({"by_agent": True}, True),
    ],
)
def test_answer_vote_or_goal_fails_instead_of_running_with_the_users_rights(
    origin: dict[str, object], may_start: bool
) -> None:
    core = make_network("core").peers["core"]
    task = start_task(core)
    homes.store_task_origin(core, task, json.dumps(origin))
    assert authorize_start(core, homes.get_task(core, task.id)) is may_start
    assert homes.get_task(core, task.id).state == ("running" if may_start else "failed")
