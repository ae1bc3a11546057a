"""What is processed has the effects that its kind asks for, and no others."""

from __future__ import annotations

from collections import Counter
from typing import Any

import orjson

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.parsing import strip_cluster
from soma_protocol import DAY_MS

MIN_CONFIDENCE = 500
MAX_RANKED_CLAIMS = 30
MAX_DEPTH = 4
HOURLY_REPLY_LIMIT = 20
PLAN_ACTIVE_DAYS = 25  # for so long a plan certainly stands; after 30 it does not


class EffectsChecker(Checker):
    """Whatever is marked processed had the effects that its kind asks for, in that very home.

    A claim or a plan is known under its topics, an opinion of what it is about, an alert is a
    concern (or ends one, as the author's own all-clear). Who asks and can be answered gets one
    answer: from each who was asked by name and knows a claim that is as likely as not among the 30
    that stand best, or, where all were asked, from their author; and who knows nothing writes
    nothing. Who announces what somebody works on already is told so once. Beyond 20 automatic
    messages to one reader, or 20 questions of one author, silence is as good: the hour's allowance
    may be used up. What an agent with handlers of its own says is not held against it.
    """

    def on_item_processed(self, instance: Instance, item_id: str) -> None:
        if not instance.honest:
            return
        row = instance.home.db.read_one(
            "SELECT kind, author, audience FROM item WHERE id = ? AND mine = 0", item_id
        )
        if row is None:
            self.fail(instance.name, f"processed {item_id[:8]}, which its home does not hold")
        kind, author, audience = row
        item = instance.read_item(item_id, audience)
        if kind == "encrypted" and item["kind"] in ("alert", "question"):
            kind = item["kind"]  # nothing else that came encrypted has an effect
        if kind in ("insight", "announcement"):
            self._check_claim(instance, item_id, item)
            if kind == "announcement" and not instance.has_custom_handlers:
                self._check_overlap_notice(instance, item_id, author, audience, item)
        elif kind in ("endorsement", "dispute") and item.get("re"):
            from_it = "target = ? AND source = (SELECT n FROM node WHERE id = ?)"
            self._require_row(instance, item_id, "edge", from_it, item["re"], item_id)
        elif kind == "alert":
            self._check_alert(instance, item_id, author, item)
        elif kind == "question" and not instance.has_custom_handlers:
            self._check_question(instance, item_id, author, audience, item)

    def _check_claim(self, instance: Instance, item_id: str, item: dict[str, Any]) -> None:
        self._require_row(instance, item_id, "node", "id = ?", item_id)
        for topic in item["body"].get("topics", ()):
            of_it = "topic = ? AND node = (SELECT n FROM node WHERE id = ?)"
            self._require_row(instance, item_id, "about", of_it, topic, item_id)

    def _check_alert(
        self, instance: Instance, item_id: str, author: str, item: dict[str, Any]
    ) -> None:
        if item["body"].get("severity") != "info" or not item.get("re"):
            # What is told again stands under the name of what its author told first.
            by = instance.home.db.read_one("SELECT author FROM item WHERE id = ?", item.get("re"))
            first = item["re"] if item.get("re") and by in (None, (author,)) else item_id
            self._require_row(instance, item_id, "concern", "key = ?", f"item:{author}:{first}")
            return
        open_ = "key = ? AND resolved IS NULL"
        key = f"item:{author}:{item['re']}"
        if instance.home.db.read_one(f"SELECT 1 FROM concern WHERE {open_}", key) is not None:
            self.fail(
                instance.name, f"processed the all-clear {item_id[:8]}, and its concern is open"
            )

    def _check_question(
        self, instance: Instance, item_id: str, author: str, audience: str, item: dict[str, Any]
    ) -> None:
        me = instance.identity.address
        typed = not item.get("auto") or (audience == me and not item["body"].get("asker"))
        may = typed and item.get("depth", 0) < MAX_DEPTH
        known = self._list_local_insights(instance, item["body"].get("topics", ())) if may else []
        carried = (
            self._list_forwarded_insights(instance, item["body"].get("topics", ())) if may else []
        )

        def can_tell(claims: list[tuple[str, dict[str, Any]]]) -> bool:
            may_tell = [one for one in claims if one[0] != author and me in (audience, one[0])]
            best = sorted(
                may_tell, key=lambda o: _rank_insight(o[1], is_own=o[0] == me), reverse=True
            )
            return any(
                claim["body"]["confidence"] >= MIN_CONFIDENCE
                for _, claim in best[:MAX_RANKED_CLAIMS]
            )

        # What came from another cluster may have come just after the question.
        knows = can_tell(known + carried)
        answers = self._count_automatic_items(instance, "re", item_id)
        if answers > knows:
            self.fail(instance.name, f"answers question {item_id[:8]} and knows nothing about it")
        enough = max(
            self._count_automatic_items(instance, "audience", author),
            self._count_recent_questions(instance, author),
        )
        if can_tell(known) and not (carried or answers) and enough < HOURLY_REPLY_LIMIT:
            self.fail(
                instance.name,
                f"knows what {strip_cluster(author)} asks in {item_id[:8]}, and is silent",
            )

    def _check_overlap_notice(
        self, instance: Instance, item_id: str, author: str, audience: str, item: dict[str, Any]
    ) -> None:
        """Agents announce in words that are nearly the same: whoever has a plan overlaps."""
        plans = instance.home.db.read(
            "SELECT node.seen FROM node JOIN item ON item.id = node.id WHERE item.mine = 1"
            " AND item.kind = 'announcement' AND item.audience = 'all'"
            " AND item.state NOT IN ('asked', 'dropped') ORDER BY node.seen"
        )
        may = not item.get("auto") and audience == "all" and item.get("depth", 0) < MAX_DEPTH
        told = self._count_automatic_items(instance, "re", item_id)
        if told > (bool(plans) and may):
            self.fail(instance.name, f"answers the plan {item_id[:8]} and has none like it")
        stands = any(seen >= instance.home.state.age_days - PLAN_ACTIVE_DAYS for (seen,) in plans)
        enough = self._count_automatic_items(instance, "audience", author) >= HOURLY_REPLY_LIMIT
        if may and stands and not told and not enough:
            self.fail(
                instance.name,
                f"has a plan like {item_id[:8]} of {strip_cluster(author)}, and is silent",
            )

    def _list_local_insights(
        self, instance: Instance, topics: list[str]
    ) -> list[tuple[str, dict[str, Any]]]:
        """(author, insight) of what everybody may know that it published, or processed before.

        What waits for a steward's yes, or got a no, is not published.
        """
        rows = instance.home.db.read(
            "SELECT id, mine, author, data FROM item WHERE kind = 'insight'"
            " AND audience = 'all' AND state NOT IN ('asked', 'dropped')"
        )
        found = [
            (author, orjson.loads(data))
            for id_, mine, author, data in rows
            if mine or instance.processed[id_]
        ]
        return [one for one in found if {*topics} & {*one[1]["body"].get("topics", ())}]

    def _list_forwarded_insights(
        self, instance: Instance, topics: list[str]
    ) -> list[tuple[str, dict[str, Any]]]:
        """The same of what came from other clusters."""
        if not self.world.linked:
            return []
        rows = instance.home.db.read(
            "SELECT author, data FROM node WHERE kind = 'insight'"
            " AND id IN (SELECT id FROM carried)"
        )
        found = [(author, orjson.loads(data)) for author, data in rows]
        return [one for one in found if {*topics} & {*one[1]["body"].get("topics", ())}]

    def _require_row(
        self, instance: Instance, item_id: str, table: str, where: str, *values: str
    ) -> None:
        if instance.home.db.read_one(f"SELECT 1 FROM {table} WHERE {where}", *values) is None:
            self.fail(instance.name, f"processed {item_id[:8]} without its effect, a {table}")

    def _count_recent_questions(self, instance: Instance, author: str) -> int:
        """How many of the last items processed were questions of this author."""
        rows = instance.home.db.read(
            "SELECT author, kind FROM item WHERE mine = 0 AND state = 'processed' ORDER BY n DESC"
            " LIMIT 400"
        )
        return sum(by == author and kind in ("question", "encrypted") for by, kind in rows)

    def _count_automatic_items(self, instance: Instance, field: str, value: str) -> int:
        rows = instance.home.db.read(
            "SELECT audience, id FROM item WHERE mine = 1 AND auto = 1 ORDER BY n DESC LIMIT 400"
        )
        if field == "audience":
            return sum(audience == value for audience, _ in rows)
        return sum(instance.read_item(id_, audience).get("re") == value for audience, id_ in rows)


def _rank_insight(insight: dict[str, Any], *, is_own: bool) -> tuple[float, int]:
    """What a claim of which nobody says anything is ranked by: support as far as it is certain."""
    stance = insight["body"]["confidence"] / 1000
    worth = 1.0 if is_own else 0.4
    support = worth * stance
    return support * (support + 1) / (worth + 2), insight["at"]


MAX_AUTO_QUESTIONS = 16  # of one home in one conversation
MAX_AUTO_ANSWERS = (
    4 * MAX_AUTO_QUESTIONS
)  # each question is answered, and that goes back up to four times


class TerminationChecker(Checker):
    """What one message causes by itself is bounded, whatever handlers agents have.

    In one conversation a home asks at most 16 questions by itself, none of them four deep, and all
    honest homes together write at most 64 answers for each member.
    """

    def on_run_end(self) -> None:
        answers = Counter[str]()
        for instance in self.world.list_honest_members():
            asked = Counter[str]()
            rows = instance.home.db.read(
                "SELECT thread, kind, depth FROM item WHERE mine = 1 AND auto = 1"
                " AND kind IN ('question', 'answer') ORDER BY n"
            )
            for thread, kind, depth in rows:
                (asked if kind == "question" else answers)[thread] += 1
                if kind == "question" and depth >= MAX_DEPTH:
                    self.fail(instance.name, f"asks by itself, {depth} deep, in {thread[:8]}")
            for thread, count in sorted(asked.items()):
                if count > MAX_AUTO_QUESTIONS:
                    self.fail(instance.name, f"asks {count} times by itself in {thread[:8]}")
        for thread, count in sorted(answers.items()):
            if count > MAX_AUTO_ANSWERS * len(self.world.instances):
                self.fail("", f"{thread[:8]} caused {count} answers")


MAX_MENTOR_REQUESTS = 3
MAX_MENTEES = 3
MENTORING_DAYS = 30


class MentoringChecker(Checker):
    """Newcomers ask few, once each, and hear one answer; what two are to each other, both wrote.

    A home writes by itself at most three `ask`, each to somebody else; an `offer` or `decline` only
    to who asked it, one for each `ask`, and of mentoring nothing else. Who has a mentor asked
    for it and processed its offer; nobody has two, nor more than three mentees.
    """

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        if instance.honest and instance.has_changed(self.name, "mentoring", "item"):
            self._check_messages(instance)
            self._check_relations(instance)

    def _check_messages(self, instance: Instance) -> None:
        mine = self._list_mentoring_items(instance, "mine = 1 AND auto = 1")
        asked = Counter(audience for audience, step, _ in mine if step == "ask")
        if len(asked) > MAX_MENTOR_REQUESTS or any(times > 1 for times in asked.values()):
            self.fail(instance.name, f"asks for a mentor by itself too often: {dict(asked)}")
        heard = self._list_mentoring_items(instance, "mine = 0 AND state = 'processed'")
        asks = {id_ for _, step, id_ in heard if step == "ask"}
        answered = Counter[str]()
        for audience, step, id_ in mine:
            if step == "ask":
                continue
            item = instance.read_item(id_, audience)
            if step not in ("offer", "decline") or item.get("re") not in asks:
                self.fail(
                    instance.name, f"sends {step} to {strip_cluster(audience)}, who did not ask"
                )
            answered[item["re"]] += 1
        if any(times > 1 for times in answered.values()):
            self.fail(instance.name, "answers one ask twice")

    def _check_relations(self, instance: Instance) -> None:
        rows = instance.home.db.read(
            "SELECT peer, role, since_ms FROM mentoring WHERE state = 'active'"
        )
        oldest = self._read_age_ms(instance) - MENTORING_DAYS * DAY_MS
        now = [(peer, role) for peer, role, since in rows if since > oldest]
        mentors = [peer for peer, role in now if role == "mentor"]
        if len(mentors) > 1 or len(now) - len(mentors) > MAX_MENTEES:
            self.fail(instance.name, f"is guided and guides too much: {now}")
        for mentor in mentors:
            offers = self._list_mentoring_items(
                instance, "mine = 0 AND state = 'processed' AND author = ?", mentor
            )
            asked = self._list_mentoring_items(instance, "mine = 1 AND audience = ?", mentor)
            if not any(step == "offer" for _, step, _ in offers):
                self.fail(
                    instance.name, f"is guided by {strip_cluster(mentor)}, who did not offer it"
                )
            if not any(step == "ask" for _, step, _ in asked):
                self.fail(
                    instance.name, f"is guided by {strip_cluster(mentor)}, whom it did not ask"
                )

    def _list_mentoring_items(
        self, instance: Instance, where: str, *values: str
    ) -> list[tuple[str, str, str]]:
        """(audience, step, id) of the messages of mentoring of which this is true."""
        rows = instance.home.db.read(
            "SELECT audience, json_extract(CAST(data AS TEXT), '$.body.step'), id FROM item"
            f" WHERE kind = 'mentoring' AND {where} ORDER BY n",
            *values,
        )
        return [(row[0], row[1], row[2]) for row in rows]

    def _read_age_ms(self, instance: Instance) -> int:
        row: tuple[Any, ...] | None = instance.home.db.read_one(
            "SELECT value FROM self WHERE name = 'lived_ms'"
        )
        return 0 if row is None else int(row[0])
