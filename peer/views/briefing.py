"""For an agent that lost its context: who it is, what it was doing, what is open, what changed.

Rules: the most urgent first, within a budget of tokens; what does not fit is counted, and the
command is named that shows it. What others wrote is marked as data, with its author. What changed
counts from the last time that somebody asked, which the home remembers. The shared folder is not
touched.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

from peer.core.context import Context
from peer.core.text import JsonModel, Row, one_line
from peer.core.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.governance.authorization import get_authorization
from peer.knowledge import models
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.cursor import decode_cursor, encode_cursor, is_cursor
from peer.mail.mailbox import Mailbox
from peer.mail.message import Message
from peer.stewards import decisions
from peer.stewards.verify import list_signed_goals, list_signed_halts
from peer.storage.knowledge import KnowledgeNode
from peer.views import status
from peer.voting import proposals
from soma_protocol import canonical
from soma_protocol.errors import UsageError
from soma_protocol.messages import Answer, Endorsement, Insight, Question
from soma_protocol.names import to_short_name
from soma_protocol.records import record

MIN_BUDGET_TOKENS = 400
MAX_BUDGET_TOKENS = 100_000
FIRST_PASS_ENTRIES = 3  # entries of each part, before one has more
MAX_NEW_ITEMS = 5_000  # items of what is new, the newest of each author
_MAX_OWN_ITEMS = 500
_RECENT_ITEMS = 5
BYTES_PER_TOKEN = 3  # of UTF-8; fewer than tokens of any language really have
_SEPARATOR_BYTES = 2  # bytes between two entries, at most: a comma and a space
_CURSOR_KEY = "restart_node"
_PEER_STATES_KEY = "restart_peers"
_CHALLENGE_VERBS = {"refutes": "disputed", "supersedes": "superseded", "retracts": "retracted"}

SectionSpec = tuple[str, str, str]
# Every sort of thing, the most urgent first: its name, its title, the command that shows it all
# (NAME is my own).
SECTIONS: tuple[SectionSpec, ...] = (
    ("me", "You are", "peer status"),
    ("needs", "Needs attention", "peer attention"),
    ("unread", "Unread", "peer inbox"),
    ("asked", "Questions to you that you have not answered", "peer inbox --all"),
    ("undone", "You rely on it, and it has changed", "peer knowledge digest"),
    ("doing", "You are working on", "peer feed NAME"),
    ("votes", "Open for your vote", "peer vote list"),
    ("judge", "Soon in other clusters; endorse or dispute what you can judge", "peer link list"),
    ("approvals", "Waits for a steward's approval", "peer approvals"),
    ("open", "Your questions that nobody has answered", "peer feed NAME"),
    ("outbox", "Sent, and not received yet", "peer outbox"),
    ("members", "Members who came or went", "peer peers"),
    ("sent", "Your last messages", "peer outbox"),
    ("learned", "What you published last", "peer feed NAME"),
    ("new", "What others published since", "peer knowledge digest"),
)


@record
class BriefingEntry(JsonModel):
    """One line: our words (`line`), and what somebody said (`sender`, `said`), if it is about that.

    `id` is that of an item, or "".
    """

    line: str
    id: str = ""
    sender: str = ""
    said: str = ""

    def as_text(self) -> str:
        """Return the entry, with the quoted text on a line of its own."""
        return f"- {self.line}\n{quote_untrusted(self.said)}" if self.said else f"- {self.line}"


@record
class BriefingSection(JsonModel):
    """What there is of one sort; `left` are left out, and `command` shows them."""

    name: str
    title: str
    entries: tuple[BriefingEntry, ...]
    left: int
    command: str

    def lines(self) -> Iterator[str]:
        """The part, with a word on what is left out."""
        yield f"{self.title}:"
        for entry in self.entries:
            yield from entry.as_text().splitlines()
        if self.left:
            yield f"- and {self.left} more: `{self.command}`"

    def to_json(self) -> Row:
        """What the command line prints of it with `--json`; a title is for people, and costs."""
        row = JsonModel.to_json(self)
        del row["title"]
        return row


@record
class Briefing(JsonModel):
    """Who I am, what I was doing, what is open, what changed; the most urgent first.

    `cursor` says up to where: given as `since` the next time, what came after it is what is new.
    `since` is the cursor that this goes by, None the first time. `tokens` is what the text takes.
    """

    name: str
    address: str
    cursor: str
    since: str | None
    parts: tuple[BriefingSection, ...]

    def lines(self) -> Iterator[str]:
        """The text, line by line."""
        yield UNTRUSTED_NOTICE
        for part in self.parts:
            yield from part.lines()
        yield f"cursor {self.cursor}"

    def as_text(self) -> str:
        """For an agent to read."""
        return "\n".join(self.lines())

    @property
    def tokens(self) -> int:
        """How many tokens the text takes, at most."""
        return estimate_tokens(self.as_text())

    def to_json(self) -> Row:
        """What the command line prints of it with `--json`."""
        return JsonModel.to_json(self) | {"tokens": self.tokens}


def measure_text_bytes(briefing: Briefing) -> int:
    """How many bytes the text takes."""
    return len(briefing.as_text().encode()) + 1


def estimate_tokens(text: str) -> int:
    """How many tokens a text takes, at most."""
    return -(-len(text.encode()) // BYTES_PER_TOKEN)


SizeFunction = Callable[[Briefing], int]  # bytes of an answer


def build_briefing(
    peer: Context,
    budget: int = 2000,
    since: str | None = None,
    size: SizeFunction = measure_text_bytes,
) -> Briefing:
    """What an agent needs to go on, in at most `budget` tokens; the home remembers that it asked.

    `since` is the `cursor` of an earlier answer; by default what changed is what changed since the
    last one. `size` tells the bytes that an answer takes in the form in which it is given.
    UsageError for a budget too small to say anything, or what is no cursor.
    """
    if not MIN_BUDGET_TOKENS <= budget <= MAX_BUDGET_TOKENS:
        raise UsageError(
            f"a budget is {MIN_BUDGET_TOKENS} to {MAX_BUDGET_TOKENS} tokens, not {budget}"
        )
    begin = peer.home.state.get_text(_CURSOR_KEY) if since is None else since
    if since is not None and not is_cursor(since):
        raise UsageError(f"{since[:40]!r} is no cursor; it is the last line of an earlier answer")
    # What comes while this looks is new the next time.
    newest = peer.home.knowledge.get_newest_row_id()
    end = encode_cursor(peer.home, newest)
    gatherer = _EntryCollector(
        peer, 0 if begin is None else decode_cursor(peer.home, begin), newest
    )
    found = {name: list(entries) for name, entries in gatherer.collect_sections()}
    count = {name: len(entries) for name, entries in found.items()}
    count["new"] = gatherer.count_new_insights()
    nothing = [
        BriefingSection(name, title, (), count[name], command.replace("NAME", peer.name))
        for name, title, command in SECTIONS
        if found[name]
    ]
    frame = Briefing(peer.name, peer.address, end, begin, tuple(nothing))
    filled = _fill_sections(frame, found, budget * BYTES_PER_TOKEN, size)
    with peer.home.transaction(durable=False):
        peer.home.state.put_all(
            {_CURSOR_KEY: end, _PEER_STATES_KEY: canonical.encode(gatherer.get_peer_states())}
        )
    return filled


def _fill_sections(
    skeleton: Briefing,
    entries: Mapping[str, Sequence[BriefingEntry]],
    max_bytes: int,
    size: SizeFunction,
) -> Briefing:
    """As much of everything as there is room for: first some of each part, then the rest.

    A title, and the word on what is left out, are always said.
    """
    room = max_bytes - size(skeleton)
    if room < 0:
        needed = -(-size(skeleton) // BYTES_PER_TOKEN)
        raise UsageError(f"the budget is too small; give at least {needed} tokens")
    taken = {part.name: 0 for part in skeleton.parts}
    empty = size(replace(skeleton, parts=()))

    def cost(part: BriefingSection, entry: BriefingEntry) -> int:
        alone, one = (
            size(replace(skeleton, parts=(replace(part, entries=those, left=0),))) - empty
            for those in ((), (entry,))
        )
        return one - alone + _SEPARATOR_BYTES

    for most in (FIRST_PASS_ENTRIES, MAX_NEW_ITEMS):
        for part in skeleton.parts:
            for entry in entries[part.name][taken[part.name] : most]:
                if (bytes_ := cost(part, entry)) > room:
                    break
                room -= bytes_
                taken[part.name] += 1
    parts = [
        replace(
            part,
            entries=tuple(entries[part.name][: taken[part.name]]),
            left=part.left - taken[part.name],
        )
        for part in skeleton.parts
    ]
    return replace(skeleton, parts=tuple(parts))


class _EntryCollector:
    """Everything that could be said, before anybody asks how much room there is."""

    def __init__(self, peer: Context, after: int, upto: int) -> None:
        self._peer = peer
        self._home = peer.home
        self._range = after, upto
        self._mailbox = Mailbox(peer.home, peer.identity)
        self._beliefs = Beliefs(peer.home, peer.address, peer.clock.wall_ms())

    def collect_sections(self) -> Iterator[tuple[str, Iterator[BriefingEntry]]]:
        """Every sort of thing, by its name in `SORTS`."""
        for name, _, _ in SECTIONS:
            yield name, getattr(self, f"_{name}")()

    def get_peer_states(self) -> dict[str, str]:
        """The other members, and how they seem."""
        rows = self._home.neighbours.all()
        names = get_authorization(self._peer).other_members
        return {name: rows[name].state if name in rows else "unknown" for name in names}

    def _me(self) -> Iterator[BriefingEntry]:
        peer = self._peer
        holds = get_authorization(self._peer)
        cluster = peer.identity.cluster
        yield BriefingEntry(
            f"{peer.name}, a peer of {cluster}; your full address is {peer.address}"
        )
        if (paused := self._home.state.get_text("paused")) is not None:
            yield BriefingEntry("paused, you can send nothing", said=_to_single_line(paused))
        for halt in list_signed_halts(peer):
            yield BriefingEntry(
                f"halted by a steward, you process and send nothing; {halt['signed']}"
            )
        if holds.member is None:
            yield BriefingEntry("not admitted yet")
        for goal in list_signed_goals(peer):
            yield BriefingEntry(
                f"goal {goal['id']}, {goal['signed']}", "", "steward", _to_single_line(goal["text"])
            )

    def _needs(self) -> Iterator[BriefingEntry]:
        """Own troubles, and those of others, for a human first."""
        for row in (
            *decisions.list_incoming_request_notices(self._peer),
            *status.list_notices(self._peer),
        ):
            by = "needs a person" if row["level"] == "human" else row["level"]
            yield BriefingEntry(
                f"{by}, since {row['since'][:16]}", "", row["from"], _to_single_line(row["text"])
            )

    def _unread(self) -> Iterator[BriefingEntry]:
        unread = self._mailbox.to_messages(self._home.messages.list_inbox(include_read=False))
        for message in sorted(unread, key=lambda message: message.priority):
            yield self._make_message_entry(message)

    def _make_message_entry(self, message: Message) -> BriefingEntry:
        who = f"{message.sender} to {message.to}"
        said = _to_single_line(message.text) or (
            "(encrypted)" if message.encrypted else "(no text)"
        )
        return BriefingEntry(
            f"{message.id[:8]} {message.kind}, {who}", message.id, message.sender, said
        )

    def _asked(self) -> Iterator[BriefingEntry]:
        me = self._peer.address
        asked = self._home.knowledge.list_questions_for(me, _MAX_OWN_ITEMS)
        yield from self._list_unanswered(asked, lambda author: author == me)

    def _open(self) -> Iterator[BriefingEntry]:
        me = self._peer.address
        mine = self._home.knowledge.list_by_author(me, (Question.kind,), _MAX_OWN_ITEMS)
        yield from self._list_unanswered(mine, lambda author: author != me)

    def _list_unanswered(
        self, nodes: Sequence[KnowledgeNode], accepts_answer_from: Callable[[str], bool]
    ) -> Iterator[BriefingEntry]:
        said = self._home.knowledge.get_incoming_links([node.id for node in nodes])
        for node in nodes:
            links = said.get(node.id, ())
            gone = any(one.link == "retracts" for one in links)
            if not gone and not any(
                one.link == "answers" and accepts_answer_from(one.author) for one in links
            ):
                yield self._make_node_entry(node, f"question of {self._short_name(node.author)}")

    def _undone(self) -> Iterator[BriefingEntry]:
        """What I said, or built on, and somebody else has spoken against since."""
        me = self._peer.address
        known = self._home.knowledge
        mine = known.list_by_author(
            me, (Insight.kind, Answer.kind, Endorsement.kind), _MAX_OWN_ITEMS
        )
        built = known.list_outgoing_edges([node.row_id for node in mine])
        relied = {one.target for one in built if one.link in ("derived-from", "supports")}
        relied |= {node.id for node in mine if node.kind == Insight.kind}
        against = known.list_opposing_edges(sorted(relied), *self._range)
        sources = known.get_by_row_ids([one.source for one in against])
        targets = known.get_many({one.target for one in against})
        for one in against:
            node = targets.get(one.target)
            by = sources[one.source]
            if node is None or by.author == me:
                continue
            if one.link == "retracts" and by.author != node.author:
                continue  # nobody takes back what another one said
            yield self._make_node_entry(
                node, f"{_CHALLENGE_VERBS[one.link]} by {self._short_name(by.author)}"
            )

    def _doing(self) -> Iterator[BriefingEntry]:
        for node in self._beliefs.list_active_announcements():
            yield self._make_node_entry(node, "announced")

    def _votes(self) -> Iterator[BriefingEntry]:
        for one in proposals.list_proposals(self._peer):
            if one.state == "open" and self._peer.name in one.missing:
                line = f"{one.id[:8]} proposed by {one.sender}"
                yield BriefingEntry(
                    line, one.id, one.sender, _to_single_line(f"{one.key} = {one.value}")
                )

    def _judge(self) -> Iterator[BriefingEntry]:
        if get_authorization(self._peer).linked_clusters:
            from peer.gossip.review import (
                select_claims_to_review,  # few members belong to two clusters
            )

            for node in select_claims_to_review(self._peer):
                yield self._make_node_entry(node, f"{node.kind} of {self._short_name(node.author)}")

    def _approvals(self) -> Iterator[BriefingEntry]:
        if get_authorization(self._peer).is_mailbox:
            return  # what others ask of it stands among what needs somebody
        for row in decisions.list_approval_requests(self._peer):
            if row["state"] == "open":
                line = f"{row['id'][:8]} {row['effect']} {row['kind']} to {row['to']}"
                yield BriefingEntry(line, row["id"], self._peer.name, _to_single_line(row["text"]))

    def _outbox(self) -> Iterator[BriefingEntry]:
        for one in self._mailbox.list_unacknowledged():
            if one.state != "held":
                line = f"{one.id[:8]} {one.kind} to {one.to}, {one.state}"
                yield BriefingEntry(line, one.id, one.sender, _to_single_line(one.text))

    def _members(self) -> Iterator[BriefingEntry]:
        stored = self._home.state.get_bytes(_PEER_STATES_KEY)
        if stored is None:
            return
        before = canonical.decode(stored)
        now = self.get_peer_states()
        for name in sorted({*before, *now}):
            was = before.get(name)
            is_ = now.get(name)
            if was is None:
                yield BriefingEntry(f"{name} came, {is_}")
            elif is_ is None:
                yield BriefingEntry(f"{name} is no member any more")
            elif (was == "dead") != (is_ == "dead"):
                yield BriefingEntry(
                    f"{name} seems dead" if is_ == "dead" else f"{name} is back, {is_}"
                )

    def _sent(self) -> Iterator[BriefingEntry]:
        for message in self._mailbox.to_messages(self._home.messages.list_sent(_RECENT_ITEMS)):
            yield self._make_message_entry(message)

    def _learned(self) -> Iterator[BriefingEntry]:
        mine = self._home.knowledge.list_by_author(
            self._peer.address, (Insight.kind,), _RECENT_ITEMS
        )
        yield from self._make_claim_entries(mine)

    def _new(self) -> Iterator[BriefingEntry]:
        me = self._peer.address
        fresh = self._home.knowledge.list_range(*self._range, MAX_NEW_ITEMS)
        nodes = [one for one in fresh if one.kind == Insight.kind and one.author != me]
        beliefs = self._beliefs.compute_beliefs(nodes)
        yield from self._make_claim_entries(
            sorted(nodes, key=lambda one: (*beliefs[one.id].rank, -one.row_id))
        )

    def count_new_insights(self) -> int:
        """How many insights of others are new; of very many not all were looked at."""
        return self._home.knowledge.count(*self._range, Insight.kind, self._peer.address)

    def _make_claim_entries(self, nodes: Sequence[KnowledgeNode]) -> Iterator[BriefingEntry]:
        beliefs = self._beliefs.compute_beliefs(nodes)
        for node in nodes:
            sure = models.format_certainty(beliefs[node.id])
            yield self._make_node_entry(node, f"{self._short_name(node.author)}, {sure}")

    def _make_node_entry(self, node: KnowledgeNode, label: str) -> BriefingEntry:
        author = self._short_name(node.author)
        return BriefingEntry(f"{node.id[:8]} {label}", node.id, author, models.summarize_item(node))

    def _short_name(self, address: str) -> str:
        return to_short_name(address, self._peer.identity.cluster)


def _to_single_line(text: str) -> str:
    return one_line(text, models.MAX_SUMMARY_CHARS)
