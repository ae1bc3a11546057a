"""The approval of a lesson that an untrusted author could have dictated (LESSON-5).

Nothing waits for such a lesson, so `peer approve` lists it, but the user is not notified.
"""

from __future__ import annotations

from collections.abc import Iterator

from peer.coding.tasks.learning.lessons import build_lesson_approval, publish_lessons_now
from peer.coding.tasks.storage.lessons import LessonStore
from peer.coding.tasks.storage.store import TaskStore
from peer.trust.approvals.kinds import ApprovalKind, store_decision
from peer.trust.approvals.store import Approval
from soma_protocol.errors import UsageError


class LessonApprovals(ApprovalKind):
    """The lessons that stay unpublished until the user has read and approved them."""

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the approval of each held lesson whose result is accepted."""
        for lesson in self.peer.home[LessonStore].list_held():
            task = self.peer.home[TaskStore].get_by_row_id(lesson.task_row_id)
            yield build_lesson_approval(self.peer, task, lesson)

    def decide(self, approval: Approval) -> None:
        """Let an approved lesson be published, and delete a denied one."""
        store = self.peer.home[LessonStore]
        with self.peer.home.transaction():
            for lesson in store.list_held():
                task = self.peer.home[TaskStore].get_by_row_id(lesson.task_row_id)
                if build_lesson_approval(self.peer, task, lesson).id == approval.id:
                    break
            else:
                raise UsageError(
                    "this lesson is no longer waiting",
                    "withdraw a published one with `peer knowledge retract ID`",
                )
            if approval.state == "approved":
                store_decision(self.peer, approval)
                store.set_held(lesson, is_held=False)
            else:
                store.delete(lesson)

    def start_work(self) -> None:
        """Publish the approved lesson."""
        publish_lessons_now(self.peer)
