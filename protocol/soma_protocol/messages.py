"""Items: the messages and pieces of knowledge that pages contain.

An item is one canonical JSON object with a head that all kinds share and a kind-specific `body`.
Its id derives from the hash of its bytes, which include the author, so no peer can pass off
another's item as its own.

An item with an unknown kind or an invalid body is still stored and acknowledged. An invalid head
causes only that item to be rejected, not its page. A caller that knows more kinds than this module
passes their types to `parse_body`.
"""

from __future__ import annotations

import hashlib
from dataclasses import field
from typing import Annotated, Any, ClassVar, Literal, Protocol

from soma_protocol import canonical, limits, wire
from soma_protocol.cache import memoized
from soma_protocol.errors import RuleError
from soma_protocol.records import record, replace
from soma_protocol.wire import (
    AddressText,
    AtMost,
    Audience,
    Between,
    Count,
    Epoch,
    Hash,
    ItemId,
    Key,
    Line,
    Matches,
    Millis,
    PeerName,
    Permille,
    RepositoryName,
    Salt,
    SessionName,
    Text,
    Topics,
    Word,
)

Severity = Literal["info", "warn", "critical"]
CallOutcome = Literal["done", "refused", "unknown", "held", "denied"]
ItemKind = Annotated[str, Matches(r"[a-z][a-z0-9_-]*", limits.kind_chars_max)]
Evidence = Annotated[tuple[Line, ...], AtMost(limits.evidence_max)]
ApprovalId = Annotated[str, Matches(r"[a-z2-7]{8}", 8)]
FieldNames = Annotated[tuple[Text, ...], AtMost(limits.approval_fields_max)]
InsightIds = Annotated[tuple[ItemId, ...], AtMost(limits.cited_insights_max)]
RequestIds = Annotated[tuple[ItemId, ...], AtMost(limits.dependencies_max)]
DataDigest = Annotated[str, Matches(r"[0-9a-f]+", 64)]
# A relative path with slashes. No component consists of dots or starts with a tilde.
_COMPONENT = r"\.*[^.~/\\:\x00-\x1f\x7f][^/\\:\x00-\x1f\x7f]*"
SOURCE_PATH_PATTERN = rf"{_COMPONENT}(?:/{_COMPONENT})*"
SourcePath = Annotated[str, Matches(SOURCE_PATH_PATTERN, limits.line_chars_max)]
PathGlob = Annotated[str, Matches(r"[^\x00-\x1f\x7f]+", limits.glob_chars_max)]


class Body(Protocol):
    """The content of an item: a record whose class names the item's kind."""

    kind: ClassVar[str]


@record(kw_only=True)
class Source:
    """The reply that a note passes on, as the note's author claims. The rest is from its head.

    Attributes:
        request: The id of the request that it answers.
        id: Its id.
        key: The key that has signed it.
        count: The number of such notes that the author sends in this thread.
    """

    request: ItemId
    id: ItemId
    key: Key
    count: Count = 1
    author: AddressText
    at: Millis
    from_person: PeerName | None = None
    is_unconfined: bool | None = None
    private_data: DataDigest | None = None
    origin: ItemId | None = None
    is_confined: bool | None = None


@record(kw_only=True)
class Note:
    """The body of a plain text message that needs no reply and triggers no action.

    Attributes:
        routine: The name of the author's routine or reminder of which it is the report.
        is_cancellation: Whether it only says that its author's owner has cancelled a request.
        source: The reply whose files it has, and whose text follows its first line.
        project: As in `Question`.
    """

    kind: ClassVar[str] = "note"
    text: Text
    routine: Line | None = None
    is_cancellation: bool | None = None
    source: Source | None = None
    project: Line | None = None


@record(kw_only=True)
class Question:
    """The body of a question, which any recipient may answer.

    Attributes:
        preferred_peers: The peers that the author considers the best experts, who should answer
            first. Only the first of them lets its agent research the question.
        asker: The original asker, if the author forwards the question. The answer is meant for that
            peer.
        repository: The repository that it is about, as in `Insight`, or None if that is unknown.
        known_answer: The id of an item that the author has already found as a possible answer.
        squad: The only squad whose members it is for, or None for all peers.
        is_chat: Whether it continues a chat, so that it may steer a running turn (CAUSE-30).
        is_forwarded: Whether it only passes on another person's message, which is attached.
        goal: The id of the charter's goal that it serves.
        project: The client to which its cost is booked (SPEND-4).
        parent: The id of the author's request for which it is asked.
        quote: A passage to which the text refers. It lacks the author's authority (PHONE-9).
        after: The requests whose answers its author passes on, in notes that have it as `thread`.
    """

    kind: ClassVar[str] = "question"
    text: Text
    topics: Topics = ()
    preferred_peers: Annotated[tuple[AddressText, ...], AtMost(limits.preferred_peers_max)] = ()
    asker: AddressText | None = None
    repository: Line | None = None
    known_answer: ItemId | None = None
    squad: Word | None = None
    is_chat: bool | None = None
    is_forwarded: bool | None = None
    goal: Word | None = None
    project: Line | None = None
    parent: ItemId | None = None
    quote: Text | None = None
    after: RequestIds | None = None


@record(kw_only=True)
class Research:
    """The body of a published step in the research on a question, which is its thread.

    Attributes:
        step: From the asker, `assign` or `closed`. From the assigned peer, `busy`, `unknown`,
            `answered` or `withdrawn` (its answer was disputed). From a bridge to a region,
            `searched` or `partial`.
        peer: In an `assign`, the peer whose agent should research the question now. From a bridge,
            the member that waits for the search.
    """

    kind: ClassVar[str] = "research"
    step: Word
    peer: AddressText | None = None


@record(kw_only=True)
class Answer:
    """The body of a reply to a question.

    Attributes:
        insights: The ids of the insights that support it.
        quote: A passage to which the text refers, as in `Question`.
    """

    kind: ClassVar[str] = "answer"
    text: Text
    insights: InsightIds = ()
    quote: Text | None = None


@record(kw_only=True)
class Completion:
    """The empty body that settles a question (`ItemHead.re`) after its interim replies."""

    kind: ClassVar[str] = "completion"


@record(kw_only=True)
class InsightSource:
    """The place in a file from which an insight was imported, as its author claims.

    Attributes:
        path: The file's path in the insight's repository, or None if it is outside of it.
        position: The number of insights that preceded it in the file when it was published.
        digest: The SHA-256 of the file's text at that time.
        is_agent_memory: Whether the file is one in which an agent keeps its own notes.
    """

    path: SourcePath | None = None
    position: Count = 0
    digest: Hash | None = None
    is_agent_memory: bool = False


@record(kw_only=True)
class InsightTriggers:
    """The situations in which an insight's author wants it shown. They confer no trust.

    Attributes:
        always: Whether it applies to all work in its repository.
        paths: Globs for the files that it applies to, relative to the repository's root. `*` and
            `?` match within one component, and `**` matches any number of components.
        errors: Lines of error output that it explains, as literal text.
    """

    always: bool = False
    paths: Annotated[tuple[PathGlob, ...], AtMost(limits.trigger_paths_max)] = ()
    errors: Annotated[tuple[Line, ...], AtMost(limits.trigger_errors_max)] = ()


@record(kw_only=True)
class Insight:
    """The body of a piece of knowledge that the author has learned and shares.

    Attributes:
        confidence: The author's confidence, in thousandths.
        valid_from: The time from which it applies, in milliseconds since the Unix epoch.
        valid_until: The time at which it stops applying.
        supersedes: The ids of the insights that it replaces.
        derived_from: The ids of the insights that it repeats, the original first.
        repository: The repository that it applies to: the normalised URL of its origin, or else its
            root commit. None if it applies everywhere.
        squad: The squad that it applies to, or None for all peers.
        task: If it is the lesson of a task, that task's id.
        contributors: The other peers whose text the agent that wrote it had read, such as the
            submitter of that task. It deserves no more trust than any of them.
        worker: The pool worker whose agent wrote it, if the author only passes it on.
        has_linked_input: Whether the agent that wrote it could have read a linked cluster's text.
        source: The file that it was imported from.
        triggers: When to show it, in addition to prompts that share its words.
    """

    kind: ClassVar[str] = "insight"
    text: Text
    topics: Topics = ()
    confidence: Permille = 500
    evidence: Evidence = ()
    valid_from: Millis | None = None
    valid_until: Millis | None = None
    supersedes: InsightIds = ()
    derived_from: InsightIds = ()
    repository: Line | None = None
    squad: Word | None = None
    task: ItemId | None = None
    contributors: Annotated[tuple[AddressText, ...], AtMost(limits.contributors_max)] | None = None
    worker: AddressText | None = None
    has_linked_input: bool | None = None
    source: InsightSource | None = None
    triggers: InsightTriggers | None = None


@record(kw_only=True)
class Alert:
    """The body of an item that reports a health issue of its author, such as a full disk."""

    kind: ClassVar[str] = "alert"
    text: Text
    severity: Severity = "warn"


@record(kw_only=True)
class Endorsement:
    """The body of a message that supports an earlier insight, whose id is in `ItemHead.re`."""

    kind: ClassVar[str] = "endorsement"
    text: Text = ""


@record(kw_only=True)
class Dispute:
    """The body of a message that contradicts an earlier insight (`ItemHead.re`), with a reason.

    Attributes:
        is_outdated: Whether the fact has changed since, so that its author is not at fault.
    """

    kind: ClassVar[str] = "dispute"
    reason: Text
    is_outdated: bool | None = None


@record(kw_only=True)
class Retraction:
    """The body of a message that withdraws one of the author's earlier ones (`ItemHead.re`)."""

    kind: ClassVar[str] = "retraction"
    reason: Text = ""


@record(kw_only=True)
class Erasure:
    """The body of a request to delete the author's published items with these hashes."""

    kind: ClassVar[str] = "erasure"
    items: Annotated[tuple[Hash, ...], AtMost(limits.erased_max)]


@record(kw_only=True)
class Escalation:
    """The body of a report to a steward about a problem that needs a person.

    Attributes:
        key: An identifier that stays the same for one problem.
        remedy: The suggested fix.
        report_count: How often the problem has been reported.
        resolved: Whether the problem is now resolved.
    """

    kind: ClassVar[str] = "escalation"
    key: Line
    text: Text
    remedy: Text = ""
    severity: Word = "critical"
    report_count: Count = 1
    resolved: bool = False


@record(kw_only=True)
class StewardApproval:
    """The body of a request for a steward's approval; see `soma_protocol.governance.approval`.

    Attributes:
        audience: The intended audience of the item.
        item: The exact item that needs approval.
        rule: The policy rule that requires the approval.
        until: The request's expiry on the requester's clock, in milliseconds since the Unix epoch.
    """

    kind: ClassVar[str] = "request"
    audience: Audience
    item: dict[str, Any]
    rule: Line = ""
    until: Millis


@record(kw_only=True)
class RunRequest:
    """The base of the bodies with which a `StewardApproval` asks for the effect `run`.

    Attributes:
        method: The way in which the author would run something. Charter rules match on it.
    """

    kind: ClassVar[str]
    method: Line


@record(kw_only=True)
class EncryptedMail:
    """A page or receipt for a peer in another cluster, with the facts that bridges need.

    Attributes:
        to: The recipient's full address.
        digest: A value that is equal for all retries of a page or of an unchanged receipt.
        item_kind: The kind of the page's item, to which a bridge applies the charter's policy.
        item: The id of that item unless it is automatic, for a note that it is undeliverable.
        ciphertext: The signed document in base64url, or None while the author lacks the
            recipient's encryption key.
    """

    to: AddressText
    digest: Hash
    is_receipt: bool = False
    item_kind: ItemKind | None = None
    item: ItemId | None = None
    ciphertext: Annotated[str, Matches(r"[A-Za-z0-9_-]+", limits.item_bytes_max)] | None = None


@record(kw_only=True)
class Relay:
    """The body of an item in which a bridge forwards a page from another cluster.

    See `soma_protocol.relay`.

    Attributes:
        page: In a feed, the page as its author signed it, with null for each omitted item.
        path: The bridges that forwarded it earlier, in order. It is informational.
        mail: In a direct message, the encrypted page or receipt.
        card: In a direct message, the card of the peer that signed `mail`.
        visits: The number of further clusters that each question in `page` may reach from here.
    """

    kind: ClassVar[str] = "relay"
    page: dict[str, Any] = field(default_factory=dict)
    path: Annotated[tuple[AddressText, ...], AtMost(limits.path_max)] = ()
    mail: EncryptedMail | None = None
    card: dict[str, Any] | None = None
    visits: Count = 0


@record(kw_only=True)
class Copies:
    """The body of a direct message that brings some of its author's restricted items.

    Attributes:
        key: Only from a host to its agent: the key under which the host has received the items,
            which are then those of other peers.
    """

    kind: ClassVar[str] = "copies"
    items: tuple[dict[str, Any], ...]
    key: Key | None = None


@record(kw_only=True)
class Hop:
    """One step of a message's way: the next machine got it from `signer` at `received_at`."""

    signer: AddressText
    key: Key
    received_at: Millis


@record(kw_only=True)
class InboxUpdate:
    """The body that brings a message or marks to another machine of the same user.

    Attributes:
        message: An item that was sent to the user's machine `to`.
        is_attached: Whether that item is instead the only attachment, because of its size.
        hops: The way on which the item has reached this update's author, starting with the item's
            author. It is empty if both are the same.
        read: The ids of messages that the user has read.
        answered: The ids of questions that the user has answered.
    """

    kind: ClassVar[str] = "inbox"
    message: dict[str, Any] | None = None
    is_attached: bool = False
    to: AddressText | None = None
    hops: Annotated[tuple[Hop, ...], AtMost(limits.inbox_hops_max)] = ()
    read: Annotated[tuple[ItemId, ...], AtMost(limits.inbox_marks_max)] = ()
    answered: Annotated[tuple[ItemId, ...], AtMost(limits.inbox_marks_max)] = ()


@record(kw_only=True)
class Sharing:
    """The body of a user's decision on whether a squad reads the lessons of a repository.

    The item's `restriction` names the user, the squad and the repository.

    Attributes:
        version: Odd to start sharing, and even to end it. The highest version is in effect.
    """

    kind: ClassVar[str] = "sharing"
    version: Count


@record(kw_only=True)
class OpenApproval:
    """A request for a user's approval, as the machine that stores it describes it.

    Attributes:
        digest: The hash of its content, from which `id` is derived.
        asked_at: The time at which it was asked. It tells apart approvals with the same content.
        agent: The name of the agent that waits for the decision, or "".
        request: The ID of that agent's request that waits for it, or "".
        lasting: A phrase that says what an approval for good covers, or "" if there is none.
        is_cut: Whether `text` is only the start, so that the reader may only deny it.
        requester: The name of the peer that made that request, or "".
        purpose: The agent's own reason for asking, or "".
        fields: A JSON object with the decoded fields of a call, or "". It is text, because a value
            may be a fraction.
        is_correctable: Whether a decision may change the fields.
        request_title: The start of the request's first message, or "".
        approvers: The people who may decide it besides the owner.
        needs_terminal: Whether a chat can only deny it.
        open_fields: The fields that the rule of an approval for good never limits.
    """

    id: ApprovalId
    kind: Line
    digest: Hash
    asked_at: Line
    summary: Line
    text: Text
    agent: Line = ""
    lasting: Line = ""
    notes: Evidence = ()
    is_cut: bool = False
    request: Line = ""
    requester: Line = ""
    purpose: Line = ""
    fields: Text = ""
    is_correctable: bool = False
    request_title: Line = ""
    approvers: Annotated[tuple[PeerName, ...], AtMost(limits.named_people_max)] = ()
    needs_terminal: bool = False
    open_fields: FieldNames = ()


@record(kw_only=True)
class FieldCorrection:
    """The new `text` of the field with a `name`. The value keeps its type."""

    name: Text
    text: Text


@record(kw_only=True)
class OpenApprovals:
    """The `ids` of all of a machine's open approvals, and one that is `new` to the recipient.

    With `lists_rules`, they are instead the rules of its agents, which a denial revokes.
    """

    ids: Annotated[tuple[ApprovalId, ...], AtMost(limits.open_approvals_max)]
    new: OpenApproval | None = None
    lists_rules: bool = False


@record(kw_only=True)
class PendingApprovals:
    """The body of a message with its author's `OpenApprovals`, encrypted for the recipient."""

    kind: ClassVar[str] = "approvals"
    ciphertext: Annotated[str, Matches(r"[A-Za-z0-9_-]+", limits.item_bytes_max)]


@record(kw_only=True)
class UserDecision:
    """The body of a user's decision on the `OpenApproval` with this `id`, `digest` and `asked_at`.

    Attributes:
        is_lasting: Whether the approval is for good.
        reason: The explanation of a denial.
        corrections: The changes to the fields of a call.
        max_fields: The fields for which the rule of `is_lasting` allows numbers up to a limit, each
            as `FIELD=LIMIT`, or as `FIELD` if the call's value is the limit.
        any_fields: The fields for which it allows any value.
        is_from_terminal: Whether the user made it on the author's machine, and not in a chat.
        is_for_standby: Whether it repeats the revocation of a rule for its agent's standby.
    """

    kind: ClassVar[str] = "decision"
    id: ApprovalId
    digest: Hash
    asked_at: Line
    is_approved: bool
    is_lasting: bool = False
    reason: Line = ""
    corrections: Annotated[tuple[FieldCorrection, ...], AtMost(limits.approval_fields_max)] = ()
    max_fields: FieldNames = ()
    any_fields: FieldNames = ()
    is_from_terminal: bool = False
    is_for_standby: bool = False


@record(kw_only=True)
class Handled:
    """The body that tells an agent's new key which of the author's messages need no turn."""

    kind: ClassVar[str] = "handled"
    ids: Annotated[tuple[ItemId, ...], AtMost(limits.handled_ids_max)]


@record(kw_only=True)
class Handover:
    """The body of a user's request that the agent with `key` stop and send its final copy.

    With `needs_folder`, an agent that has done so also removes its directory in the shared folder.
    """

    kind: ClassVar[str] = "handover"
    key: wire.Key
    needs_folder: bool = False


@record(kw_only=True)
class StoppedCall:
    """The `digest` of a changing call, its time, and whether it has certainly taken effect."""

    digest: ItemId
    at: Millis
    is_done: bool


@record(kw_only=True)
class StoppedReminder:
    """An unfinished reminder: its `digest`, its time, and the delay with which it was set, or 0."""

    digest: ItemId
    text: Text
    due_at: Millis
    delay_ms: Millis
    depth: Count


@record(kw_only=True)
class Stopped:
    """The body with which a machine tells an agent that it has stopped running it.

    Attributes:
        term: The agent's term that the machine has seen.
        has_worked: Whether it has had a turn or made a call since that term's `copy_at`.
        calls: The newest of those calls.
        inputs: The digests of the newest inputs of those turns.
        reminders: The newest reminders that it has not finished.
        is_paused: Whether the agent has been paused there since `copy_at`.
        rules: The digests of the rules that it still had there, or None if it never ran there.
        cancelled: The ids of the newest requests that were cancelled since `copy_at`.
        denied: The digests of the newest calls that were denied since then.
    """

    kind: ClassVar[str] = "stopped"
    term: Count
    has_worked: bool
    calls: Annotated[tuple[StoppedCall, ...], AtMost(limits.handled_ids_max)] = ()
    inputs: Annotated[tuple[ItemId, ...], AtMost(limits.handled_ids_max)] = ()
    reminders: Annotated[tuple[StoppedReminder, ...], AtMost(limits.handled_ids_max)] = ()
    is_paused: bool = False
    rules: Annotated[tuple[ItemId, ...], AtMost(limits.handled_ids_max)] | None = None
    cancelled: Annotated[tuple[ItemId, ...], AtMost(limits.handled_ids_max)] = ()
    denied: Annotated[tuple[ItemId, ...], AtMost(limits.handled_ids_max)] = ()


ControlAction = Literal[
    "pause", "resume", "cancel", "retry", "tell", "answer", "reject", "show", "log", "diff"
]


@record(kw_only=True)
class Control:
    """The body of an order to an agent, or to the holder of a request or a task.

    Attributes:
        request: The id of that work. Without it, `cancel` means the request of the latest turn.
        text: The note, answer, feedback or reason for a task.
        attempt: The attempt whose question or result the order is about.
        options: The further arguments of the command, by name.
    """

    kind: ClassVar[str] = "control"
    action: ControlAction
    request: ItemId | None = None
    text: Text = ""
    attempt: Count | None = None
    options: dict[str, Any] | None = None


@record(kw_only=True)
class ControlResult:
    """The body of the reply to a `Control`: whether it took effect, and a sentence for the user.

    Attributes:
        exit_code: For a refusal, that of the command.
    """

    kind: ClassVar[str] = "control-result"
    is_applied: bool
    text: Line
    exit_code: Annotated[int, Between(1, 6)] | None = None


AssignmentState = Literal[
    "blocked", "queued", "offered", "assigned", "recalling", "done", "failed", "cancelled"
]


@record(kw_only=True)
class ListedWait:
    """One thing that a listed task waits for, with a phrase that follows "waits for"."""

    kind: Literal["approval", "request", "task", "answer", "reminder"]
    id: Line = ""
    text: Line


@record(kw_only=True)
class ListedTask:
    """The fields of a listing that only a task has.

    Attributes:
        holder: Its submitter.
        version: Grows with each term and revision that its holder and its coordinator share.
        epoch: The author's epoch, with whose end an open task is forgotten.
        coordinator: The other peer that has accepted it, if any.
        agent: The holder's agent that has started it, if any.
        needs: The step that it needs from its user, if any.
    """

    holder: PeerName
    version: Count
    epoch: Epoch | None = None
    coordinator: Line | None = None
    agent: PeerName | None = None
    labels: Topics | None = None
    attempt: Count = 0
    needs: Literal["answer", "review", "merge", "repair"] | None = None
    waits: Annotated[tuple[ListedWait, ...], AtMost(limits.dependencies_max)] = ()
    created_at: Millis
    updated_at: Millis
    micro_usd: Count = 0
    tokens: Count = 0
    has_unknown_cost: bool = False
    is_cancelling: bool = False


@record(kw_only=True)
class Listing:
    """The body that shows the state of a task, or of a question whose recipient is chosen later.

    Attributes:
        request: The id of the question or the task.
        target: For a question, the name of a squad, `all`, or the full address of one peer.
        state: Only a task can be `running` or `waiting`.
        text: The start of the question or the task.
        waits_for: The ids of the requests that must be answered first, and are not yet.
        assignee: The peer that has the question.
        reason: Why it is queued, stalled or has failed.
    """

    kind: ClassVar[str] = "listing"
    request: ItemId
    target: Annotated[str, Matches(r"[a-z0-9][a-z0-9._@-]*", limits.line_chars_max)] | None = None
    state: Literal[AssignmentState, "running", "waiting"]
    text: Text
    priority: Annotated[int, Between(0, 4)] = 2
    goal: Word | None = None
    parent: ItemId | None = None
    waits_for: RequestIds = ()
    assignee: AddressText | None = None
    reason: Line = ""
    task: ListedTask | None = None


SignalStep = Literal[
    "take",
    "watch",
    "recall",
    "done",
    "failed",
    "retried",
    "cancelled",
    "returned",
    "kept",
    "await",
    "answered",
    "unanswered",
    "withheld",
]


@record(kw_only=True)
class Signal:
    """The body of one step in the assignment of the request with the id `request`.

    Attributes:
        step: `take` claims an offer. `watch` asks for the reports `failed` and `retried`, and at
            last `done` or `cancelled`. `recall` asks an agent to cancel the request unless it has
            made a change, and is answered by `returned` or `kept`. `await` is like `watch`, but
            instead of `done` it gets `answered`, `unanswered` or `withheld`.
        replies: With `answered`, the ids of the author's messages that have the answer.
    """

    kind: ClassVar[str] = "signal"
    request: ItemId
    step: SignalStep
    replies: Annotated[tuple[ItemId, ...], AtMost(limits.passed_replies_max)] | None = None


@record(kw_only=True)
class TaskNotifier:
    """The body of a message with its author's notification targets, encrypted for the recipient."""

    kind: ClassVar[str] = "task-notifier"
    ciphertext: Annotated[str, Matches(r"[A-Za-z0-9_-]+", limits.item_bytes_max)]


BODY_TYPES_BY_KIND: dict[str, type[Body]] = {
    kind.kind: kind
    for kind in (
        Note,
        Question,
        Research,
        Answer,
        Completion,
        Insight,
        Alert,
        Endorsement,
        Dispute,
        Retraction,
        Erasure,
        Escalation,
        StewardApproval,
        Relay,
        Copies,
        InboxUpdate,
        Sharing,
        PendingApprovals,
        UserDecision,
        Handled,
        Handover,
        Stopped,
        Control,
        ControlResult,
        Listing,
        Signal,
        TaskNotifier,
    )
}


# These kinds enter the knowledge graph and may be forwarded to other clusters.
KNOWLEDGE_KINDS = (
    Answer.kind,
    Dispute.kind,
    Endorsement.kind,
    Insight.kind,
    Question.kind,
    Retraction.kind,
)


RESTRICTED_KINDS = (
    Insight.kind,
    Endorsement.kind,
    Dispute.kind,
    Retraction.kind,
    Erasure.kind,
    Sharing.kind,
)


@record(kw_only=True)
class Restriction:
    """The readers of an item that is not for the whole cluster.

    Attributes:
        owner: A peer of the user whose peers read it, and who decides on sharing it.
        repository: The repository with whose lessons it is shared, as in `Insight`.
        squad: A squad to which that user has addressed this item.
    """

    owner: AddressText
    repository: Line | None = None
    squad: Word | None = None


@record(kw_only=True)
class Attachment:
    """A reference to an encrypted file in the author's `blobs/` folder, identified by its hash.

    Attributes:
        size: The size of the ciphertext in bytes.
        name: The author's name for the file. It is for display and must never be used as a path.
        key: The key that decrypts the file. A relay omits it and the name.
    """

    sha256: Hash
    size: Annotated[int, Between(0, limits.blob_bytes_max)]
    name: Line = ""
    key: Key | None = None


@record(kw_only=True)
class ReportedCall:
    """A changing call as an agent's host reports it.

    Attributes:
        id: Its id, which is the same when it is reported again with another outcome.
        call: The MCP tool, or the HTTP method and as much of the path as the reader may see.
        remark: A detail of the outcome, such as `HTTP 422` or `withdrawn`.
        arguments: The start of its body, only for the agent's owner.
        agent: The name of the agent that made it, if that is not the item's author.
        claimed_by: The name of another user's agent, if only its word supports the report.
    """

    id: ItemId
    connection: Line
    call: Line
    outcome: CallOutcome
    remark: Line | None = None
    arguments: Line | None = None
    agent: Line | None = None
    claimed_by: Line | None = None


@record(kw_only=True)
class ActionList:
    """The `calls` that a message reports, oldest first, and the number that did not fit."""

    calls: Annotated[tuple[ReportedCall, ...], AtMost(limits.reported_calls_max)] = ()
    omitted: Count = 0


@record(kw_only=True)
class ItemHead:
    """The metadata that every item has, regardless of its kind.

    Attributes:
        salt: A random value that gives otherwise identical items different ids.
        priority: From 0 (most urgent) to 4.
        at: The creation time on the author's clock, in milliseconds since the Unix epoch. It is
            only displayed, never compared with another clock.
        auto: Whether the item was generated automatically.
        depth: The number of automatic replies since a person last wrote.
        re: The id of the item that this one replies to.
        thread: The id of the first item of the conversation.
        expires: The expiry time on the author's clock, also for display only.
        to_session: The recipient's agent session or program that should receive it.
        agent: The agent program that wrote it for the author's user, such as `claude`.
        from_session: The author's agent session that wrote it.
        repository: The name of the repository in which it was written.
        wake_depth: The number of times that agents have woken each other since a user's prompt.
        restriction: Its readers, if it travels in `Copies` instead of a feed.
        is_interim: Whether its author is still working on the request that it replies to.
        is_in_doubt: Whether its author is an agent that may have sent it before without a record.
        is_unconfined: Whether its author is an agent that ran without a sandbox when it wrote it.
        private_data: A digest of the IDs in its author's `AgentStatus.private_data`, if it had any.
        is_exported: Whether an agent wrote it for linked clusters too, as its owner had allowed.
        actions: The changing calls that an agent's host reports with a direct message. They are
            not in the body, so that the body's author cannot write them.
        from_person: The invited person for whom its author, a bot's machine, has signed it.
        to_person: The invited person for whom it is meant, instead of its recipient's user.
        origin: If an agent wrote it for an outsider's request, an id that is the same for that
            agent's requests of one correspondent, watch or condition.
        is_confined: Whether that request is kept from seeing others, as those that it feeds are.
    """

    author: AddressText
    kind: ItemKind
    salt: Salt
    at: Millis
    auto: bool = False
    depth: Count = 0
    priority: Annotated[int, Between(0, 4)] = 2
    re: ItemId | None = None
    thread: ItemId | None = None
    expires: Millis | None = None
    attachments: Annotated[tuple[Attachment, ...], AtMost(limits.attachments_max)] = ()
    to_session: SessionName | None = None
    from_session: SessionName | None = None
    repository: RepositoryName | None = None
    wake_depth: Count | None = None
    agent: SessionName | None = None
    restriction: Restriction | None = None
    is_interim: bool | None = None
    is_in_doubt: bool | None = None
    is_unconfined: bool | None = None
    private_data: DataDigest | None = None
    is_exported: bool | None = None
    actions: ActionList | None = None
    from_person: PeerName | None = None
    to_person: PeerName | None = None
    origin: ItemId | None = None
    is_confined: bool | None = None

    @property
    def is_progress(self) -> bool:
        """Whether it only reports that the answer will take longer."""
        return bool(self.is_interim) and self.kind == Note.kind and self.priority == 4

    @property
    def is_by_user(self) -> bool:
        """Whether the author's user wrote the item in person."""
        return not (self.auto or self.agent or self.from_session or self.from_person)


@record
class Item:
    """A parsed message or piece of knowledge, together with its canonical bytes.

    Attributes:
        id: The item id, which derives from `hash`.
        body: The content, or None if this version of the software does not support it.
        data: The canonical bytes.
        hash: The SHA-256 hash of `data` in hex.
    """

    id: str
    head: ItemHead
    body: Body | None
    data: bytes = field(repr=False)
    hash: str = field(repr=False)


MAX_AUTO_DEPTH = 4  # An item of this `depth` gets no automatic reply (AUTO-4).
_HEAD_DEFAULTS = {"auto": False, "depth": 0, "priority": 2, "attachments": []}


def build_item(head: ItemHead, body: Body) -> Item:
    """Encode a head and a body as an item.

    Raises:
        ValueError: Their kinds differ, or the text or item is too large.
    """
    if head.kind != body.kind:
        raise ValueError(
            f"the item's header has kind {head.kind} but its body has kind {body.kind}"
        )
    for name in ("text", "reason"):
        if len(getattr(body, name, "")) > limits.text_chars_max:
            raise ValueError(f"the text is longer than {limits.text_chars_max} characters")
    fields = wire.dump(head)
    for name, default in _HEAD_DEFAULTS.items():
        if fields[name] == default:
            del fields[name]
    data = canonical.encode(fields | {"body": wire.dump(body)})
    if len(data) > limits.item_bytes_max:
        raise ValueError(f"the item has {len(data)} bytes; the limit is {limits.item_bytes_max}")
    digest = item_hash(data)
    return Item(id_of_hash(digest), head, body, data, digest)


def item_hash(data: bytes) -> str:
    """Return the hex SHA-256 hash of an encoded item, as listed in page headers."""
    return hashlib.sha256(data).hexdigest()


def item_id(data: bytes) -> str:
    """Return the id of an encoded item: the first 26 base32 characters of its SHA-256 hash."""
    return id_of_hash(item_hash(data))


def id_of_hash(digest: str) -> str:
    """Convert an item's hex SHA-256 hash to its 26-character item id."""
    return canonical.encode_base32(bytes.fromhex(digest[:34]))[: limits.item_id_chars]


def parse_item(value: Any, data: bytes, digest: str, author: str) -> Item:
    """Validate an item from a verified page. An unsupported kind or body gives `body=None`.

    Args:
        value: The decoded item.
        data: Its canonical bytes.
        digest: Its hash.
        author: The full address of the page's author.

    Raises:
        RuleError: The item is too large, has an invalid head, or has another author (ITEM-1 to
            ITEM-3).
    """
    if len(data) > limits.item_bytes_max:
        raise RuleError(
            "ITEM-1", f"the item has {len(data)} bytes; the limit is {limits.item_bytes_max}"
        )
    head = wire.validate(ItemHead, data, "ITEM-2")
    if head.author != author:
        raise RuleError(
            "ITEM-3", f"an item claims to be by {head.author}, but its page is signed by {author}"
        )
    body = _validate_body(BODY_TYPES_BY_KIND.get(head.kind), value.get("body"))
    return Item(id_of_hash(digest), head, body, data, digest)


@memoized
def parse_body(item: Item, body_type: type[Body] | None) -> Item:
    """Return an item with its body parsed as `body_type`, or with none if it is invalid."""
    return replace(item, body=_validate_body(body_type, canonical.decode(item.data).get("body")))


def _validate_body(body_type: type[Body] | None, value: Any) -> Body | None:
    """Validate an item's body, or return None if it is invalid or of an unknown kind (ITEM-4)."""
    if body_type is None or not isinstance(value, dict):
        return None
    try:
        return wire.validate(body_type, canonical.encode_unchecked(value), "ITEM-4")
    except RuleError:
        return None
