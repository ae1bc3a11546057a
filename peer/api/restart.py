"""For an agent that lost its context: who it is, what it was doing, what is open, what changed.

Rules: the most urgent first, within a budget of tokens; what does not fit is counted, and the
command is named that shows it. What others wrote is marked as data, with its author. What changed
counts from the last time that somebody asked, which the home remembers. The shared folder is not
touched.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

from peer.api import overview
from peer.core.context import Context
from peer.core.rows import Row, Shown, one_line
from peer.core.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.governance.in_force import authorization
from peer.knowledge import claims
from peer.knowledge.beliefs import Beliefs
from peer.knowledge.cursors import cursor, is_cursor, place
from peer.mail.inbox import Mailbox
from peer.mail.message import Message
from peer.stewards import approvals
from peer.stewards.proof import signed_goals, signed_halts
from peer.storage.knowledge import Node
from peer.voting import proposals
from protocol import canonical
from protocol.errors import UsageError
from protocol.messages import Answer, Endorsement, Insight, Question
from protocol.names import short
from protocol.records import record

budget_min, budget_max = 400, 100_000
at_least = 3  # entries of each part, before one has more
looked_at_max = 5_000  # items of what is new, the newest of each author
_MINE_MAX = 500
_RECENT = 5
BYTES_A_TOKEN = 3  # of UTF-8; fewer than tokens of any language really have
_BETWEEN = 2  # bytes between two entries, at most: a comma and a space
_NODE, _PEERS = "restart_node", "restart_peers"
_UNDONE = {"refutes": "disputed", "supersedes": "superseded", "retracts": "retracted"}

Sort = tuple[str, str, str]
# Every sort of thing, the most urgent first: its name, its title, the command that shows it all
# (NAME is my own).
SORTS: tuple[Sort, ...] = (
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
class Entry(Shown):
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
class Part(Shown):
    """What there is of one sort; `left` are left out, and `command` shows them."""

    name: str
    title: str
    entries: tuple[Entry, ...]
    left: int
    command: str

    def lines(self) -> Iterator[str]:
        """The part, with a word on what is left out."""
        yield f"{self.title}:"
        for entry in self.entries:
            yield from entry.as_text().splitlines()
        if self.left:
            yield f"- and {self.left} more: `{self.command}`"

    def as_json(self) -> Row:
        """What the command line prints of it with `--json`; a title is for people, and costs."""
        row = Shown.as_json(self)
        del row["title"]
        return row


@record
class Restart(Shown):
    """Who I am, what I was doing, what is open, what changed; the most urgent first.

    `cursor` says up to where: given as `since` the next time, what came after it is what is new.
    `since` is the cursor that this goes by, None the first time. `tokens` is what the text takes.
    """

    name: str
    address: str
    cursor: str
    since: str | None
    parts: tuple[Part, ...]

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
        return tokens(self.as_text())

    def as_json(self) -> Row:
        """What the command line prints of it with `--json`."""
        return Shown.as_json(self) | {"tokens": self.tokens}


def text_bytes(found: Restart) -> int:
    """How many bytes the text takes."""
    return len(found.as_text().encode()) + 1


def tokens(text: str) -> int:
    """How many tokens a text takes, at most."""
    return -(-len(text.encode()) // BYTES_A_TOKEN)


Size = Callable[[Restart], int]  # bytes of an answer


def for_restart(
    peer: Context, budget: int = 2000, since: str | None = None, size: Size = text_bytes
) -> Restart:
    """What an agent needs to go on, in at most `budget` tokens; the home remembers that it asked.

    `since` is the `cursor` of an earlier answer; by default what changed is what changed since the
    last one. `size` tells the bytes that an answer takes in the form in which it is given.
    UsageError for a budget too small to say anything, or what is no cursor.
    """
    if not budget_min <= budget <= budget_max:
        raise UsageError(f"a budget is {budget_min} to {budget_max} tokens, not {budget}")
    begin = peer.home.state.text(_NODE) if since is None else since
    if since is not None and not is_cursor(since):
        raise UsageError(f"{since[:40]!r} is no cursor; it is the last line of an earlier answer")
    # What comes while this looks is new the next time.
    newest = peer.home.knowledge.newest()
    end = cursor(peer.home, newest)
    gatherer = _Gatherer(peer, 0 if begin is None else place(peer.home, begin), newest)
    found = {name: list(entries) for name, entries in gatherer.all()}
    count = {name: len(entries) for name, entries in found.items()}
    count["new"] = gatherer.new_in_all()
    nothing = [
        Part(name, title, (), count[name], command.replace("NAME", peer.name))
        for name, title, command in SORTS
        if found[name]
    ]
    frame = Restart(peer.name, peer.address, end, begin, tuple(nothing))
    filled = _filled(frame, found, budget * BYTES_A_TOKEN, size)
    with peer.home.transaction(durable=False):
        peer.home.state.put_all({_NODE: end, _PEERS: canonical.encode(gatherer.states())})
    return filled


def _filled(
    frame: Restart, found: Mapping[str, Sequence[Entry]], bytes_max: int, size: Size
) -> Restart:
    """As much of everything as there is room for: first some of each part, then the rest.

    A title, and the word on what is left out, are always said.
    """
    room = bytes_max - size(frame)
    if room < 0:
        needed = -(-size(frame) // BYTES_A_TOKEN)
        raise UsageError(f"the budget is too small; give at least {needed} tokens")
    taken = {part.name: 0 for part in frame.parts}
    empty = size(replace(frame, parts=()))

    def cost(part: Part, entry: Entry) -> int:
        alone, one = (
            size(replace(frame, parts=(replace(part, entries=those, left=0),))) - empty
            for those in ((), (entry,))
        )
        return one - alone + _BETWEEN

    for most in (at_least, looked_at_max):
        for part in frame.parts:
            for entry in found[part.name][taken[part.name] : most]:
                if (bytes_ := cost(part, entry)) > room:
                    break
                room -= bytes_
                taken[part.name] += 1
    parts = [
        replace(
            part,
            entries=tuple(found[part.name][: taken[part.name]]),
            left=part.left - taken[part.name],
        )
        for part in frame.parts
    ]
    return replace(frame, parts=tuple(parts))


class _Gatherer:
    """Everything that could be said, before anybody asks how much room there is."""

    def __init__(self, peer: Context, after: int, upto: int) -> None:
        self._peer = peer
        self._home = peer.home
        self._range = after, upto
        self._box = Mailbox(peer.home, peer.identity)
        self._knowing = Beliefs(peer.home, peer.address, peer.clock.wall_ms())

    def all(self) -> Iterator[tuple[str, Iterator[Entry]]]:
        """Every sort of thing, by its name in `SORTS`."""
        for name, _, _ in SORTS:
            yield name, getattr(self, f"_{name}")()

    def states(self) -> dict[str, str]:
        """The other members, and how they seem."""
        rows = self._home.neighbours.all()
        names = authorization(self._peer).others
        return {name: rows[name].state if name in rows else "unknown" for name in names}

    def _me(self) -> Iterator[Entry]:
        peer, holds = self._peer, authorization(self._peer)
        cluster = peer.identity.cluster
        yield Entry(f"{peer.name}, a peer of {cluster}; your full address is {peer.address}")
        if (paused := self._home.state.text("paused")) is not None:
            yield Entry("paused, you can send nothing", said=_line(paused))
        for halt in signed_halts(peer):
            yield Entry(f"halted by a steward, you process and send nothing; {halt['signed']}")
        if holds.member is None:
            yield Entry("not admitted yet")
        for goal in signed_goals(peer):
            yield Entry(f"goal {goal['id']}, {goal['signed']}", "", "steward", _line(goal["text"]))

    def _needs(self) -> Iterator[Entry]:
        """Own troubles, and those of others, for a human first."""
        for row in (*approvals.open_requests(self._peer), *overview.concerns(self._peer)):
            by = "needs a person" if row["level"] == "human" else row["level"]
            yield Entry(f"{by}, since {row['since'][:16]}", "", row["from"], _line(row["text"]))

    def _unread(self) -> Iterator[Entry]:
        unread = self._box.messages(self._home.messages.inbox(everything=False))
        for message in sorted(unread, key=lambda message: message.priority):
            yield self._message(message)

    def _message(self, message: Message) -> Entry:
        who = f"{message.sender} to {message.to}"
        said = _line(message.text) or ("(encrypted)" if message.encrypted else "(no text)")
        return Entry(f"{message.id[:8]} {message.kind}, {who}", message.id, message.sender, said)

    def _asked(self) -> Iterator[Entry]:
        me = self._peer.address
        asked = self._home.knowledge.asked_of(me, _MINE_MAX)
        yield from self._unanswered(asked, lambda author: author == me)

    def _open(self) -> Iterator[Entry]:
        me = self._peer.address
        mine = self._home.knowledge.of(me, (Question.kind,), _MINE_MAX)
        yield from self._unanswered(mine, lambda author: author != me)

    def _unanswered(self, nodes: Sequence[Node], counts: Callable[[str], bool]) -> Iterator[Entry]:
        said = self._home.knowledge.said_of([node.id for node in nodes])
        for node in nodes:
            links = said.get(node.id, ())
            gone = any(one.link == "retracts" for one in links)
            if not gone and not any(one.link == "answers" and counts(one.author) for one in links):
                yield self._node(node, f"question of {self._short(node.author)}")

    def _undone(self) -> Iterator[Entry]:
        """What I said, or built on, and somebody else has spoken against since."""
        me, known = self._peer.address, self._home.knowledge
        mine = known.of(me, (Insight.kind, Answer.kind, Endorsement.kind), _MINE_MAX)
        built = known.spoken_by([node.n for node in mine])
        relied = {one.target for one in built if one.link in ("derived-from", "supports")}
        relied |= {node.id for node in mine if node.kind == Insight.kind}
        against = known.turned_on(sorted(relied), *self._range)
        sources = known.by_number([one.source for one in against])
        targets = known.many({one.target for one in against})
        for one in against:
            node, by = targets.get(one.target), sources[one.source]
            if node is None or by.author == me:
                continue
            if one.link == "retracts" and by.author != node.author:
                continue  # nobody takes back what another one said
            yield self._node(node, f"{_UNDONE[one.link]} by {self._short(by.author)}")

    def _doing(self) -> Iterator[Entry]:
        for node in self._knowing.working_on():
            yield self._node(node, "announced")

    def _votes(self) -> Iterator[Entry]:
        for one in proposals.proposals(self._peer):
            if one.state == "open" and self._peer.name in one.missing:
                line = f"{one.id[:8]} proposed by {one.sender}"
                yield Entry(line, one.id, one.sender, _line(f"{one.key} = {one.value}"))

    def _judge(self) -> Iterator[Entry]:
        if authorization(self._peer).carries:
            from peer.links.judging import worth_judging  # few members belong to two clusters

            for node in worth_judging(self._peer):
                yield self._node(node, f"{node.kind} of {self._short(node.author)}")

    def _approvals(self) -> Iterator[Entry]:
        if authorization(self._peer).is_mailbox:
            return  # what others ask of it stands among what needs somebody
        for row in approvals.approval_rows(self._peer):
            if row["state"] == "open":
                line = f"{row['id'][:8]} {row['effect']} {row['kind']} to {row['to']}"
                yield Entry(line, row["id"], self._peer.name, _line(row["text"]))

    def _outbox(self) -> Iterator[Entry]:
        for one in self._box.outbox():
            if one.state != "held":
                line = f"{one.id[:8]} {one.kind} to {one.to}, {one.state}"
                yield Entry(line, one.id, one.sender, _line(one.text))

    def _members(self) -> Iterator[Entry]:
        stored = self._home.state.data(_PEERS)
        if stored is None:
            return
        before, now = canonical.decode(stored), self.states()
        for name in sorted({*before, *now}):
            was, is_ = before.get(name), now.get(name)
            if was is None:
                yield Entry(f"{name} came, {is_}")
            elif is_ is None:
                yield Entry(f"{name} is no member any more")
            elif (was == "dead") != (is_ == "dead"):
                yield Entry(f"{name} seems dead" if is_ == "dead" else f"{name} is back, {is_}")

    def _sent(self) -> Iterator[Entry]:
        for message in self._box.messages(self._home.messages.sent(_RECENT)):
            yield self._message(message)

    def _learned(self) -> Iterator[Entry]:
        mine = self._home.knowledge.of(self._peer.address, (Insight.kind,), _RECENT)
        yield from self._claims(mine)

    def _new(self) -> Iterator[Entry]:
        me = self._peer.address
        fresh = self._home.knowledge.between(*self._range, looked_at_max)
        nodes = [one for one in fresh if one.kind == Insight.kind and one.author != me]
        beliefs = self._knowing.beliefs(nodes)
        yield from self._claims(sorted(nodes, key=lambda one: (*beliefs[one.id].rank, -one.n)))

    def new_in_all(self) -> int:
        """How many insights of others are new; of very many not all were looked at."""
        return self._home.knowledge.count(*self._range, Insight.kind, self._peer.address)

    def _claims(self, nodes: Sequence[Node]) -> Iterator[Entry]:
        beliefs = self._knowing.beliefs(nodes)
        for node in nodes:
            sure = claims.certainty_text(beliefs[node.id])
            yield self._node(node, f"{self._short(node.author)}, {sure}")

    def _node(self, node: Node, what: str) -> Entry:
        author = self._short(node.author)
        return Entry(f"{node.id[:8]} {what}", node.id, author, claims.line(node))

    def _short(self, address: str) -> str:
        return short(address, self._peer.identity.cluster)


def _line(text: str) -> str:
    return one_line(text, claims.LINE_CHARS)
