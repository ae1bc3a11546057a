"""Sign the admission of an agent that its owner has approved (HOSTED-18, PROPOSE-8).

The decision may come from a chat, so this signs nothing but the admission of the approved key. A
tick asks for no passphrase. If it cannot sign, it opens a problem and tells the agent's host once.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import NoReturn

from peer.agents.admission import (
    ADMISSION_PROBLEM,
    describe_conflict,
    find_admission,
    find_admitter,
    find_steward,
)
from peer.agents.hosting import AgentPlan, open_agent
from peer.bus.mail.updates import send_update
from peer.home import keys, lock
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import open_share, start_watchdog
from peer.home.storage.paths import get_home_root
from peer.membership.stewards.admission import admit_peer, fetch_applicant_card
from peer.membership.stewards.applicants import find_spare_card
from peer.membership.stewards.describe import format_key_fingerprint
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.spare_keys import OutdatedMembersError
from peer.membership.stewards.steward_keys import StewardKeys
from peer.membership.stewards.store import FolderArchive
from peer.trust.approvals.admissions import SPARE_TEXT, is_about_key, is_about_spare, is_in_roster
from peer.trust.approvals.kinds import request_rule_update, request_update
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import refresh_documents
from soma_protocol.errors import (
    HumanNeededError,
    NotFoundError,
    ShareUnavailableError,
    SomaError,
    UsageError,
)
from soma_protocol.messages import Note
from soma_protocol.peer_documents import Card
from soma_protocol.records import replace


class _KeyInUseError(HumanNeededError):
    """Another process is signing with the steward's key."""


def sign_admission(peer: LocalPeer, signing: SigningSession, approval: Approval) -> None:
    """Admit exactly the agent of an approval, unless the roster lists it.

    Raises:
        NotFoundError: The shared folder does not have its request to join, or not yet.
        SomaError: Its name is taken, or the roster cannot be changed.
    """
    name, host = approval.agent, approval.sender
    _refresh_roster(peer)
    if is_about_spare(approval):
        _sign_spare_key(peer, signing, approval)
        return
    if conflict := describe_conflict(peer, name, host):
        raise UsageError(conflict)
    card = _find_card(signing, name)
    if not (card and card.host and is_about_key(approval, name, card.host.name, card.key)):
        raise NotFoundError(
            f"the shared folder has no request of {name} with the approved key",
            f"wait until it has synced, or see `peer agent list` on {host}; repeating "
            f"`peer agent add {name}` there renews the request",
        )
    signing.retry_on_conflict(
        lambda: admit_peer(
            signing,
            name,
            format_key_fingerprint(card.key),
            reuse=False,
            confirm=lambda _: False,
            confirm_similar_name=lambda _: False,
            new_agent_of=host,
        )
    )
    _refresh_roster(peer)


def _sign_spare_key(peer: LocalPeer, signing: SigningSession, approval: Approval) -> None:
    """List the spare key of an approval, if the machine that has sent that vouches for it."""
    name, host = approval.agent, approval.sender
    roster = get_authorization(peer).roster
    agent = roster.get_member(name) if roster else None
    if not (roster and agent and agent.active) or is_in_roster(peer, approval, name, host):
        return
    card = find_spare_card(signing.share, roster, agent, host)
    if not (card and is_about_key(approval, name, host, card.key, SPARE_TEXT)):
        raise NotFoundError(
            f"the shared folder has no request of {host} with the approved key",
            f"wait until it has synced, or see `peer status` on {host}",
        )
    fingerprint = format_key_fingerprint(card.key)
    signing.retry_on_conflict(
        lambda: admit_peer(
            signing, name, fingerprint, reuse=False, confirm=lambda _: False, spare_on=host
        )
    )
    _refresh_roster(peer)


def _find_card(signing: SigningSession, name: str) -> Card | None:
    try:
        return fetch_applicant_card(signing, name)
    except NotFoundError:
        return None


def _refresh_roster(peer: LocalPeer) -> None:
    peer.last_polled_ms.clear()  # It may have read the roster less than a second ago.
    refresh_documents(peer)


def admit_approved(peer: LocalPeer, approvals: Sequence[Approval]) -> bool:
    """Admit the result of `review_admissions`, and return False if the next tick should retry.

    Raises:
        ShareUnavailableError: The shared folder cannot be reached now.
    """
    if approvals and get_agent_name(peer.caller):  # An agent's command never signs.
        return False
    errors = _sign_unattended(peer, approvals)
    if any(isinstance(error, _KeyInUseError) for _, error in errors):
        return False
    problems = peer.home.problems
    now_ms = peer.clock.wall_ms()
    with peer.home.transaction():
        known = problems.get_subjects(ADMISSION_PROBLEM)
        for failed, error in errors:
            text, remedy = _describe_failure(peer, failed, error)
            subject = _join_ids(failed)
            is_late = isinstance(error, NotFoundError)  # A synced folder can lag.
            problems.open_or_update(
                ADMISSION_PROBLEM, "warn" if is_late else "critical", text, remedy, now_ms, subject
            )
            hosts = {approval.sender for approval in failed} - {peer.name}
            for host in () if is_late or subject in known else sorted(hosts):
                send_update(peer, peer.full_address(host), Note(text=f"{text}; {remedy}"))
        problems.resolve_all(ADMISSION_PROBLEM, now_ms, [_join_ids(each) for each, _ in errors])
    return not any(isinstance(error, NotFoundError | OutdatedMembersError) for _, error in errors)


def _join_ids(approvals: Sequence[Approval]) -> str:
    return " ".join(approval.id for approval in approvals)


def _describe_failure(
    peer: LocalPeer, approvals: Sequence[Approval], error: SomaError
) -> tuple[str, str]:
    """Return the problem and the fix for some agents that were not admitted."""
    names = [approval.agent for approval in approvals]
    labels = (
        f"the standby of {each.agent}" if is_about_spare(each) else each.agent for each in approvals
    )
    text = f"{', '.join(labels)} cannot work yet, because {error.problem}"
    if isinstance(error, NotFoundError | OutdatedMembersError):
        return text, error.remedy
    if not is_about_spare(approvals[0]) and describe_conflict(peer, names[0], approvals[0].sender):
        return text, "its files are kept"
    return (
        text,
        f"run `peer member admit {' '.join(dict.fromkeys(names))}` at a terminal on {peer.name}",
    )


def _sign_unattended(
    peer: LocalPeer, approvals: Sequence[Approval]
) -> list[tuple[Sequence[Approval], SomaError]]:
    """Sign without a passphrase, and return each error with the approvals that it concerns."""
    errors: list[tuple[Sequence[Approval], SomaError]] = []
    if not approvals:
        return errors
    try:
        with _open_signing(peer) as signing:
            for approval in approvals:
                try:
                    sign_admission(peer, signing, approval)
                except ShareUnavailableError:
                    raise
                except SomaError as error:
                    errors.append(([approval], error))
    except ShareUnavailableError:
        raise
    except SomaError as error:
        return [(approvals, error)]
    return errors


def admit_proposed(host: LocalPeer, plan: AgentPlan) -> list[str]:
    """Count an approved proposal as its agent's admission, and return the step that remains.

    Args:
        host: The agent's host.
        plan: The plan that `store_agent` has carried out.

    Raises:
        ShareUnavailableError: The shared folder cannot be reached now.
    """
    agent = open_agent(host, plan.folder)
    with closing(agent.home):
        approval = find_admission(host, agent)
        command = f"peer member admit {plan.name} --fingerprint {agent.fingerprint}"
    if approval is None:
        return [f"{plan.name} does not work yet; to admit it, a steward must run `{command}`"]
    with host.home.transaction():
        host.home[ApprovalStore].save(replace(approval, state="approved"))
        request_rule_update(host)
    request_update(host)
    if (admitter := find_admitter(host)) != host.name:
        return [f"{plan.name} starts once {admitter}, which has the steward's key, has synced"]
    errors = _sign_unattended(host, [approval])
    return ["; ".join(_describe_failure(host, *failure)) for failure in errors]


def needs_terminal_to_admit(host: LocalPeer) -> bool:
    """Return whether an approval is known not to suffice for the admission of a host's agent."""
    if (steward := find_steward(host)) is None:
        return not find_admitter(host)
    protection = keys.read_protection(steward[0])
    return protection.has_passphrase and not protection.keychain_entry


@contextmanager
def _open_signing(peer: LocalPeer) -> Iterator[SigningSession]:
    home = get_home_root(peer.folder or "")
    if (steward := find_steward(peer)) is None:
        raise HumanNeededError(f"the steward's key is not on {peer.name}")
    folder, identity = steward
    with lock.try_acquire(folder, lock.SIGNING_LOCK) as is_acquired:
        if not is_acquired:
            raise _KeyInUseError("the steward's key is in use")
        if keys.has_next_key(folder):
            raise HumanNeededError("the steward's key is being replaced")
        signer = StewardKeys(home, folder, identity, _refuse_passphrase).unlock()
        share = start_watchdog(open_share(identity.share, identity.name, home=home), peer.clock)
        yield SigningSession(
            home, identity, FolderArchive(folder), share, peer.clock, lambda: signer, peer.entropy
        )


def _refuse_passphrase(label: str) -> NoReturn:
    raise HumanNeededError(f"{label} needs its passphrase")
