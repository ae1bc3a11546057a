"""Let an agent propose a change, and apply it once the owner has approved it.

The owner is always shown the diff against the present file, and the approval's ID covers that
version. After any change of the file, the old ID is refused and a new approval takes its place.

An approval stores the digests of the file before and after the change. The file is then replaced
in one step, so after a kill its digest tells whether that has happened (PROPOSE-3). It is written
only between turns: a new file would escape a running sandbox's protection, and would count as that
turn's work.

A definition, which is `agent.toml` or a new agent, has a stored review in place of those digests.
While that is out of date, the proposal is not listed; the agent's next tick renews it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import PurePath

from peer.agents.admitter import needs_terminal_to_admit
from peer.agents.definition.config import load_agent_config
from peer.agents.journal.replay import (
    find_calling_turn,
    hash_arguments,
    record_action,
    replay_action,
)
from peer.agents.peers import find_owner, iter_hosted_agents, open_host
from peer.agents.proposals import definitions
from peer.agents.turns.limits import is_below_event_share, is_event_turn
from peer.agents.turns.requests import is_asked_by_owner
from peer.agents.turns.store import TurnRecord, TurnStore
from peer.agents.workspace.edits import Edit, check_edit, hash_content, plan_edit, read_content
from peer.agents.workspace.store import (
    PROPOSAL,
    ProposedChange,
    describe_proposal,
    get_terminal_keys,
    list_proposals,
)
from peer.bus.mail.updates import send_update
from peer.home.agent_facts import describe_absent_directory
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import Row, format_timestamp
from peer.home.validation import check_utf8
from peer.platform.untrusted_files import replace_untrusted_file
from peer.trust.approvals.decisions import lock_decisions
from peer.trust.approvals.kinds import (
    ApprovalKind,
    build_approval,
    load_salt,
    request_update,
    require_approval,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.secret_screening import refuse_secrets
from soma_protocol.errors import ShareUnavailableError, SomaError, UsageError
from soma_protocol.messages import Note
from soma_protocol.records import replace

MAX_OPEN_PROPOSALS = 5


def propose_change(
    agent: LocalPeer, path: str, text: str, old: str = "", instructions: str = ""
) -> ProposedChange:
    """Store a proposal of the calling turn, or return the identical one that it has made before.

    Args:
        agent: The agent.
        path: An instruction file or a `SKILL.md` in its directory, `agent.toml`, or `agents/NAME`.
        text: The new text.
        old: The passage that it replaces, or "" to append the text or to create the file.
        instructions: The `AGENTS.md` of a new agent.

    Raises:
        UsageError: The caller is no turn, the change is not allowed, or too many are waiting.
        SecretError: The diff seems to contain a secret.
    """
    if (turn := find_calling_turn(agent)) is None:
        raise UsageError("only an agent's turn can propose a change", "edit the file yourself")
    check_utf8(path + text + old + instructions, "the change")
    if not (text.strip() or old):
        raise UsageError("the change is empty", "give a new text, an old passage or both")
    config = load_agent_config(agent.home)
    with suppress(ValueError):
        path = str(PurePath(path).relative_to(config.directory))
    texts = (each.replace("\r\n", "\n") for each in (text, old, instructions))
    edit = Edit(PurePath(path).as_posix(), *texts)
    if instructions and not definitions.get_new_name(edit.path):
        raise UsageError("only a new agent has `instructions`", "give the path agents/NAME")
    details: Row = {}
    failure = None
    if definitions.is_definition(edit.path):
        try:  # This reads the shared folder, so it comes before the transaction.
            details = _review_request(agent, turn, edit)
        except UsageError as error:  # A repeated turn may find its proposal applied.
            failure = error
    arguments = list(edit)
    store = agent.home[ApprovalStore]
    with agent.home.transaction():
        if entry := replay_action(agent, turn, PROPOSAL, arguments):
            return describe_proposal(store.select(id=entry.result or "")[0])
        unfinished = list_proposals(agent, "waiting", "approved")
        id = hash_arguments(PROPOSAL, [turn.id, arguments])
        candidates = [*unfinished, *store.select(id=id)]
        row = next((row for row in candidates if row.details["edit"] == arguments), None)
        if row is None:
            if failure:
                raise failure
            if len(unfinished) >= MAX_OPEN_PROPOSALS or _has_used_share(agent, turn, unfinished):
                raise UsageError(
                    f"{len(unfinished)} of your proposals are already waiting",
                    "keep this one in your notes until your owner has decided them",
                )
            diff = details["review"]["text"] if details else check_edit(config, edit).diff
            refuse_secrets(agent, f"{text}\n{old}\n{diff}", "the diff")
            at = format_timestamp(agent.clock.wall_ms())
            details |= {"edit": arguments, "turn": turn.id, "failures": 0}
            row = Approval(id, PROPOSAL, id, id, text=diff, state="waiting", at=at, details=details)
            store.save(row)
        record_action(agent, turn, PROPOSAL, arguments, result=row.id, text=row.text.split("\n")[0])
    return describe_proposal(row)


def _has_used_share(agent: LocalPeer, turn: TurnRecord, unfinished: list[Approval]) -> bool:
    """Return whether a turn is an outsider's, and those have used their places (ROUTINE-8)."""
    turns = [agent.home[TurnStore].find_turn(row.details["turn"]) for row in unfinished]
    ids = [each.request_id for each in turns if each]
    return is_event_turn(agent, turn) and not is_below_event_share(agent, ids, MAX_OPEN_PROPOSALS)


def _review_request(agent: LocalPeer, turn: TurnRecord, edit: Edit) -> Row:
    """Return the details of a new proposal of a definition, or raise `SomaError` (PROPOSE-4)."""
    if not is_asked_by_owner(agent, turn):
        raise UsageError(
            "this needs a request in your owner's own words, and this turn serves none",
            "describe the change to your owner, who can then ask you for it",
        )
    with open_host(agent) as host:
        try:
            return _review(host, agent, edit)
        except UsageError as error:
            hint = "for the syntax, propose only the path agent.toml"
            raise UsageError(str(error), hint) from error


def _review(host: LocalPeer, agent: LocalPeer, edit: Edit) -> Row:
    basis = definitions.hash_basis(host, agent)
    plan, review = definitions.review_definition(host, agent, edit)
    steps = definitions.list_remaining_steps(agent, plan)
    if plan.previous is None and needs_terminal_to_admit(host):
        steps.append(f"{plan.name} works only once you have admitted it with the steward's key")
    return {"basis": basis, "review": review._asdict(), "steps": steps, "obstacle": ""}


def update_proposals(agent: LocalPeer) -> None:
    """Apply an agent's approved proposals, and ask its owner about the waiting ones. Idempotent."""
    if describe_absent_directory(agent.home):
        return
    _apply_instructions(agent)
    with suppress(SomaError), open_host(agent) as host:  # The next tick tries again.
        if _list_approved(agent, is_definition=True):
            with lock_decisions(host):  # The process that has decided may still be at work.
                _apply_definitions(host, agent)
        _ask_owner(host, agent)


def _list_approved(agent: LocalPeer, *, is_definition: bool) -> list[Approval]:
    rows = list_proposals(agent, "approved")
    return [row for row in rows if ("review" in row.details) == is_definition]


def _is_outdated(host: LocalPeer, agent: LocalPeer, row: Approval) -> bool:
    return "review" in row.details and row.details["basis"] != definitions.hash_basis(host, agent)


def _ask_owner(host: LocalPeer, agent: LocalPeer) -> None:
    for row in list_proposals(agent, "waiting"):
        if _is_outdated(host, agent, row):
            _renew_review(host, agent, row)
    for row in list_proposals(agent, "waiting"):
        if not _is_outdated(host, agent, row):
            require_approval(host, _build_approval(host, agent, row))


def _renew_review(host: LocalPeer, agent: LocalPeer, row: Approval) -> None:
    basis = definitions.hash_basis(host, agent)
    try:
        details = _review(host, agent, Edit(*row.details["edit"]))
    except UsageError as error:
        details = {"basis": basis, "obstacle": f"this no longer fits: {error}"}
    with agent.home.transaction():
        if agent.home[ApprovalStore].select(id=row.id) == [row]:  # It may have been decided.
            agent.home[ApprovalStore].save(replace(row, details=row.details | details))


def _apply_definitions(host: LocalPeer, agent: LocalPeer) -> None:
    """Put the approved definitions into effect. Requires `lock_decisions`.

    Raises:
        ShareUnavailableError: The shared folder cannot be reached, so they stay approved.
    """
    for row in _list_approved(agent, is_definition=True):
        edit = Edit(*row.details["edit"])
        name = definitions.get_new_name(edit.path)
        if not name and agent.home[TurnStore].get_running_turn():
            continue
        review = definitions.DefinitionReview(**row.details["review"])
        try:
            steps = definitions.apply_definition(host, agent, edit, review)
        except ShareUnavailableError:
            raise
        except SomaError as error:
            with agent.home.transaction():
                failures = row.details["failures"] + 1
                _save(agent, row, "waiting", str(error), failures=failures, basis="")
            continue
        outcome = (
            f"The agent {name} is added" if name else f"The change to {edit.path} is in effect"
        )
        with agent.home.transaction():
            _save(agent, row, "applied", steps=steps)
            agent.home.state.delete(state_keys.COPY_SCANNED_AT)
            text = "\n".join([f"{outcome}, as you have approved.", *steps])
            send_update(agent, find_owner(agent), Note(text=text))


def _apply_instructions(agent: LocalPeer) -> None:
    if not _list_approved(agent, is_definition=False):
        return
    with agent.home.transaction():  # No turn can begin during it.
        if agent.home[TurnStore].get_running_turn():
            return
        for row in _list_approved(agent, is_definition=False):
            try:
                _write_change(agent, row)
            except UsageError as error:
                _save(agent, row, "waiting", str(error), failures=row.details["failures"] + 1)
            else:
                _save(agent, row, "applied")
                # A copy that has this outcome must have the new file too.
                agent.home.state.delete(state_keys.COPY_SCANNED_AT)


def _write_change(agent: LocalPeer, row: Approval) -> None:
    """Give a file its approved content unless it has that, or raise `UsageError`."""
    config = load_agent_config(agent.home)
    edit = Edit(*row.details["edit"])
    if hash_content(read_content(config.directory, edit.path)) == row.details["versions"][1]:
        return
    plan = check_edit(config, edit)
    if [hash_content(plan.before), hash_content(plan.after)] != row.details["versions"]:
        raise UsageError(f"{edit.path} changed after the approval", "the new diff needs another")
    replace_untrusted_file(config.directory, edit.path, plan.after.encode())


def _save(agent: LocalPeer, row: Approval, state: str, reason: str = "", **details: object) -> None:
    turn = agent.home[TurnStore].get_last_turn()
    details = row.details | details | {"decided_after": turn.id if turn else 0}
    agent.home[ApprovalStore].save(replace(row, state=state, reason=reason, details=details))


def _build_approval(host: LocalPeer, agent: LocalPeer, row: Approval) -> Approval:
    """Return the approval for a proposal, with its diff against the present file."""
    edit = Edit(*row.details["edit"])
    diff, versions, obstacle, action = row.text, [], "", "change its instructions"
    if review := row.details.get("review"):
        name = definitions.get_new_name(edit.path)
        action = f"add the agent {name}" if name else f"change its {edit.path}"
        diff, obstacle = review["text"], row.details["obstacle"]
        versions = [review, obstacle]
    else:
        try:
            plan = plan_edit(load_agent_config(agent.home).directory, edit)
            diff, versions = plan.diff, [hash_content(plan.before), hash_content(plan.after)]
        except UsageError:
            obstacle = "the file has changed, and this no longer fits; dismiss it with --deny"
    approval = build_approval(
        host,
        PROPOSAL,
        f"{agent.name}/{row.id}",
        f"{agent.name} wants to {action}",
        diff,
        content=[versions, row.details["failures"], load_salt(agent)],
        details={} if review else {"versions": versions},
        agent=agent.name,
    )
    origin = f"proposed in turn {row.details['turn']}; see `peer agent log {agent.name}`"
    keys = get_terminal_keys(row)
    limit = keys and f"it grants more than a chat can approve: {', '.join(keys)}"
    steps = [f"after the approval: {step}" for step in row.details.get("steps", ())]
    notes = filter(None, [origin, row.reason, limit, *steps])
    return replace(approval, notes=tuple(notes), obstacle=obstacle, needs_terminal=bool(keys))


class ProposalApprovals(ApprovalKind):
    """The changes that a peer's agents have proposed."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield an approval for each waiting proposal."""
        return (approval for _, _, approval in self._list_subjects())

    def decide(self, approval: Approval) -> None:
        """Record the decision, and write an approved change unless a turn is running.

        Raises:
            UsageError: The file is not the one that was shown, or cannot be written.
        """
        for agent, row, listed in self._list_subjects():
            if listed.id != approval.id:
                continue
            with agent.home.transaction():
                _save(agent, row, approval.state, approval.reason, **listed.details)
            with self.peer.home.transaction():
                self.peer.home[ApprovalStore].delete(id=approval.id)
            _apply_instructions(agent)
            delay = f"{agent.name} is in a turn; the file is written after that"
            try:
                _apply_definitions(self.peer, agent)
            except ShareUnavailableError:
                delay = "the shared folder cannot be reached; this is finished once it is back"
            with suppress(SomaError):  # The next tick tries again.
                _ask_owner(self.peer, agent)
            request_update(agent)
            [outcome] = agent.home[ApprovalStore].select(id=row.id)
            if outcome.state == "waiting":
                raise UsageError(f"it is not in effect: {outcome.reason}")
            if outcome.state == "approved":
                self.warnings.append(delay)
            elif outcome.state == "applied":
                self.warnings += outcome.details.get("steps", ())
            return
        raise UsageError("the file has changed, or this is already decided", "see `peer approve`")

    def _list_subjects(self) -> Iterator[tuple[LocalPeer, Approval, Approval]]:
        for agent in iter_hosted_agents(self.peer):
            for row in list_proposals(agent, "waiting"):
                if not _is_outdated(self.peer, agent, row):
                    yield agent, row, _build_approval(self.peer, agent, row)
