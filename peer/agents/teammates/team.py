"""Combine the sources about a team for one reader, and apply that reader's guards."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property, partial

from peer.agents.peers import open_host
from peer.agents.teammates import records
from peer.agents.teammates.presence import Observer
from peer.agents.teammates.records import AnsweredQuestion, Outbox, Records, TeamRequest
from peer.agents.turns.outcomes import is_recalled
from peer.agents.turns.store import Request, TurnStore
from peer.home.agent_facts import is_agent_home, list_agent_folders, load_turn_origin
from peer.home.local_peer import LocalPeer
from peer.knowledge.reputation.scores import ReputationScorer
from peer.trust.governance.home_peers import open_for_reading
from peer.trust.policy import Action, build_classifier
from soma_protocol import canonical
from soma_protocol.errors import HomeError, SomaError
from soma_protocol.records import replace

MAX_READ_AGENTS = 40  # The agents whose databases one query opens for their work.
MAX_OPEN_AGENTS = 16  # Each takes three of the 256 files that macOS lets a process open.


@contextmanager
def open_team(reader: LocalPeer, *, is_for_model: bool = True) -> Iterator[Team]:
    """Yield a peer's team. Unless it `is_for_model`, the user reads it, and may see every text."""
    with ExitStack() as stack:
        host = reader
        if is_agent_home(reader.home):
            with suppress(HomeError):
                host = stack.enter_context(open_host(reader))
        # Several sources read each agent of this machine, and opening one costs the most.
        opened = dict(reader.open_peers)
        folders = [each for each in list_agent_folders(host.folder) if each != reader.folder]
        for folder in folders if len(folders) <= MAX_OPEN_AGENTS else ():
            with suppress(SomaError):
                opened[folder] = stack.enter_context(open_for_reading(reader, folder))
        reader, host = (replace(peer, open_peers=opened) for peer in (reader, host))
        yield Team(reader, host, is_for_model=is_for_model)


class Team:
    """The members as one reader may know them now.

    Attributes:
        reader: The reader.
        is_for_model: Whether the texts must pass the guards for a model.
        is_confined: Whether they are for a turn that may see nothing of other requests.
        classifier: The reader's classifier.
        observer: The source of the members' states.
        scorer: The source of their reputations.
    """

    def __init__(self, reader: LocalPeer, host: LocalPeer, *, is_for_model: bool) -> None:
        self.reader = reader
        self.is_for_model = is_for_model
        self.is_confined = is_for_model and load_turn_origin(reader.home).is_confined
        self.classifier = build_classifier(reader)
        self.observer = Observer(reader, host)
        self.scorer = ReputationScorer(reader.home, reader.address)
        self._host = host

    def get_reputation(self, name: str) -> float:
        """Return a member's reputation, from 0 to 1."""
        return round(self.scorer.get_reputation(self.reader.full_address(name)).expectation, 3)

    def is_trusted(self, name: str) -> bool:
        """Return whether the reader may see the role that a member announces."""
        return not self.is_for_model or self.classifier.allows(Action.SHOW_TEXT, name)

    def is_heard(self, name: str) -> bool:
        """Return whether it may also see the texts that the member has written itself."""
        return self.is_trusted(name) and (not self.is_for_model or self.classifier.accepts(name))

    def needs_approval(self, name: str) -> bool:
        """Return whether an agent is known to hear the reader only after an approval."""
        if not (is_agent_home(self.reader.home) and self._is_own_agent(name)):
            return False
        accepts = partial(records.accepts_reader, self.reader, with_outlets=True)
        return records.read_agent(self._host, name, accepts) is False

    def _is_own_agent(self, name: str) -> bool:
        is_agent = name != self.reader.name and self.classifier.is_agent(name)
        return is_agent and self.classifier.has_same_user(name)

    @cached_property
    def _records(self) -> dict[str, Records]:
        if self.is_confined or (self.is_for_model and self._is_serving_others()):
            return {}
        roster = self.classifier.roster
        names = [member.name for member in (roster.members if roster else ())]
        names = [name for name in names if self._is_own_agent(name) and self.is_heard(name)]
        load = partial(records.load_records, self.reader)
        return {
            name: loaded
            for name in sorted(names)[:MAX_READ_AGENTS]
            if (loaded := records.read_agent(self._host, name, load))
        }

    def _is_serving_others(self) -> bool:
        store = self.reader.home[TurnStore]
        turn = store.get_running_turn()
        inputs = store.list_inputs(turn.journal_id) if turn else []
        requests = store.load_requests([cause.request_id for cause in inputs]).values()
        return not all(self.classifier.has_same_user(request.requester) for request in requests)

    def _is_shared(self, sender: str) -> bool:
        """Return whether the reader may know of the work that a sender has asked for."""
        name = self.reader.short_name(sender)
        return name == self.reader.name or name in self._records

    def _is_visible(self, request: Request) -> bool:
        is_users = request.is_by_owner and self.classifier.has_same_user(request.requester)
        return is_users or not request.requester or self._is_shared(request.requester)

    @cached_property
    def outboxes(self) -> list[Outbox]:
        """The mail of the reader, its machine and the agents whose work it may see."""
        if not self._records:
            return []
        peers = {peer.name: peer for peer in (self.reader, self._host)}.values()
        return [*map(records.load_outbox, peers), *(each.outbox for each in self._records.values())]

    @cached_property
    def _requests(self) -> dict[str, list[TeamRequest]]:
        sent: dict[str, list[TeamRequest]] = defaultdict(list)
        for each in (each for outbox in self.outboxes for each in outbox.requests):
            sent[each.agent].append(each)
        requests = {
            name: [*self._select_unstored(name, sent[name]), *loaded.requests]
            for name, loaded in self._records.items()
        }
        ids = self._find_cancelled([each.request for rows in requests.values() for each in rows])
        return {
            name: [each for each in rows if each.request.id not in ids]
            for name, rows in requests.items()
        }

    def _find_cancelled(self, requests: Sequence[Request]) -> set[str]:
        """Return the ids of the cancelled requests, even if their agents have yet to learn it."""

        def select(peer: LocalPeer) -> set[str]:
            return {each.id for each in requests if is_recalled(peer, each.id)}

        ids = {each.id for each in requests if each.cancelled_at}
        ids |= select(self.reader) | select(self._host)
        for name in self._records.keys() & {self.reader.short_name(r.requester) for r in requests}:
            ids |= records.read_agent(self._host, name, select) or set()
        return ids

    def _select_unstored(self, name: str, sent: Sequence[TeamRequest]) -> list[TeamRequest]:
        """Return the requests that an agent has yet to open, although they were sent to it."""
        ids = [each.request.id for each in sent]

        def list_known_ids(agent: LocalPeer) -> set[str]:
            messages = agent.home.messages.get_many(ids).values()
            processed_ids = {message.id for message in messages if message.state != "new"}
            return processed_ids | agent.home[TurnStore].load_requests(ids).keys()

        known_ids = records.read_agent(self._host, name, list_known_ids) if sent else None
        return [each for each in sent if known_ids is not None and each.request.id not in known_ids]

    def list_requests(self, name: str, *, with_hidden: bool = False) -> list[TeamRequest]:
        """Return a member's open requests that the reader may see, the newest first."""
        return [
            each
            for each in self._requests.get(name, ())
            if with_hidden or self._is_visible(each.request)
            if not self._is_answered(name, each.request.id)
        ]

    def _is_answered(self, name: str, request_id: str) -> bool:
        """Return whether a request's answer has overtaken the copy of the agent that gave it."""
        if self.observer.assess(name).announced_at is None:
            return False
        address = self.reader.full_address(name)
        for peer in (self.reader, self._host):
            for message in peer.home.messages.list_thread(request_id)[-1:]:
                if message.author == address and message.kind == "answer" and message.has_content:
                    return not canonical.decode(message.data).get("is_interim")
        return False

    def list_answers(self, name: str) -> list[AnsweredQuestion]:
        """Return the questions that an agent has answered for its user and the shared agents."""
        answers = self._records[name].answers if name in self._records else []
        return [
            answer
            for answer in answers
            if not self.is_for_model
            or self._is_shared(answer.asker)
            or self.classifier.is_owner(answer.asker)
        ]
