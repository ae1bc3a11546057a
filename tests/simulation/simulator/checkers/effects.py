"""Checkers for the effects of processed items and for automatic replies."""

from __future__ import annotations

from typing import Any

from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.parsing import strip_cluster

MAX_DEPTH = 4
HOURLY_REPLY_LIMIT = 20


class EffectsChecker(Checker):
    """Check that every processed item had the effects that its kind requires in that home.

    - An insight is indexed under its topics, and an opinion is linked to its
      target. An alert opens a problem, or resolves one if it is the author's all-clear.
    - A question gets at most one answer from a peer, and only if that peer has an insight on its
      subject. If all peers were asked, only the insight's author answers. The author must answer,
      unless the insight was withdrawn or disputed, or the asker was revoked.

    After 20 automatic messages to one recipient, or 20 questions from one author, a missing reply
    is tolerated because the hourly rate limit may apply. Replies from peers with custom handlers
    are not checked.
    """

    name = "effects"

    def on_item_processed(self, instance: Instance, item_id: str) -> None:
        """Check that processing an item stored the data and sent the replies that it should."""
        if not instance.honest:
            return
        row = instance.home.db.read_one(
            "SELECT kind, author, audience FROM item WHERE id = ? AND is_local = 0", item_id
        )
        if row is None:
            self.fail(
                instance.name, f"wrongly processed item {item_id[:8]}, which is not in its home"
            )
        kind, author, audience = row
        item = instance.read_item(item_id)
        if kind == "insight":
            self._check_insight(instance, item_id, item)
        elif kind in ("endorsement", "dispute") and item.get("re"):
            condition = "target = ? AND source = (SELECT row_id FROM node WHERE id = ?)"
            self._require_row(instance, item_id, "edge", condition, item["re"], item_id)
        elif kind == "alert":
            self._check_alert(instance, item_id, author, audience, item)
        elif kind == "question" and not instance.has_custom_handlers:
            self._check_question(instance, item_id, author, audience, item)

    def _check_insight(self, instance: Instance, item_id: str, item: dict[str, Any]) -> None:
        self._require_row(instance, item_id, "node", "id = ?", item_id)
        for topic in item["body"].get("topics", ()):
            condition = "topic = ? AND node_row_id = (SELECT row_id FROM node WHERE id = ?)"
            self._require_row(instance, item_id, "node_topic", condition, topic, item_id)

    def _check_alert(
        self, instance: Instance, item_id: str, author: str, audience: str, item: dict[str, Any]
    ) -> None:
        if audience != "all" and not item.get("re"):
            # A direct alert joins the open problem of an earlier one with the same text.
            condition = (
                "kind = 'message' AND author = ? AND (subject = ? OR resolved_at IS NULL AND"
                " subject IN (SELECT id FROM item"
                " WHERE json_extract(CAST(data AS TEXT), '$.body.text') = ?))"
            )
            text = item["body"]["text"]
            self._require_row(instance, item_id, "problem", condition, author, item_id, text)
            return
        condition = "kind = 'message' AND author = ? AND subject = ?"
        if item["body"].get("severity") != "info" or not item.get("re"):
            # A repeated alert is stored under the id of its author's first alert.
            original_author = instance.home.db.read_one(
                "SELECT author FROM item WHERE id = ?", item.get("re")
            )
            first_id = (
                item["re"] if item.get("re") and original_author in (None, (author,)) else item_id
            )
            self._require_row(instance, item_id, "problem", condition, author, first_id)
            return
        query = f"SELECT 1 FROM problem WHERE {condition} AND resolved_at IS NULL"
        if instance.home.db.read_one(query, author, item["re"]) is not None:
            self.fail(
                instance.name,
                f"failed to close an alert's problem after processing the all-clear {item_id[:8]}",
            )

    def _check_question(
        self, instance: Instance, item_id: str, author: str, audience: str, item: dict[str, Any]
    ) -> None:
        """Fail if a question was answered without a suitable insight, or ignored despite one."""
        own_address = instance.identity.address
        from_user = not item.get("auto") or (
            audience == own_address and not item["body"].get("asker")
        )
        may_answer = from_user and item.get("depth", 0) < MAX_DEPTH
        subject = item["body"].get("text", "").removeprefix("what is ")
        matches = self._list_insights(instance, subject) if may_answer and subject else {}
        authors = set(matches.values()) - {author}
        has_answer = own_address in authors or (audience == own_address and bool(authors))
        answers = self._count_automatic_items(instance, "re", item_id)
        if answers > has_answer:
            self.fail(
                instance.name,
                f"wrongly answered question {item_id[:8]} without any knowledge that matches it",
            )
        rate_usage = max(
            self._count_automatic_items(instance, "audience", author),
            self._count_recent_questions(instance, author),
        )
        must_answer = (
            list(matches.values()) == [own_address]
            and self._is_unchallenged(instance, next(iter(matches)))
            and any(member.identity.address == author for member in self.world.list_members())
        )
        if must_answer and not answers and rate_usage < HOURLY_REPLY_LIMIT:
            self.fail(
                instance.name,
                f"has matching knowledge but failed to answer question {item_id[:8]} from "
                f"{strip_cluster(author)}",
            )

    def _list_insights(self, instance: Instance, subject: str) -> dict[str, str]:
        """Return the author of each public insight on a subject in a home, by id.

        Insights that await approval or were denied do not count as published.
        """
        rows = instance.home.db.read(
            "SELECT id, author FROM node WHERE kind = 'insight' AND audience = 'all'"
            " AND instr(CAST(data AS TEXT), ?) AND NOT EXISTS (SELECT 1 FROM item"
            " WHERE item.id = node.id AND item.state IN ('held', 'dropped'))",
            f"is about {subject}",
        )
        return {row[0]: row[1] for row in rows}

    def _is_unchallenged(self, instance: Instance, item_id: str) -> bool:
        """Return whether a home wrote an insight itself, and no item refutes or withdraws it."""
        db = instance.home.db
        is_own = db.read_one("SELECT 1 FROM item WHERE id = ? AND is_local = 1", item_id)
        challenge = db.read_one(
            "SELECT 1 FROM edge WHERE target = ? AND link IN ('refutes', 'retracts', 'supersedes')",
            item_id,
        )
        return is_own is not None and challenge is None

    def _require_row(
        self, instance: Instance, item_id: str, table: str, condition: str, *values: str
    ) -> None:
        if instance.home.db.read_one(f"SELECT 1 FROM {table} WHERE {condition}", *values) is None:
            self.fail(
                instance.name,
                f"processed item {item_id[:8]}, but failed to store its row in table {table}",
            )

    def _count_recent_questions(self, instance: Instance, author: str) -> int:
        """Count an author's questions among the last 400 processed items."""
        rows = instance.home.db.read(
            "SELECT author, kind FROM item WHERE is_local = 0 AND state = 'processed'"
            " ORDER BY row_id DESC LIMIT 400"
        )
        return sum(item_author == author and kind == "question" for item_author, kind in rows)

    def _count_automatic_items(self, instance: Instance, field: str, value: str) -> int:
        """Count recent automatic items whose "audience" or "re" field has this value."""
        rows = instance.home.db.read(
            "SELECT audience, id FROM item WHERE is_local = 1 AND auto = 1 ORDER BY row_id DESC"
            " LIMIT 400"
        )
        if field == "audience":
            return sum(audience == value for audience, _ in rows)
        return sum(instance.read_item(item_id).get("re") == value for _, item_id in rows)


class TerminationChecker(Checker):
    """Check that a chain of automatic questions and answers ends, whatever the handlers do."""

    name = "termination"

    def on_run_end(self) -> None:
        """Check that an automatic question got only answers, and an automatic answer no reply."""
        for instance in self.world.list_honest_members():
            rows = instance.home.db.read(
                "SELECT reply.kind, parent.kind FROM item AS reply JOIN item AS parent"
                " ON parent.id = json_extract(CAST(reply.data AS TEXT), '$.re')"
                " WHERE reply.is_local = 1 AND reply.auto = 1 AND parent.auto = 1"
                " AND reply.kind IN ('question', 'answer') ORDER BY reply.row_id"
            )
            for kind, parent in rows:
                if kind == "question" or parent == "answer":
                    self.fail(instance.name, f"an automatic {parent} caused an automatic {kind}")
