"""Follow the turns of an agent on any of its owner's machines, for as long as a chat is open."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from typing import Literal, NamedTuple, Self

from peer.agents.journal.store import JournalStore
from peer.agents.live import presence
from peer.agents.live.steering import is_steerable
from peer.agents.live.steps import load_report
from peer.agents.replication.channel import STEPS_FILE, WATCH_FILE
from peer.agents.replication.machines import list_other_machines
from peer.agents.runner.launcher import find_dead_turn, get_turn_folder
from peer.agents.turns.limits import find_obstacle
from peer.agents.turns.store import TurnStore
from peer.home.agent_facts import is_agent_home, list_agent_folders
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import read_identity
from peer.home.text import format_count
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import open_for_reading
from soma_protocol import limits
from soma_protocol.errors import HomeError, NotFoundError, SomaError
from soma_protocol.governance.documents import Member
from soma_protocol.live import STEPS, StepKind, StepReport, Watch

Delivery = Literal["starts", "steers", "waits"]


class Step(NamedTuple):
    """One thing that a turn has done or written.

    Attributes:
        turn: The turn's id.
        kind: An engine's interim `text`, its use of a `tool`, or that tool's `error`. A command's
            line of `output`, its `call`, its `message` or another `action`. Or a `gap` for steps
            that came too early or too fast to be reported.
        text: Untrusted text, in which secrets are masked.
    """

    turn: int
    kind: StepKind
    text: str


class LiveState(NamedTuple):
    """The result of `AgentWatch.poll`.

    Attributes:
        turn: The id of the running turn, or None.
        steps: The steps since the previous poll, which may be the last ones of an ended turn.
        steered: The ids of the chat messages that the latest turn has taken.
        draft: The end of the reply that the model is writing, untrusted and masked like a step.
    """

    turn: int | None = None
    steps: tuple[Step, ...] = ()
    steered: tuple[str, ...] = ()
    draft: str = ""


class AgentWatch:
    """An open chat with an agent. Turns report their steps during the `with` block.

    Failures of the shared folder are not raised: the steps stop, and a later poll tries again.
    """

    def __init__(self, host: LocalPeer, name: str) -> None:
        """Prepare a machine's watch of the agent with a name, or raise `NotFoundError`."""
        if get_authorization(host).find_member(name) is None:
            raise NotFoundError(f"there is no agent named {name}", "see `peer agent list`")
        self._host = host
        self._name = name
        self._lease = host.entropy.random_bytes(8).hex()
        self._stack = ExitStack()
        self._agent: LocalPeer | None = None
        self._report: StepReport | None = None  # The latest one from another machine.
        self._position = (0, 0)  # A turn, and the number of its steps that have been returned.
        self._next_renewal_ms = self._next_fetch_ms = 0

    def __enter__(self) -> Self:
        self._renew()
        report, state = self._read_state()
        if report and state.turn is None:
            self._take_steps(report)  # That turn ended before the chat was opened.
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()
        self._announce((), is_open=False)

    def poll(self) -> LiveState:
        """Return the agent's state and its new steps. A chat that stops polling expires."""
        is_outdated = self._agent is not None and self._agent.is_outdated()
        if is_outdated or self._host.clock.monotonic_ms() >= self._next_renewal_ms:
            self._renew()
        report, state = self._read_state()
        if report is None:
            return state
        draft = report.draft if report.turn == state.turn else None
        return state._replace(steps=self._take_steps(report), draft=draft or "")

    def get_data_version(self) -> int:
        """Return a number that changes with the database of a local agent, or else 0."""
        return self._agent.home.db.get_data_version() if self._agent else 0

    def pin_data_version(self) -> AbstractContextManager[None]:
        """Return `Database.pin_data_version` for a local agent, which speeds up many reads."""
        return self._agent.home.db.pin_data_version() if self._agent else nullcontext()

    def mark_shown(self, ids: Iterable[str]) -> None:
        """Tell the agent's machine the full ids of messages and approvals that are displayed."""
        known = presence.load_chats(self._host.folder, self._name).shown
        if new_ids := [each for each in dict.fromkeys(ids) if each not in known]:
            self._announce(new_ids, is_open=True)

    def _renew(self) -> None:
        host = self._host
        self._stack.close()  # The agent may have moved.
        self._agent = self._stack.enter_context(_open_local_agent(host, self._name))
        if self._agent and self._agent.folder:  # Opening it costs more than reading its state.
            host.open_peers[self._agent.folder] = self._agent
            self._stack.callback(host.open_peers.pop, self._agent.folder, None)
        self._announce((), is_open=True)
        self._next_renewal_ms = host.clock.monotonic_ms() + presence.get_pace(host).renewal_ms

    def _announce(self, shown: Iterable[str], *, is_open: bool) -> None:
        host = self._host
        assert host.folder is not None
        with suppress(SomaError), presence.edit_chats(host.folder, self._name) as chats:
            chats.leases[self._lease] = host.clock.wall_ms() if is_open else 0
            for lease, at_ms in list(chats.leases.items()):
                if not presence.is_current(host, at_ms):
                    del chats.leases[lease]
            chats.shown[:] = [*chats.shown, *shown][-limits.shown_ids_max :]
            if member := _find_remote_agent(host, self._name):
                _publish_watch(host, member, chats)

    def _read_state(self) -> tuple[StepReport | None, LiveState]:
        if self._agent is not None:
            return _read_local_state(self._agent)
        host = self._host
        if host.clock.monotonic_ms() >= self._next_fetch_ms:
            delay_ms = presence.get_pace(host).renewal_ms
            with suppress(SomaError):
                fetched = _fetch_report(host, self._name)
                if fetched and (self._report is None or fetched.at >= self._report.at):
                    self._report = fetched
                delay_ms = presence.get_pace(host).poll_ms
            self._next_fetch_ms = host.clock.monotonic_ms() + delay_ms
        report = self._report
        if report is None or not presence.is_current(host, report.at):
            return None, LiveState()
        return report, LiveState(
            None if report.state == "ended" else report.turn, (), report.steered
        )

    def _take_steps(self, report: StepReport) -> tuple[Step, ...]:
        count = self._position[1] if self._position[0] == report.turn else 0
        self._position = (report.turn, max(count, report.skipped + len(report.steps)))
        missed = report.skipped - count
        steps = [
            Step(report.turn, step.kind, step.text) for step in report.steps[max(-missed, 0) :]
        ]
        if missed > 0:
            steps.insert(0, Step(report.turn, "gap", f"{format_count(missed, 'step')} not shown"))
        return tuple(steps)


def describe_delivery(host: LocalPeer, name: str) -> Delivery:
    """Return whether a chat message to an agent now `starts` a turn, `steers` one or `waits`.

    A turn on another machine says that it can be steered only while this machine watches it.
    """
    with _open_local_agent(host, name) as agent:
        if agent is not None:
            return _describe_local_delivery(agent)
    with suppress(SomaError):
        report = _fetch_report(host, name)
        if report and report.state != "ended" and presence.is_current(host, report.at):
            return report.state
    leases = presence.load_chats(host.folder, name).leases.values()
    # A heartbeat can be old, and a watched turn would have reported itself.
    is_watched = _find_remote_agent(host, name) and any(
        presence.is_current(host, at_ms) for at_ms in leases
    )
    neighbour = host.home.neighbours.all().get(name)
    state = json.loads(neighbour.agent).get("state") if neighbour and neighbour.agent else ""
    return "waits" if state == "paused" or (state == "busy" and not is_watched) else "starts"


def _describe_local_delivery(agent: LocalPeer) -> Delivery:
    assert agent.folder is not None
    turn = agent.home[TurnStore].get_running_turn()
    if turn is None:
        return "waits" if find_obstacle(agent) or not get_authorization(agent).may_act else "starts"
    return (
        "steers" if is_steerable(agent, turn, get_turn_folder(agent.folder, turn.id)) else "waits"
    )


def _read_local_state(agent: LocalPeer) -> tuple[StepReport | None, LiveState]:
    assert agent.folder is not None
    turn = agent.home[TurnStore].get_last_turn()
    if turn is None:
        return None, LiveState()
    is_running = turn.outcome == "running" and find_dead_turn(agent) is None
    steered = tuple(agent.home[JournalStore].list_steered(turn.journal_id))
    state = LiveState(turn.id if is_running else None, (), steered)
    return load_report(get_turn_folder(agent.folder, turn.id)), state


@contextmanager
def _open_local_agent(host: LocalPeer, name: str) -> Iterator[LocalPeer | None]:
    is_here = get_authorization(host).get_host(name) == host.name
    agent = None
    with ExitStack() as stack:
        for folder in list_agent_folders(host.folder) if is_here else ():
            with suppress(HomeError):  # `peer status` reports a damaged agent.
                if read_identity(folder).name == name:
                    agent = stack.enter_context(open_for_reading(host, folder))
        yield agent if agent and is_agent_home(agent.home) else None


def _find_remote_agent(host: LocalPeer, name: str) -> Member | None:
    member = get_authorization(host).find_member(name)
    machines = {machine.name for machine in list_other_machines(host)}
    return member if member and member.active and member.host in machines else None


def _fetch_report(host: LocalPeer, name: str) -> StepReport | None:
    if (member := _find_remote_agent(host, name)) is None:
        return None
    with presence.open_channel(host, member, name) as channel:
        return channel.fetch_document(STEPS_FILE, STEPS, StepReport)


def _publish_watch(host: LocalPeer, agent: Member, chats: presence.Chats) -> None:
    watch = Watch(
        network=host.identity.network,
        author=host.name,
        key=host.signer.key,
        reader=agent.name,
        agent=agent.name,
        at=max(chats.leases.values(), default=0),
        shown=tuple(chats.shown),
    )
    with suppress(SomaError), presence.open_channel(host, agent, agent.name) as channel:
        channel.publish_document(WATCH_FILE, watch)
