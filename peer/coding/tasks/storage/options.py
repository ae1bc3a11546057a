"""The definition of a task: the user's request, and the facts about its creation.

Each class extends a wire type. A field of the wire type is stored, shown and sent to other peers.
A field that is declared here is stored and shown, but never sent, and no other peer can set it.
"""

from __future__ import annotations

from typing import Literal

from peer.coding.tasks.wire.task_messages import SharedOptions, SharedOrigin
from peer.coding.tasks.wire.tasks import Event
from peer.trust.policy import Action, Party, Verdict, decide
from soma_protocol.messages import Source
from soma_protocol.records import record


@record(kw_only=True)
class TaskOptions(SharedOptions):
    """The user's choices of how and where a task runs. Empty values mean the default.

    Unlike on the wire, `on` may be a short name, and `engine` may list several engines.

    Attributes:
        repo: The path of the git repository to work in.
        uncommitted: Whether to start from its working tree instead of its last commit.
        pull_request: Whether to start from the base branch of its remote, apart from other
            submissions, and to publish the result as a pull request.
        every: The cron expression of a recurring task.
        no_sandbox: Whether the user wants this local task to run unconfined.
    """

    repo: str = ""
    uncommitted: bool = False
    pull_request: bool = False
    every: str = ""
    no_sandbox: bool = False

    @property
    def is_remote(self) -> bool:
        """Whether the task is to be assigned to another peer."""
        return bool(self.on or self.squad)

    @property
    def reports_on_repository(self) -> bool:
        """Whether the task has a repository, of which it keeps no change."""
        return self.kind == "report" and bool(self.repo)

    @property
    def review_event(self) -> Event | None:
        """The event that holds a checked result for its first review, or None if it needs none."""
        if self.reviewer:
            return "needs reviewer"
        return "needs review" if self.review else None

    @property
    def needs_postprocessing(self) -> bool:
        """Whether the result must be committed, checked, packed or unpacked before it counts."""
        return bool(self.repo or self.check or self.is_remote)


@record
class TakenWork:
    """The work of a handoff that its user has taken back.

    Attributes:
        commit: The task's latest commit at that time, or "" if it had none.
        attempt: The number of its latest attempt at that time.
        directory: The working tree that got the files.
    """

    commit: str
    attempt: int
    directory: str


@record
class SourceSession:
    """The interactive session that a handoff continues.

    Attributes:
        id: Its id in the home, or 0 if it is not registered.
        program: Its agent program, such as `claude`.
        handle: The program's own id of the conversation, or "" if that is unknown.
    """

    id: int
    program: str
    handle: str = ""


@record
class Awaited:
    """A request, or a task of another machine, for which a task waits."""

    kind: Literal["request", "task"]
    id: str


@record(kw_only=True)
class TaskOrigin(SharedOrigin):
    """The facts about a task's creation, which decide how far it is trusted and who pays for it.

    Attributes:
        account: The account of the shell that submitted the task; see
            `peer.engines.environment`.
        turn_agent: The hosted agent whose turn added the task. Its budget pays, and the task only
            returns a result (TEAM-80).
        request: That turn's request. The task's cost is booked to it, to `goal` and to `project`.
        approval_reason: Why that agent's task needs a steward's approval, or "" if it does not.
        is_planned: Whether the task comes from a draft that the user accepted.
        requested_on: For the method `plan`, the option `on` before any default, for its tasks.
        requested_squad: The same for `squad`.
        first_attempt: On a coordinator, the number of the first attempt that its own term assigns.
            It is 0 once the user has made the work of earlier terms obsolete.
        source_session: On the submitter of a handoff, the session that it continues, if any.
        taken_back: On the submitter of a handoff, the work that the user last took back.
        announced_term: On the submitter, a standby's term of which no record has arrived yet.
        awaits: The work outside the queue that it comes after, until the answers are its inputs.
        wait_failure: The reason why those answers cannot come at present, or "".
        sources: The marks of `turn_agent`, if any, and then those of the answers' authors.
    """

    account: str = ""
    turn_agent: str = ""
    request: str = ""
    goal: str = ""
    project: str = ""
    approval_reason: str = ""
    is_planned: bool = False
    requested_on: str = ""
    requested_squad: str = ""
    first_attempt: int = 0
    source_session: SourceSession | None = None
    taken_back: TakenWork | None = None
    announced_term: int = 0
    awaits: tuple[Awaited, ...] = ()
    wait_failure: str = ""
    sources: tuple[Source, ...] = ()

    @property
    def parties(self) -> set[Party]:
        """The parties that wrote the task, apart from other peers. Any agent counts as own."""
        parties = {Party.OWN_AGENT if self.by_agent or self.is_handoff else Party.OWNER}
        if self.sources or any(each.kind == "request" for each in self.awaits):
            parties.add(Party.OWN_AGENT)
        if self.forge:
            parties.add(Party.FORGE)
        return parties

    @property
    def has_marked_source(self) -> bool:
        """Whether an input may have private data, or the words of an outsider or a guest."""
        return any(each.private_data or each.origin or each.from_person for each in self.sources)

    def forbids(self, action: Action) -> bool:
        """Return whether the policy denies an action to those parties, whatever a person says."""
        if self.turn_agent and action in (Action.USE_PRIVATE_FILES, Action.ACT_AS_PEER):
            return True  # These are rights of the host, which the agent lacks.
        if action is Action.ACT_AS_PEER and self.has_marked_source:
            return True  # Its messages would lack those marks.
        if action is Action.USE_PRIVATE_FILES and any(each.origin for each in self.sources):
            return True
        return decide(action, self.parties) == Verdict.DENY

    @property
    def requires_sandbox(self) -> bool:
        """Whether no setting or option lets the task's commands run outside the sandbox."""
        return self.forbids(Action.RUN_UNCONFINED)

    @property
    def is_from_issue(self) -> bool:
        """Whether the task's text comes from an issue on a forge."""
        return bool(self.forge and self.forge.issue)

    @property
    def is_public(self) -> bool:
        """Whether anyone may be able to read the agent's words on a forge."""
        return self.forge is not None and not self.forge.is_private

    @property
    def withholds_knowledge(self) -> bool:
        """Whether the task gets no insight, because its readers may not see all of this peer's."""
        return self.is_public or bool(self.turn_agent)

    @property
    def has_daily_budget(self) -> bool:
        """Whether a daily budget of its submitter pays for it."""
        return bool(self.turn_agent or (self.forge and self.forge.daily_budget))


DEFAULT_TASK_OPTIONS = TaskOptions()
USER_ORIGIN = TaskOrigin()
