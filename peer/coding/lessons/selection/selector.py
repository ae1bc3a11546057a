"""Fit the insights that a situation triggers into a conversation's budgets.

Each trigger has its own budget, so rules cannot use up the room for a lesson. Insights that no
person approved get only a part of it. An insight is shown whole and once, or only by its title.
Sizes are UTF-8 bytes including headings and origins; English text has about four per token.
"""

from __future__ import annotations

import os
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from hashlib import sha256

from peer.coding.lessons.selection import formatting
from peer.coding.lessons.selection.candidates import (
    CandidateFinder,
    PathMatches,
    is_marked_always,
    rank_rule,
)
from peer.coding.lessons.selection.situation import PromptEntry, Selection, Situation, Trigger
from peer.coding.lessons.staleness import FileHistory
from peer.coding.lessons.storage.shown_insights import ShownInsightStore
from peer.coding.lessons.triggers.paths import list_cited_paths
from peer.engines.interface.mentions import measure_escaped_bytes
from peer.home.local_peer import LocalPeer
from peer.home.untrusted import quote_untrusted
from peer.knowledge.insights.beliefs import ID_CHARS
from peer.knowledge.insights.curation.caveats import (
    append_caveats,
    describe_objection,
    list_caveats,
)
from peer.knowledge.insights.disputes import Disputes
from peer.knowledge.insights.relevance import MAX_TEXT_CHARS, RelevantInsight
from peer.knowledge.settings import MEMORY
from soma_protocol.records import replace

# The budgets of one conversation.
START_BYTES = 8_200
LESSON_BYTES = 1_500  # The part of the start that rules leave to other insights.
FILE_NOTE_BYTES = 4_000  # For approved notes on files, and as much again for others.
SCOPE_BYTES = 4_500  # For the rules with the same globs.
ALL_SCOPES_BYTES = 7_500
LOOSE_MATCH_BYTES = 3_000  # Once prompts have added this much, only close matches follow.
PROMPT_BYTES = 12_000
TITLE_BYTES = 400  # For each trigger.
# The limits of one selection. Errors have no other, so that their lessons always arrive.
MATCH_BYTES = 4_500
UNAPPROVED_BYTES = 3_000


def select_insights(peer: LocalPeer, situation: Situation) -> Selection:
    """Return the insights to add to a conversation. Pass them to `record_shown` afterwards."""
    if peer.settings[MEMORY].inject == "no":
        return Selection()
    finder = CandidateFinder(peer, situation)
    builder = _SelectionBuilder(peer, situation)
    for output in (situation.error, situation.prompt):
        builder.add_titles(builder.add(finder.match_error(output), "error", MATCH_BYTES), "error")
    if situation.is_start:
        _add_opening(builder, finder.list_opening(), is_task=situation.is_task)
    if situation.prompt:
        close, loose = finder.match_words(situation.prompt)
        close = _put_objectors_first(Disputes(peer, situation.readers), close)
        room = min(MATCH_BYTES, PROMPT_BYTES - builder.spent["prompt"])
        builder.add_titles(builder.add(close, "prompt", room), "prompt")
        builder.add(loose, "prompt", LOOSE_MATCH_BYTES - builder.spent["prompt"])
    paths = [*situation.paths, *list_cited_paths(situation.prompt[:MAX_TEXT_CHARS])]
    root, directory = situation.root, situation.directory
    if situation.is_start and root and directory.startswith(root + os.sep):
        paths.append(directory[len(root) + 1 :].replace(os.sep, "/"))
    _add_path_matches(builder, finder.match_paths(paths))
    return builder.build()


def record_shown(peer: LocalPeer, situation: Situation, selection: Selection) -> None:
    """Remember that a conversation has seen a selection, and charge its budgets."""
    if not (situation.conversation and selection.text):
        return
    store = peer.home[ShownInsightStore]
    now_ms = peer.clock.wall_ms()
    with peer.home.db.atomic():
        keys = [key for entry in (*selection.entries, *selection.omitted) for key in entry.keys]
        store.add(situation.conversation, keys, now_ms)
        for entry in (*selection.entries, *selection.omitted):
            store.charge(situation.conversation, entry.keys[0], entry.budget, entry.size)


def _put_objectors_first(
    disputes: Disputes, matches: Sequence[RelevantInsight]
) -> list[RelevantInsight]:
    """Order matches as every ranking is ordered. Each one already has its correction with it."""
    by_id = {match.id: match for match in matches}
    nodes = disputes.put_corrections_first([match.node for match in matches], lambda node: ())
    return [by_id[node.id] for node in nodes]


def _add_opening(
    builder: _SelectionBuilder, insights: Sequence[RelevantInsight], *, is_task: bool
) -> None:
    """Add the conventions and a few lessons, and the other insights if they all fit."""
    insights = [
        insight.correction if insight.correction and insight.correction.is_approved else insight
        for insight in insights
    ]
    # The lesson of an error is worth most at the moment when the error occurs.
    insights = [insight for insight in insights if not _waits_for_error(insight)]
    general = [insight for insight in insights if not insight.globs]
    rules = sorted((insight for insight in general if insight.is_approved), key=rank_rule)
    lessons = [insight for insight in general if not insight.is_approved]
    builder.add(lessons, "start", LESSON_BYTES - builder.spent["start"])
    omitted = builder.add(rules, "start", START_BYTES - builder.spent["start"])
    builder.add_titles(omitted, "start")
    if sum(len(insight.text.encode()) for insight in insights) > START_BYTES:
        # An engine may report no tool calls, so a task also gets rules for paths in advance.
        scoped = [
            insight for insight in insights if is_task and insight.globs and insight.is_approved
        ]
        # An unapproved rule gets only the room that approved ones leave.
        insights = [insight for insight in lessons if is_marked_always(insight)]
        insights += sorted(scoped, key=rank_rule)
    builder.add(insights, "start", START_BYTES - builder.spent["start"])


def _add_path_matches(builder: _SelectionBuilder, matches: PathMatches) -> None:
    spent = builder.spent
    for budget, insights in (("file notes", matches.notes), ("file lessons", matches.lessons)):
        builder.add_titles(
            builder.add(insights, "path", FILE_NOTE_BYTES - spent[budget], budget), "path"
        )
    for rule in matches.rules:
        budget = f"scope {digest_text('', rule.globs)}"
        total = sum(size for name, size in spent.items() if name.startswith("scope "))
        room = min(SCOPE_BYTES - spent[budget], ALL_SCOPES_BYTES - total)
        builder.add_titles(builder.add([rule], "path", room, budget), "path")


def _waits_for_error(insight: RelevantInsight) -> bool:
    triggers = insight.body.triggers
    return bool(triggers and triggers.errors and not (triggers.always and insight.is_approved))


class _SelectionBuilder:
    """Collects the entries that a conversation has not seen, within the limits of one selection.

    Attributes:
        spent: The bytes that the conversation has used of each budget, including these entries.
    """

    def __init__(self, peer: LocalPeer, situation: Situation) -> None:
        self._now_ms = peer.clock.wall_ms()
        store = peer.home[ShownInsightStore]
        self._situation = situation
        self._annotator = Annotator(peer, situation)
        self._seen = store.list_digests(situation.conversation)
        self._entries: list[PromptEntry] = []
        self._omitted: list[tuple[RelevantInsight, Trigger]] = []
        self.spent = Counter(store.sum_sizes(situation.conversation))

    def add(
        self,
        insights: Iterable[RelevantInsight],
        trigger: Trigger,
        max_bytes: int,
        budget: str = "",
    ) -> list[RelevantInsight]:
        """Add each unseen insight that still fits into `max_bytes`, and return the others.

        They are charged to `budget`, which defaults to the trigger's name.
        """
        budget = budget or trigger
        limit = self.spent[budget] + max_bytes
        omitted = []
        queue = deque(insights)
        while queue:
            insight = queue.popleft()
            entries = self._build_entries(insight, limit - self.spent[budget])
            if entries is None or (entries and not self._append(entries, budget, limit)):
                omitted.append(insight.correction or insight)
            elif insight.correction:  # It is still unseen if it is only an agent's proposal.
                queue.append(insight.correction)
        return omitted

    def add_titles(self, insights: Iterable[RelevantInsight], trigger: Trigger) -> None:
        """List the titles of insights, as far as room is left at the end."""
        self._omitted += [(insight, trigger) for insight in insights]

    def build(self) -> Selection:
        """Return the selection, with the parts of each imported file in their original order."""
        titles: list[PromptEntry] = []
        for insight, trigger in sorted(self._omitted, key=lambda pair: pair[1] == "start"):
            key = digest_text(f"title {formatting.extract_title(insight) or insight.id}")
            line = formatting.format_title(insight)
            budget = f"{trigger} titles"
            title = PromptEntry(insight, False, line, (key,), budget, len(line.encode()) + 1)
            if (
                self.spent[budget] + title.size <= TITLE_BYTES
                and self._seen.isdisjoint([key, digest_text(insight.text)])
                and self._measure(self._entries, [*titles, title]) <= self._situation.max_bytes
            ):
                titles.append(title)
                self.spent[budget] += title.size
                self._seen.add(key)
        return Selection(self._format(self._entries, titles), tuple(self._entries), tuple(titles))

    def _append(self, entries: Sequence[PromptEntry], budget: str, limit: int) -> bool:
        """Add all of the entries or none, and return whether they were added."""
        # Warnings take a search, which is wasted on entries that are too large even without them.
        combined = self._combine(entries, budget, limit) and self._combine(
            list(map(self._annotator.add_caveats, entries)), budget, limit
        )
        if not combined:
            return False
        self.spent[budget] += sum(entry.size for entry in combined[len(self._entries) :])
        self._entries = combined
        self._seen.update(key for entry in entries for key in entry.keys)
        return True

    def _combine(
        self, entries: Sequence[PromptEntry], budget: str, limit: int
    ) -> list[PromptEntry]:
        """Return the present entries and the new ones with their sizes, or none if too large."""
        combined = list(self._entries)
        before = total = self._measure(combined)
        for entry in entries:
            size = self._measure([*combined, entry]) - total
            combined.append(replace(entry, budget=budget, size=size))
            total += size
        spent = self.spent[budget] + total - before
        unapproved = sum(
            entry.size
            for entry in combined
            if entry.budget == budget and not entry.insight.is_approved
        )
        if spent > limit or unapproved > UNAPPROVED_BYTES or total > self._situation.max_bytes:
            return []
        return combined

    def _format(self, entries: Sequence[PromptEntry], titles: Sequence[PromptEntry]) -> str:
        ordered = sorted(entries, key=_get_file_order)
        return formatting.format_selection(ordered, titles, self._situation.closing)

    def _measure(self, entries: Sequence[PromptEntry], titles: Sequence[PromptEntry] = ()) -> int:
        return measure_escaped_bytes(self._format(entries, titles))

    def _build_entries(self, insight: RelevantInsight, max_bytes: int) -> list[PromptEntry] | None:
        """Return the unseen entries that must be shown together, or None if they cannot fit."""
        correction = insight.correction
        if self._has_seen(insight) and (correction is None or self._has_seen(correction)):
            return []
        if len(insight.text.strip()) > max_bytes:
            return None
        if correction is None:
            return [self._build_entry(insight)]
        correction_id = correction.id[:ID_CHARS]
        if insight.is_approved and not correction.is_approved:
            # An agent's correction neither takes the rule's place nor keeps it from being shown.
            mark = f"for which {correction_id} proposes an unreviewed correction"
            return [] if self._has_seen(insight) else [self._build_entry(insight, mark)]
        if self._has_seen(correction):
            return []
        replaced = self._build_entry(insight, f"corrected by {correction_id} above")
        return [
            self._build_entry(correction, f"which corrects {insight.id[:ID_CHARS]}"),
            replace(replaced, is_convention=False),
        ]

    def _build_entry(self, insight: RelevantInsight, *marks: str) -> PromptEntry:
        situation = self._situation
        keys = (digest_text(insight.text, insight.globs), digest_text(insight.text))
        if digest_text(insight.text) in self._seen and not marks:
            text = formatting.format_further_scope(insight)
        else:
            text = formatting.format_insight(
                insight, situation.scope.repository, marks, self._now_ms
            )
        return PromptEntry(insight, insight.is_approved, text, keys)

    def _has_seen(self, insight: RelevantInsight) -> bool:
        """Return whether an insight's text was shown for all files, or for the same ones."""
        return any(digest_text(insight.text, globs) in self._seen for globs in ((), insight.globs))


def _get_file_order(entry: PromptEntry) -> tuple[str, int]:
    source = entry.insight.body.source
    if source is None or not entry.is_convention:
        return "", 0
    return source.path or source.digest or "", source.position


def digest_text(text: str, globs: Sequence[str] | None = None) -> str:
    """Return the key of a text in any scope, or for some paths. No globs mean all paths."""
    scope = None if globs is None else sorted(globs)
    return sha256(ascii((text.split(), scope)).encode()).hexdigest()[:32]


class Annotator:
    """Checks the entries of one selection for objections and removed paths."""

    def __init__(self, peer: LocalPeer, situation: Situation) -> None:
        self._disputes = Disputes(peer, situation.readers)
        self._history = situation.history
        if situation.root and not situation.is_task:
            self._history = FileHistory(situation.root, repository=situation.scope.repository)

    def add_caveats(self, entry: PromptEntry) -> PromptEntry:
        """Return an entry with its warnings."""
        node = entry.insight.node
        objections = self._disputes.list_objections(node, entry.insight.ids)
        lines = [entry.text, *(quote_untrusted(describe_objection(row)) for row in objections)]
        caveats = list_caveats(node, self._history)
        return replace(entry, text=append_caveats("\n".join(lines), node.id, caveats))
