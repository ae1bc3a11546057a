"""Put each open proposal to the agent of an autonomous peer once, and cast its ballot (VOTE-21).

1. `advance_votes` adds a *vote task* for a proposal on which the peer may vote and has not. Rival
   proposals for one key are put one after another, in an order that is the same on every peer.
2. The agent can only read knowledge and write a text. Its first line is `VOTE: yes`, `VOTE: no` or
   `VOTE: abstain`; anything else is an abstention.
3. `advance_votes` casts the ballot of a finished task. It is derived from the stored result, so a
   crash or a halt only delays it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from peer.autonomy import brain
from peer.core.autonomy import get_enabled_at_ms, is_autonomous
from peer.core.local_peer import LocalPeer
from peer.core.text import one_line
from peer.core.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.governance.authorization import get_authorization
from peer.governance.trusted_peers import is_trusted_name
from peer.knowledge.selection.selector import select_insights
from peer.knowledge.selection.situation import Situation, build_scope
from peer.storage import state_keys
from peer.storage.tasks.options import TaskOptions, TaskOrigin
from peer.storage.tasks.rows import Task
from peer.tasks.learning.feedback import record_shown_insights
from peer.tasks.lifecycle import transitions
from peer.tasks.submission import submit
from peer.tasks.submission.prepare import prepare_tasks
from peer.tasks.submission.request import NewTask
from peer.voting.proposals import ProposalStatus, list_proposals
from peer.voting.publishing import cast_vote
from soma_protocol import DAY_MS
from soma_protocol.errors import SomaError
from soma_protocol.tasks import AGENT

LABEL = "vote"
MAX_DAILY_VOTES_PER_PROPOSER = 10  # Further proposals wait, so that a flood cannot take the budget.
_MAX_REASON_CHARS = 2_000
_MAX_RIVALS = 5
# Models often format the line as a heading or in bold.
_VOTE_LINE = re.compile(
    r"[#*` ]*vote[*` ]*:[*` ]*(yes|no|abstain)[*`. ]*", re.IGNORECASE | re.ASCII
)


def advance_votes(peer: LocalPeer) -> list[str]:
    """Add the vote tasks that are due, and cast the ballots of those that have finished.

    Returns:
        The problems, such as a charter that forbids agents or votes.
    """
    authorization = get_authorization(peer)
    if not is_autonomous(peer) or not authorization.may_act:
        return []
    problems = []
    busy_keys = set()
    for proposal in list_proposals(peer, include_regional=False):
        if proposal.key in busy_keys or not _awaits_ballot(peer, proposal):
            continue
        try:
            if _advance_vote(peer, proposal):
                busy_keys.add(proposal.key)
        except SomaError as error:
            busy_keys.add(proposal.key)
            problems.append(f"cannot vote on proposal {proposal.id[:8]}: {error}")
    return problems


def _awaits_ballot(peer: LocalPeer, proposal: ProposalStatus) -> bool:
    return proposal.state == "open" and peer.name in proposal.missing


def _advance_vote(peer: LocalPeer, proposal: ProposalStatus) -> bool:
    """Take the next step towards a ballot, and return whether a task for it is unfinished."""
    if any(peer.name in rival.yes for rival in _list_rivals(peer, proposal)):
        cast_vote(peer, proposal.id, yes=False, auto=True)  # A second yes would void both.
        return False
    store = peer.home.tasks
    task_id = peer.home.state.get(state_keys.VOTE_TASK_ID[proposal.id])
    if task_id is None:
        return _add_vote_task(peer, proposal)
    if not store.exists(task_id):
        return False
    task = store.get(task_id)
    if not task.is_finished:
        return True
    if task.state != "done":  # Turning autonomy on again repeats a task that had no result.
        is_repeated = task.added_at < get_enabled_at_ms(peer) <= peer.clock.wall_ms()
        return is_repeated and _add_vote_task(peer, proposal)
    if (choice := parse_vote(task.result or "")) != "abstain":
        cast_vote(peer, proposal.id, yes=choice == "yes", auto=True)
    return False


def _list_rivals(peer: LocalPeer, proposal: ProposalStatus) -> list[ProposalStatus]:
    """Return the other proposals of a proposal's voting round."""
    voting_round = (proposal.key, proposal.roster, proposal.version)
    return [
        other
        for other in list_proposals(peer, include_regional=False)
        if (other.key, other.roster, other.version) == voting_round and other.id != proposal.id
    ]


def _add_vote_task(peer: LocalPeer, proposal: ProposalStatus) -> bool:
    """Add the task that decides the peer's ballot, and return whether it was added."""
    if not is_trusted_name(peer, proposal.sender):
        return False
    key_prefix = f"{LABEL}:{proposal.sender}:"
    recent_count = peer.home.tasks.count_by_key_prefix(key_prefix, peer.clock.wall_ms() - DAY_MS)
    if recent_count >= MAX_DAILY_VOTES_PER_PROPOSER:
        return False
    # The value and the reason are not copied, because their author may erase them.
    text = f"Vote on proposal {proposal.id[:8]} for {proposal.key}"
    options = TaskOptions(labels=(LABEL,), private=True)
    origin = TaskOrigin(proposal_id=proposal.id, autonomous=True)
    earlier_id = peer.home.state.get(state_keys.VOTE_TASK_ID[proposal.id])
    key = f"{key_prefix}{proposal.id}:{earlier_id or ''}"  # Concurrent calls add only one task.
    request = NewTask(text, AGENT, options, priority=1)
    submit.submit_tasks(
        peer,
        prepare_tasks(peer, request, "internal", key=key, origin=origin),
        in_transaction=lambda task: peer.home.state.put(
            state_keys.VOTE_TASK_ID[proposal.id], task.id
        ),
    )
    return True


def _find_open_proposal(peer: LocalPeer, task: Task) -> ProposalStatus | None:
    """Return the proposal of a vote task, unless it needs no ballot from this peer any more."""
    for proposal in list_proposals(peer, include_regional=False):
        if proposal.id == task.origin.proposal_id and _awaits_ballot(peer, proposal):
            return proposal
    return None


def admit_vote_task(peer: LocalPeer, task: Task) -> bool:
    """Cancel a vote task whose ballot is no longer needed, or return True. Needs a transaction."""
    if _find_open_proposal(peer, task) is not None:
        return True
    transitions.apply_cancellation(
        peer, task, "the proposal needs no ballot from this peer any more"
    )
    return False


def parse_vote(result: str) -> str:
    """Return `yes`, `no` or `abstain` from the first line of a vote task's result.

    A result that has no such line, or contradicts it later, is an abstention.
    """
    matches = [_VOTE_LINE.fullmatch(line.strip()) for line in result.strip().splitlines()]
    choices = {match[1].lower() for match in matches if match}
    return choices.pop() if len(choices) == 1 and matches[0] else "abstain"


def describe_vote(peer: LocalPeer, task: Task) -> Iterator[str]:
    """Yield the sections of a vote task's prompt."""
    proposal = _find_open_proposal(peer, task)
    if proposal is None:
        yield "The vote has ended. Reply with the single line `VOTE: abstain`."
        return
    yield (
        f"Decide how {peer.name} votes on a proposal. The vote is public and final. Judge whether "
        f"the value serves the goals, and do not take its reason on trust. {UNTRUSTED_NOTICE}"
    )
    yield from filter(None, brain.read_identity_files(peer))
    reason = one_line(proposal.reason, _MAX_REASON_CHARS)
    yield (
        f"# Proposal {proposal.id[:8]} from {proposal.sender}\n"
        + quote_untrusted(f"{proposal.key} = {proposal.value}\n{reason}".rstrip())
    )
    others = [
        other
        for other in list_proposals(peer, include_regional=False)
        if other.state == "agreed" or is_trusted_name(peer, other.sender)
    ]
    yield from _describe_alternatives(proposal, others)
    yield brain.format_goals(peer)
    scope = build_scope(peer, None, any_repository=True)
    subject = f"{proposal.key} {proposal.value} {reason}"
    selection = select_insights(peer, Situation(scope, subjects=[subject], is_task=True))
    record_shown_insights(peer, task, selection.ids)
    yield from filter(None, [selection.text])
    yield (
        "The tool `recall` searches this peer's knowledge. The first line of your result must be "
        "exactly `VOTE: yes`, `VOTE: no` or `VOTE: abstain`. Give your reason on the next line."
    )


def _describe_alternatives(
    proposal: ProposalStatus, proposals: Sequence[ProposalStatus]
) -> Iterator[str]:
    """Yield a section with the agreed value of a proposal's key and its open rivals, if any."""
    lines = [
        f"{other.state}: {other.value} ({len(other.yes)} voted yes)"
        for other in proposals
        if other.key == proposal.key and other.id != proposal.id and other.state != "rejected"
    ]
    if lines:
        yield (
            "# Other values for this key\nYou can vote yes for only one open value.\n"
            + quote_untrusted("\n".join(lines[:_MAX_RIVALS]))
        )
