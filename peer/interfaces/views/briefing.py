"""Build the briefing that lets an agent resume work after losing its context.

Sections are ordered by urgency and fitted into a token budget. Omitted entries are counted, with a
command that shows them. Text from other peers is marked as untrusted and attributed. Changes are
reported relative to the previous briefing, whose cursor the home stores. The shared folder is not
accessed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.hooks import (
    SectionSpec,
    ViewHooks,
)
from peer.interfaces.views.models import BriefingEntry
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.sections import Section
from peer.kernel.base.text import JsonModel, Row, one_line
from peer.kernel.base.untrusted import UNTRUSTED_NOTICE
from peer.kernel.extension_points import list_hooks
from peer.kernel.mail.access import filter_markable, may_read
from peer.kernel.mail.hooks import MailHooks
from peer.kernel.mail.mailbox import Mailbox
from peer.kernel.mail.message import Message
from peer.kernel.storage import state_keys
from peer.kernel.storage.knowledge.graph import KnowledgeNode
from peer.knowledge.insights import models
from peer.knowledge.insights.cursor import decode_cursor, encode_cursor, is_cursor
from peer.knowledge.insights.relevance import build_scope
from peer.knowledge.insights.scope import resolve_repository
from peer.knowledge.insights.trust import filter_trustworthy
from peer.knowledge.insights.visibility import build_owner_beliefs
from peer.knowledge.questions.history import find_closed_ids
from peer.trust.approvals.decisions import list_pending
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import list_own_machines
from peer.trust.policy import Action, allows, list_askers
from peer.trust.stewards.verify import list_signed_goals, list_signed_halts
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Answer, Endorsement, Insight, Question
from soma_protocol.records import record

MIN_BUDGET_TOKENS = 400
MAX_BUDGET_TOKENS = 100_000
FIRST_PASS_ENTRIES = 3  # Every section gets this many before any gets more.
MAX_NEW_ITEMS = 5_000  # Taken from the newest items of each author.
_MAX_OWN_ITEMS = 500
_RECENT_ITEMS = 5
BYTES_PER_TOKEN = 3  # A conservative estimate for UTF-8 text in any language.
_SEPARATOR_BYTES = 2  # At most a comma and a space separate two entries.
_SENT_SECTIONS = ("own_questions", "outbox", "sent")
_INSIGHT_SECTIONS = ("own_insights", "new_insights")
_CHALLENGE_VERBS = {"refutes": "disputed", "supersedes": "superseded", "retracts": "retracted"}

# The most urgent section comes first.
_SECTIONS = (
    SectionSpec("identity", "You are", "peer status"),
    SectionSpec("action_items", "Needs attention", "peer status attention"),
    SectionSpec("unread", "Unread", "peer inbox"),
    SectionSpec("questions", "Questions to you that you have not answered", "peer inbox --all"),
    SectionSpec(
        "challenged",
        "Insights that you rely on and that have been challenged",
        "peer knowledge feed",
    ),
    SectionSpec("announcements", "You are working on", "peer knowledge feed NAME"),
    SectionSpec("approvals", "Waiting for approval", "peer steward approvals"),
    SectionSpec("own_questions", "Your unanswered questions", "peer knowledge feed NAME"),
    SectionSpec("outbox", "Sent but not yet received", "peer message trace"),
    SectionSpec("members", "Membership changes", "peer member list"),
    SectionSpec("sent", "Your last messages", "peer message trace"),
    SectionSpec("own_insights", "Your latest insights", "peer knowledge feed NAME"),
    SectionSpec(
        "new_insights", "New insights from other peers", "peer knowledge search --kind insight"
    ),
)


@record
class BriefingSection(JsonModel):
    """One section of a briefing, the summary that brings a restarted agent up to date.

    Attributes:
        name: A stable identifier for JSON consumers.
        omitted: The number of entries omitted to fit the budget.
        command: The command that lists all entries.
    """

    name: str
    title: str
    entries: tuple[BriefingEntry, ...]
    omitted: int
    command: str

    def lines(self) -> Iterator[str]:
        """Yield the section as text, ending with the count of omitted entries."""
        entries = [entry.to_entry() for entry in self.entries]
        yield from Section(f"{self.title}:", entries, self.omitted, self.command).format_lines()

    def to_json(self) -> Row:
        """Return the section's JSON fields, without the title in order to save tokens."""
        row = JsonModel.to_json(self)
        del row["title"]
        return row


@record
class Briefing(JsonModel):
    """A summary of a peer's identity, open work and recent changes, for a restarted agent.

    Attributes:
        cursor: The position that this briefing covers. Pass it as `since` to get later changes.
        since: The cursor that this briefing started from, or None for the first briefing.
        sections: The sections, most urgent first.
    """

    name: str
    address: str
    cursor: str
    since: str | None
    sections: tuple[BriefingSection, ...]

    def lines(self) -> Iterator[str]:
        """Yield the briefing as text, ending with the cursor for requesting later changes."""
        yield UNTRUSTED_NOTICE
        for section in self.sections:
            yield from section.lines()
        yield f"cursor {self.cursor}"

    def as_text(self) -> str:
        """Return the briefing as text for an agent's prompt."""
        return "\n".join(self.lines())

    @property
    def tokens(self) -> int:
        """An upper estimate of the number of tokens in the briefing's text."""
        return -(-len(self.as_text().encode()) // BYTES_PER_TOKEN)

    def to_json(self) -> Row:
        """Return the briefing's JSON fields, including its token estimate."""
        return JsonModel.to_json(self) | {"tokens": self.tokens}


def measure_text_bytes(briefing: Briefing) -> int:
    """Return the size of a briefing's text in UTF-8 bytes, including the final newline."""
    return len(briefing.as_text().encode()) + 1


SizeFunction = Callable[[Briefing], int]  # Measures a briefing in bytes.


def build_briefing(
    peer: LocalPeer,
    max_tokens: int = 2000,
    since: str | None = None,
    size: SizeFunction = measure_text_bytes,
    *,
    with_insights: bool = True,
) -> Briefing:
    """Build a summary of open work and recent changes that brings a restarted agent up to date.

    The position that it covers (its cursor) is stored as the start of the next briefing.

    Args:
        peer: The local peer.
        max_tokens: The maximum size in tokens.
        since: The `cursor` of an earlier briefing. Defaults to that of the last one.
        size: Measures a briefing in bytes, in the format in which the caller will output it.
        with_insights: False if no insight may be quoted, because a hook adds them by its own rules.

    Raises:
        UsageError: The budget is out of range or too small, or the cursor is invalid.
    """
    if not MIN_BUDGET_TOKENS <= max_tokens <= MAX_BUDGET_TOKENS:
        raise UsageError(
            f"the limit must be {MIN_BUDGET_TOKENS} to {MAX_BUDGET_TOKENS} tokens, not {max_tokens}"
        )
    start_cursor = peer.home.state.get(state_keys.BRIEFING_CURSOR) if since is None else since
    if since is not None and not is_cursor(since):
        raise UsageError(
            f"invalid cursor {since[:40]!r}; copy it from the last line of an earlier briefing"
        )
    # Items that arrive during this call belong to the next briefing.
    newest_row_id = peer.home.knowledge.get_newest_row_id()
    end_cursor = encode_cursor(peer.home, newest_row_id)
    collector = _EntryCollector(
        peer, 0 if start_cursor is None else decode_cursor(peer.home, start_cursor), newest_row_id
    )
    entries_by_section = {
        name: list(entries) for name, entries in collector.collect_sections().items()
    }
    if peer.caller.session_id is not None:
        entries_by_section = _restrict_to_agent(peer, entries_by_section)
        entries_by_section = _withhold_insights(peer, entries_by_section, quotes_any=with_insights)
    counts = {name: len(entries) for name, entries in entries_by_section.items()}
    counts["new_insights"] = collector.count_new_insights()
    empty_sections = []
    for name, title, command, max_entries in list_sections():
        if entries := entries_by_section.get(name):
            entries_by_section[name] = entries[:max_entries]
            empty_sections.append(
                BriefingSection(name, title, (), counts[name], command.replace("NAME", peer.name))
            )
    skeleton = Briefing(peer.name, peer.address, end_cursor, start_cursor, tuple(empty_sections))
    briefing = _fill_sections(skeleton, entries_by_section, max_tokens * BYTES_PER_TOKEN, size)
    with peer.home.transaction(durable=False):
        peer.home.state.put_all(
            {
                state_keys.BRIEFING_CURSOR: end_cursor,
                state_keys.BRIEFING_PEER_STATES: canonical.encode(collector.get_peer_states()),
            }
        )
    return briefing


def list_sections() -> Iterator[SectionSpec]:
    """Yield the sections of the core and of the extensions, most urgent first."""
    for section in _SECTIONS:
        yield section
        for hooks in list_hooks(ViewHooks):
            if follower := hooks.get_briefing_sections().get(section.name):
                yield follower


def _restrict_to_agent(
    peer: LocalPeer, entries_by_section: Mapping[str, list[BriefingEntry]]
) -> dict[str, list[BriefingEntry]]:
    """Remove the mail of others, and the quotations of untrusted peers (SESS-7, SESS-12).

    An agent receives its briefing unrequested, and its first turn may be a wake-up.
    """
    hidden_ids = _find_hidden_ids(peer)

    def is_visible(section: str, entry: BriefingEntry) -> bool:
        if section in _SENT_SECTIONS:
            with suppress(NotFoundError):  # Another process may have deleted the item.
                return may_read(peer, peer.home.messages.get(entry.id, cancelled=True), None)
        return entry.id not in hidden_ids

    def redact(section: str, entry: BriefingEntry) -> BriefingEntry:
        if section == "identity" or not entry.sender:
            return entry
        if allows(peer, Action.SHOW_TEXT, entry.sender, *list_askers(peer, entry.id)):
            return entry
        text = entry.text if entry.id else f"{entry.text}, from {entry.sender}"
        return replace(entry, text=text, quote="")

    return {
        section: [redact(section, entry) for entry in entries if is_visible(section, entry)]
        for section, entries in entries_by_section.items()
    }


def _find_hidden_ids(peer: LocalPeer) -> set[str]:
    """Return the ids of the unread messages that are not in the calling agent's inbox."""
    unread = peer.home.messages.list_inbox(include_read=False)
    for hooks in list_hooks(MailHooks):
        row_ids = hooks.route_inbox(peer.home, peer.caller, lambda: peer, unread=True)
        if row_ids is not None:
            return {message.id for message in unread if message.row_id not in row_ids}
    return {message.id for message in unread} - {each.id for each in filter_markable(peer, unread)}


def _withhold_insights(
    peer: LocalPeer, entries_by_section: Mapping[str, list[BriefingEntry]], *, quotes_any: bool
) -> dict[str, list[BriefingEntry]]:
    """Remove the quotations of insights that may not enter an agent's prompt (INJECT-1).

    Args:
        peer: The local peer, whose caller is an agent.
        entries_by_section: The entries, by section name.
        quotes_any: Whether trustworthy insights within the caller's scope keep their quotations.
    """
    ids = {entry.id for entries in entries_by_section.values() for entry in entries if entry.quote}
    nodes = peer.home.knowledge.get_many(ids).values()
    # An answer with insights repeats the text of an insight.
    withheld = {
        node.id
        for node in nodes
        if node.kind == Insight.kind or getattr(node.item.body, "insights", None)
    }
    if quotes_any:
        scope = build_scope(peer, resolve_repository(peer, None, everywhere=False))
        in_scope = [
            node
            for node in nodes
            if isinstance(node.item.body, Insight) and scope.includes(node.item.body)
        ]
        withheld -= {node.id for node in filter_trustworthy(peer, in_scope)}
    return {
        section: [
            replace(entry, quote="") if entry.id in withheld else entry
            for entry in entries
            if quotes_any or section not in _INSIGHT_SECTIONS or not entry.id
        ]
        for section, entries in entries_by_section.items()
    }


def _fill_sections(
    skeleton: Briefing,
    entries: Mapping[str, Sequence[BriefingEntry]],
    max_bytes: int,
    size: SizeFunction,
) -> Briefing:
    """Fill the budget with a few entries of every section first, and then with the rest.

    The titles and the counts of omitted entries are always included.
    """
    remaining_bytes = max_bytes - size(skeleton)
    if remaining_bytes < 0:
        needed = -(-size(skeleton) // BYTES_PER_TOKEN)
        raise UsageError(f"the budget is too small; use at least {needed} tokens")
    taken = {section.name: 0 for section in skeleton.sections}

    def measure(section: BriefingSection, *shown: BriefingEntry) -> int:
        return size(replace(skeleton, sections=(replace(section, entries=shown, omitted=0),)))

    for limit in (FIRST_PASS_ENTRIES, MAX_NEW_ITEMS):
        for section in skeleton.sections:
            for entry in entries[section.name][taken[section.name] : limit]:
                if (
                    entry_bytes := measure(section, entry) - measure(section) + _SEPARATOR_BYTES
                ) > remaining_bytes:
                    break
                remaining_bytes -= entry_bytes
                taken[section.name] += 1
    sections = [
        replace(
            section,
            entries=tuple(entries[section.name][: taken[section.name]]),
            omitted=section.omitted - taken[section.name],
        )
        for section in skeleton.sections
    ]
    return replace(skeleton, sections=tuple(sections))


class _EntryCollector:
    """Collector of all candidate briefing entries, before the budget is applied."""

    def __init__(self, peer: LocalPeer, after_row_id: int, last_row_id: int) -> None:
        self._peer = peer
        self._home = peer.home
        self._range = after_row_id, last_row_id
        self._mailbox = Mailbox(peer.home, peer.identity)
        self._beliefs = build_owner_beliefs(peer.home, peer.identity, peer.clock.wall_ms())

    def collect_sections(self) -> dict[str, Iterable[BriefingEntry]]:
        """Return the entries of every section, by its name."""
        added: dict[str, list[BriefingEntry]] = {}
        for hooks in list_hooks(ViewHooks):
            for name, entries in hooks.list_briefing_entries(self._peer).items():
                added.setdefault(name, []).extend(entries)
        return {
            **added,
            "identity": self._describe_identity(added.get("identity", ())),
            "action_items": self._list_action_items(),
            "unread": self._list_unread(),
            "questions": self._list_incoming_questions(),
            "challenged": self._list_challenged_insights(),
            "announcements": self._list_announcements(),
            "approvals": self._list_pending_approvals(),
            "own_questions": self._list_own_questions(),
            "outbox": self._list_unacknowledged(),
            "members": self._list_member_changes(),
            "sent": self._list_recently_sent(),
            "own_insights": self._list_own_insights(),
            "new_insights": self._list_new_insights(),
        }

    def get_peer_states(self) -> dict[str, str]:
        """Return the liveness state of every other member, by name."""
        rows = self._home.neighbours.all()
        names = get_authorization(self._peer).other_members
        return {name: rows[name].state if name in rows else "unknown" for name in names}

    def _describe_identity(self, added: Sequence[BriefingEntry]) -> Iterator[BriefingEntry]:
        peer = self._peer
        auth = get_authorization(self._peer)
        cluster = peer.identity.cluster
        yield BriefingEntry(
            f"{peer.name}, a peer of {cluster}; your full address is {peer.address}"
        )
        yield from added
        if machines := list_own_machines(peer):
            yield BriefingEntry(f"your user's other machines: {', '.join(machines)}")
        if (paused := self._home.state.get(state_keys.PAUSE_REASON)) is not None:
            yield BriefingEntry(
                "you are paused and cannot send anything", quote=_to_single_line(paused)
            )
        for halt in list_signed_halts(peer):
            yield BriefingEntry(
                "a steward has halted you, so you cannot process or send anything; "
                f"{halt['signed']}"
            )
        if auth.member is None:
            yield BriefingEntry("you are not admitted yet")
        for goal in list_signed_goals(peer):
            yield BriefingEntry(
                f"goal {goal['id']}, {goal['signed']}", "", "steward", _to_single_line(goal["text"])
            )

    def _list_action_items(self) -> Iterator[BriefingEntry]:
        for item in list_action_items(self._peer, offline=True):
            is_own_request = item.kind == "approval" and not item.id
            if is_own_request or item.kind == "question" or item.has_trait("sectioned"):
                continue  # These have sections of their own.
            is_quoted = not item.has_trait("unquoted")
            is_urgent = item.severity == "critical" if is_quoted else item.needs_user
            label = f"{item.kind} {item.subject}" if item.has_trait("identified") else item.kind
            urgency = "needs a human" if is_urgent else item.severity
            text = f"{label.strip()}: {urgency}, since {item.since[:16]}"
            quote = _to_single_line(item.text) if is_quoted else ""
            yield BriefingEntry(text, "", item.sender, quote)

    def _list_unread(self) -> Iterator[BriefingEntry]:
        unread = self._mailbox.to_messages(self._home.messages.list_inbox(include_read=False))
        for message in sorted(unread, key=lambda message: message.priority):
            yield self._make_message_entry(message)

    def _make_message_entry(self, message: Message) -> BriefingEntry:
        route = f"{message.sender_label} to {message.to}"
        quote = _to_single_line(message.text) or "(no text)"
        return BriefingEntry(
            f"{message.id[:8]} {message.kind}, {route}", message.id, message.sender, quote
        )

    def _list_incoming_questions(self) -> Iterator[BriefingEntry]:
        questions = self._beliefs.select_visible(
            self._home.knowledge.list_questions_for(self._peer.address, _MAX_OWN_ITEMS)
        )
        yield from self._list_unanswered(questions)

    def _list_own_questions(self) -> Iterator[BriefingEntry]:
        questions = self._home.knowledge.list_by_author(
            self._peer.address, (Question.kind,), _MAX_OWN_ITEMS
        )
        yield from self._list_unanswered(questions)

    def _list_unanswered(self, nodes: Sequence[KnowledgeNode]) -> Iterator[BriefingEntry]:
        closed_ids = find_closed_ids(self._peer, nodes)
        for node in nodes:
            if node.id not in closed_ids:
                yield self._make_node_entry(
                    node, f"question from {models.label_author(self._beliefs, node)}"
                )

    def _list_challenged_insights(self) -> Iterator[BriefingEntry]:
        """Yield the insights that this peer made or relied on and that were since challenged."""
        own_address = self._peer.address
        store = self._home.knowledge
        own_nodes = store.list_by_author(
            own_address, (Insight.kind, Answer.kind, Endorsement.kind), _MAX_OWN_ITEMS
        )
        own_edges = store.list_outgoing_edges([node.row_id for node in own_nodes])
        relied_on = {edge.target for edge in own_edges if edge.link in ("derived-from", "supports")}
        relied_on |= {node.id for node in own_nodes if node.kind == Insight.kind}
        challenges = store.list_opposing_edges(sorted(relied_on), *self._range)
        sources = store.get_by_row_ids([edge.source for edge in challenges])
        targets = store.get_many({edge.target for edge in challenges})
        for edge in challenges:
            node = targets.get(edge.target)
            challenger = sources[edge.source]
            if node is None or challenger.author == own_address:
                continue
            if edge.link == "retracts" and challenger.author != node.author:
                continue  # Only the author can retract an insight.
            yield self._make_node_entry(
                node, f"{_CHALLENGE_VERBS[edge.link]} by {self._peer.short_name(challenger.author)}"
            )

    def _list_announcements(self) -> Iterator[BriefingEntry]:
        for node in self._beliefs.list_active_announcements():
            yield self._make_node_entry(node, "announced")

    def _list_pending_approvals(self) -> Iterator[BriefingEntry]:
        for request in list_pending(self._peer):
            if not request.request:  # A mailbox's requests are listed with the action items.
                text = f"{request.id[:8]} {request.summary}"
                quote = _to_single_line(request.text.partition("\n")[0])
                yield BriefingEntry(text, request.id, request.sender, quote)

    def _list_unacknowledged(self) -> Iterator[BriefingEntry]:
        for message in self._mailbox.list_unacknowledged():
            if message.state != "held":
                text = f"{message.id[:8]} {message.kind} to {message.to}, {message.state}"
                yield BriefingEntry(text, message.id, message.sender, _to_single_line(message.text))

    def _list_member_changes(self) -> Iterator[BriefingEntry]:
        stored = self._home.state.get(state_keys.BRIEFING_PEER_STATES)
        if stored is None:
            return
        previous = canonical.decode(stored)
        current = self.get_peer_states()
        for name in sorted({*previous, *current}):
            old_state = previous.get(name)
            new_state = current.get(name)
            if old_state is None:
                yield BriefingEntry(f"{name} joined, {new_state}")
            elif new_state is None:
                yield BriefingEntry(f"{name} is no longer a member")
            elif (old_state == "dead") != (new_state == "dead"):
                yield BriefingEntry(
                    f"{name} is considered dead"
                    if new_state == "dead"
                    else f"{name} is back, {new_state}"
                )

    def _list_recently_sent(self) -> Iterator[BriefingEntry]:
        for message in self._mailbox.to_messages(self._home.messages.list_sent(_RECENT_ITEMS)):
            yield self._make_message_entry(message)

    def _list_own_insights(self) -> Iterator[BriefingEntry]:
        insights = self._home.knowledge.list_by_author(
            self._peer.address, (Insight.kind,), _RECENT_ITEMS
        )
        yield from self._make_insight_entries(insights)

    def _list_new_insights(self) -> Iterator[BriefingEntry]:
        own_address = self._peer.address
        new_nodes = self._home.knowledge.list_range(*self._range, MAX_NEW_ITEMS)
        nodes = [
            node
            for node in self._beliefs.select_visible(new_nodes)
            if node.kind == Insight.kind and node.author != own_address
        ]
        beliefs = self._beliefs.compute_beliefs(nodes)
        yield from self._make_insight_entries(
            sorted(nodes, key=lambda node: (*beliefs[node.id].rank, -node.row_id))
        )

    def count_new_insights(self) -> int:
        """Count the new insights from other peers, including those beyond the scan limit."""
        if self._home.knowledge.has_squad_items():  # Only a scan can leave out other squads' items.
            return sum(1 for _ in self._list_new_insights())
        return self._home.knowledge.count(*self._range, Insight.kind, self._peer.address)

    def _make_insight_entries(self, nodes: Sequence[KnowledgeNode]) -> Iterator[BriefingEntry]:
        beliefs = self._beliefs.compute_beliefs(nodes)
        for node in nodes:
            certainty = models.format_certainty(beliefs[node.id])
            yield self._make_node_entry(
                node, f"{models.label_author(self._beliefs, node)}, {certainty}"
            )

    def _make_node_entry(self, node: KnowledgeNode, label: str) -> BriefingEntry:
        author = models.label_author(self._beliefs, node)
        return BriefingEntry(f"{node.id[:8]} {label}", node.id, author, models.summarize_item(node))


def _to_single_line(text: str) -> str:
    return one_line(text, models.MAX_SUMMARY_CHARS)
