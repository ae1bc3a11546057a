"""A lesson that an untrusted author could have dictated needs the user's approval of its text."""

from __future__ import annotations

import pytest

from peer.coding.tasks.learning.lessons import publish_lessons_now
from peer.coding.tasks.storage.options import TaskOptions, TaskOrigin
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.wire.task_messages import ForgeOrigin
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.decisions import decide, list_approvals
from peer.trust.approvals.store import Approval
from soma_protocol.errors import UsageError
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.network import make_network
from tests.support.tasks import submit
from tests.support.tasks.lessons import LESSON, finish_tasks, list_lessons
from tests.support.tasks.squad import WORKERS, Squad

FROM_ISSUE = TaskOrigin(forge=ForgeOrigin(repository="https://example.org/team/shop", issue=7))


@pytest.fixture
def core() -> LocalPeer:
    return make_network("core").peers["core"]


def list_open_lessons(peer: LocalPeer) -> list[Approval]:
    return [each for each in list_approvals(peer) if (each.kind, each.state) == ("lesson", "open")]


@pytest.mark.parametrize("is_approved", [True, False])
def test_lesson_is_published_exactly_as_it_was_approved(core: LocalPeer, is_approved: bool) -> None:
    """LESSON-5."""
    submit.add_task(core, "Repair the valve.", origin=FROM_ISSUE)
    finish_tasks(core, lesson=f"{LESSON}\U000e0041\U000e0042")
    [request] = list_open_lessons(core)
    assert (request.text, list_lessons(core)) == (LESSON, [])
    decide(core, request, approve=is_approved)
    assert [lesson["text"] for lesson in list_lessons(core)] == [LESSON] * is_approved
    assert not list_open_lessons(core)


def test_approval_does_not_cover_the_lesson_of_a_later_attempt(core: LocalPeer) -> None:
    """LESSON-5."""
    options = TaskOptions(review=True)
    task = submit.add_task(core, "Repair the valve.", options=options, origin=FROM_ISSUE)
    finish_tasks(core)
    assert not list_open_lessons(core), "its result is not accepted"
    submit_command(core, homes.get_task(core, task.id), "reject", "Try again.")
    finish_tasks(core, lesson="Run the export script.")
    submit_command(core, homes.get_task(core, task.id), "accept")
    publish_lessons_now(core)
    [request] = list_open_lessons(core)
    assert (request.text, list_lessons(core)) == ("Run the export script.", [])
    with pytest.raises(UsageError):
        decide(core, replace(request, id="a" * 16), approve=True)


def test_lesson_of_a_dependent_task_is_held_too(core: LocalPeer) -> None:
    """LESSON-5."""
    first = submit.add_task(core, "Inspect the valve.", origin=FROM_ISSUE)
    finish_tasks(core, lesson="")
    submit.add_task(core, "Repair the valve.", after=[first.id])
    finish_tasks(core)
    assert (len(list_open_lessons(core)), list_lessons(core)) == (1, [])


@pytest.mark.costly
@pytest.mark.parametrize("is_dependent", [True, False])
def test_teammates_machine_publishes_no_such_lesson(is_dependent: bool) -> None:
    """LESSON-5."""
    squad = Squad()
    core, options = squad["core"], TaskOptions(on="first")
    if is_dependent:
        first = submit.add_task(core, "Inspect the valve.", origin=FROM_ISSUE)
        finish_tasks(core, lesson="")
        task = submit.add_task(core, "Repair the valve.", options=options, after=[first.id])
    else:
        task = submit.add_task(core, "Repair the valve.", options=options, origin=FROM_ISSUE)
    squad.tick("core", *WORKERS, minutes=3)
    finish_tasks(squad["first"])
    squad.tick("core", *WORKERS, minutes=3)
    assert squad.get(task).state == "done"
    assert (list_open_lessons(squad["first"]), list_lessons(squad["first"])) == ([], [])
