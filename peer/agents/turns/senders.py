"""Ask the owner before an agent hears a teammate that its rights keep out (CAUSE-20, CAUSE-22).

`peer.trust.senders` has the rule. Such a message is a cause in the state `unaccepted`. Each tick of
the agent reviews those: it releases or refuses them once the owner has decided. Otherwise it keeps
one approval for each sender, and one for the agent's outlets, in the home of the agent's host.
Those that the team's definitions imply give way to the one of `peer.agents.turns.acceptance`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial

from peer.agents.peers import is_active_agent, iter_hosted_agents, open_host
from peer.agents.turns.acceptance import VIA, TeamAcceptance
from peer.agents.turns.causes import drop_message, get_text, release_cause
from peer.agents.turns.outcomes import SILENCE, continue_requests
from peer.agents.turns.states import apply_event
from peer.agents.turns.store import Cause, TurnStore
from peer.bus.mail.approvals import RemoteApprovals
from peer.bus.mail.assignments import AssignmentStore, is_offered_here
from peer.bus.mail.send import send_items
from peer.bus.mail.sender import find_message, list_passed, load_readable_head
from peer.home.agent_facts import find_host_folder, list_accepted_senders
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.nodes import KnowledgeNode
from peer.trust.approvals.kinds import (
    TEAM_KIND,
    ApprovalKind,
    build_approval,
    request_rule_update,
    require_approval,
    store_decision,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import open_home_peer
from peer.trust.outlets import OUTLET_KIND, Decision, OutletFilter
from peer.trust.policy import Action, Classifier, build_classifier, find_allowed_ids
from peer.trust.senders import SENDER_KIND, SenderFilter
from soma_protocol import canonical
from soma_protocol.errors import SomaError
from soma_protocol.messages import Note
from soma_protocol.page import ALL
from soma_protocol.records import replace

_SCANNED_ITEMS = 200  # Of one teammate, the newest.
_SENDER_SUMMARY = "{} wants to write to {}, now and in future"
_MAX_NOTES = 12  # An approval takes only 16 notes to another machine.


def _build_filter(agent: LocalPeer) -> SenderFilter:
    return Classifier(agent.home, agent.address, get_authorization(agent).roster).senders


def review_held_messages(agent: LocalPeer) -> None:
    """Release, refuse or report each unaccepted message, and ask the owner about the others."""
    store = agent.home[TurnStore]
    with agent.home.transaction(durable=False):
        store.set_review_due(is_due=False)
        for cause in store.list_causes("unaccepted"):
            message = find_message(agent, cause.subject)
            if not (message and find_allowed_ids(agent, Action.WAKE, [message], is_accepted=True)):
                drop_message(agent, cause)
            elif find_allowed_ids(agent, Action.WAKE, [message]):
                release_cause(agent, cause, message)
        continue_requests(agent)
    withheld = store.list_causes("unaccepted") or _find_outlet_trigger(agent, _build_filter(agent))
    if withheld and find_host_folder(agent.folder):
        with suppress(SomaError), open_host(agent) as host:  # The next tick tries again.
            for approval in _list_open_approvals(host, agent):
                require_approval(host, approval)
    senders = _build_filter(agent)
    for cause, message in _list_held_messages(agent):
        with suppress(SomaError):
            _notify_sender(agent, senders, cause, message)


def _list_held_messages(agent: LocalPeer) -> Iterator[tuple[Cause, StoredMessage]]:
    for cause in agent.home[TurnStore].list_causes("unaccepted"):
        if message := find_message(agent, cause.subject):
            yield cause, message


def _list_texts(agent: LocalPeer, message: StoredMessage) -> list[StoredMessage]:
    """Return a message, and each earlier answer that has come with it under its author's name."""
    passed = list_passed(agent, message)
    return [message, *(replace(note, author=source.author) for note, source in passed)]


def _list_held_texts(agent: LocalPeer) -> Iterator[StoredMessage]:
    return (
        text for _, message in _list_held_messages(agent) for text in _list_texts(agent, message)
    )


def _find_denial(senders: SenderFilter, message: StoredMessage) -> Decision | None:
    """Return the owner's denial of an approval that a message needs."""
    decisions = []
    if senders.outlet.withholds(message.author, item_id=message.id):
        decisions.append(senders.outlet.find_decision())
    sender = senders.find_agent(message.author)
    if sender and not senders.accepts_sender(message.author, message.id):
        decisions.append(senders.find_decision(sender))
    return next((each for each in decisions if each and each.state == "denied"), None)


def _notify_sender(
    agent: LocalPeer, senders: SenderFilter, cause: Cause, message: StoredMessage
) -> None:
    """Refuse a message that the owner has denied, or else say once that it waits."""
    texts = _list_texts(agent, message)

    def name_text(held: StoredMessage) -> str:
        name = agent.short_name(held.author)
        return "messages from you" if held is message else f"the answers of {name}"

    for held in texts:
        if denial := _find_denial(senders, held):
            text = f"The owner of {agent.name} does not let it take {name_text(held)}"
            text += f": {denial.reason}" if denial.reason else "."
            drop = partial(_drop_cause, agent, cause, message)
            _send_notice(agent, message, text, drop, is_last=True)
            return
    # Any other text waits only for its author's heartbeat.
    undecided = [
        held
        for held in texts
        if not senders.accepts_sender(held.author, held.id)
        or (
            senders.outlet.withholds(held.author, item_id=held.id)
            and senders.outlet.awaits_approval(held.author, held.id)
        )
    ]
    if undecided and not cause.text:
        text = (
            f"Your message waits until the owner of {agent.name} lets it take "
            f"{name_text(undecided[0])}. It is delivered then, so do not send it again."
        )
        mark_notified = partial(agent.home[TurnStore].save_cause, cause._replace(text=text))
        _send_notice(agent, message, text, mark_notified, is_last=False)


def _drop_cause(agent: LocalPeer, cause: Cause, message: StoredMessage) -> None:
    """Drop a refused message, and end the wait for the agent's question that it answers."""
    apply_event(agent, cause, "drop")
    head = load_readable_head(message)
    asked = agent.home[TurnStore].find_cause(SILENCE, head.re) if head and head.re else None
    question = find_message(agent, asked.subject) if asked and asked.state == "awaited" else None
    if asked and question and question.is_addressed_to(message.author):
        text = f"Your owner does not let you read the replies to your question {question.id[:8]}."
        apply_event(agent, asked._replace(text=text), "arrive")
        continue_requests(agent)


def _send_notice(
    agent: LocalPeer,
    message: StoredMessage,
    text: str,
    commit: Callable[[], None],
    *,
    is_last: bool,
) -> None:
    if message.audience == ALL or message.auto:  # AUTO-2.
        with agent.home.transaction():
            commit()
        return
    send_items(
        agent,
        [message.author],
        [Note(text=text)],
        re=message.id,
        thread=message.thread,
        depth=message.depth + 1,
        is_interim=not is_last,
        in_transaction=commit,
    )


def _list_open_approvals(host: LocalPeer, agent: LocalPeer) -> Iterator[Approval]:
    """Yield the approval for which each of an agent's senders, and its outlets, wait."""
    team = TeamAcceptance(host)
    for single in _list_single_approvals(host, agent):
        yield team.build_approval(single) if team.is_asked_together(single) else single


def _list_single_approvals(host: LocalPeer, agent: LocalPeer) -> Iterator[Approval]:
    yield from _list_sender_approvals(host, agent)
    yield from _list_outlet_approvals(host, agent)


def _list_sender_approvals(host: LocalPeer, agent: LocalPeer) -> Iterator[Approval]:
    """Yield an approval with the first held message of each sender that awaits a decision."""
    senders = _build_filter(agent)
    seen = set()
    for message in _list_held_texts(agent):
        sender = senders.find_agent(message.author)
        if sender is None or sender.name in seen:
            continue
        if senders.find_decision(sender) or senders.accepts_sender(message.author, message.id):
            continue
        seen.add(sender.name)
        scope = senders.describe_scope(sender)
        approval = build_approval(
            host,
            SENDER_KIND,
            f"{agent.name}/{sender.name}",
            _SENDER_SUMMARY.format(sender.name, agent.name),
            get_text(message),
            content=[message.id, scope],
            details=scope,
            agent=sender.name,
        )
        reasons = [f"the `accept_from` of {agent.name} leaves out {sender.name}"]
        if rights := scope["rights"]:
            reasons = [
                f"{sender.name} may repeat what others have told it",
                f"{agent.name} has {', '.join(rights)}",
            ]
        if sender.name in list_accepted_senders(agent.home):
            reasons = [f"the `accept_from` of {agent.name} means an earlier agent with this name"]
            reasons += [f"{agent.name} has {', '.join(rights)}"] if rights else []
        extent = f"this covers all that {sender.name} writes or attaches, until you deny it"
        yield replace(approval, notes=(*reasons, extent))


def _list_published(agent: LocalPeer, name: str, *kinds: str) -> list[KnowledgeNode]:
    """Return the latest items of some kinds that a trusted member has published."""
    if not build_classifier(agent).allows(Action.SHOW_TEXT, name):
        return []
    return agent.home.nodes.list_by_author(agent.full_address(name), kinds, _SCANNED_ITEMS)


def _find_outlet_trigger(agent: LocalPeer, senders: SenderFilter) -> tuple[str, str] | None:
    """Return the author and the first text that waits for a decision about the agent's outlets."""
    outlet = senders.outlet
    if not outlet.outlets or outlet.find_decision():
        return None
    for message in _list_held_texts(agent):
        if outlet.withholds(message.author, item_id=message.id):
            return message.author, get_text(message)
    for offer in agent.home[AssignmentStore].list_open():
        if is_offered_here(agent, offer) and outlet.withholds(offer.requester):
            return offer.requester, offer.text
    nodes = [
        node
        for member in outlet.teammates
        for node in _list_published(agent, member.name, "insight", "endorsement", "dispute")
    ]
    for node in sorted(nodes, key=lambda node: node.row_id):
        body = canonical.decode(node.data).get("body") or {}
        text = body.get("text") or body.get("reason")
        if text and outlet.withholds(node.author, item_id=node.id):
            return node.author, text
    return None


def _list_outlet_approvals(host: LocalPeer, agent: LocalPeer) -> Iterator[Approval]:
    """Yield the approval about an agent's outlets, if a text waits for it."""
    senders = _build_filter(agent)
    trigger = _find_outlet_trigger(agent, senders)
    if trigger is None:
        return
    author, text = trigger
    scope = senders.outlet.describe_scope()
    approval = build_approval(
        host,
        OUTLET_KIND,
        agent.name,
        f"{agent.name} could leak your other agents' data if it hears them",
        text,
        content=scope,
        details=scope,
        agent=agent.name,
    )
    holdings = _describe_private_data(senders.outlet) or [
        f"{agent.short_name(author)} had worked with private data when it wrote this"
    ]
    if len(holdings) > _MAX_NOTES:
        holdings[_MAX_NOTES:] = ["; ".join(holdings[_MAX_NOTES:])]
    notes = (
        f"this is the first text that is withheld, from {agent.short_name(author)}",
        f"{agent.name} could leak it through {', '.join(senders.outlet.outlets)}",
        *holdings,
        "this covers all of your agents' text, until that list grows or you deny it",
    )
    yield replace(approval, notes=notes)


def _describe_private_data(outlet: OutletFilter) -> list[str]:
    holdings = sorted(outlet.private_data.items())
    return [f"{name} has {', '.join(phrases.values())}" for name, phrases in holdings]


def find_approval_id(host: LocalPeer, agent: LocalPeer, sender: str) -> str:
    """Return the id of an approval for which a sender's messages to an agent wait, or ""."""
    held = (
        message
        for _, message in _list_held_messages(agent)
        if message.sender == agent.full_address(sender)
    )
    authors = {
        agent.short_name(text.author) for message in held for text in _list_texts(agent, message)
    }
    if get_authorization(host).get_host(agent.name) != host.name:
        return _find_remote_approval_id(host, agent.name, {sender, *authors})
    approvals = _list_open_approvals(host, agent)
    return next((each.id for each in approvals if each.agent in (sender, agent.name, *authors)), "")


def _find_remote_approval_id(host: LocalPeer, name: str, authors: set[str]) -> str:
    """Choose among the approvals that have arrived, since an agent's copy cannot yield an ID."""
    summaries = {_SENDER_SUMMARY.format(author, name) for author in authors}
    copies = [each for each in RemoteApprovals(host).list_approvals() if each.state == "open"]
    for copy in copies:
        kind = copy.details["kind"]
        if (kind, copy.agent) == (OUTLET_KIND, name) or (
            kind == SENDER_KIND and copy.summary in summaries
        ):
            return copy.id
    grants = TeamAcceptance(host).open_grants
    if not any(each.agent == name and each.sender in ("", *authors) for each in grants):
        return ""
    ids = [copy.id for copy in copies if copy.details["kind"] == TEAM_KIND]
    ids += (each.id for each in TeamApprovals(host).list_approvals() if each.state == "open")
    return next(iter(ids), "")


def list_unaccepting(sender: LocalPeer, names: Iterable[str]) -> Iterator[str]:
    """Yield the recipients that are known to hold an agent's message until their owner decides.

    The others send a notice if they do.
    """
    for name in filter(get_authorization(sender).get_host, names):
        with suppress(SomaError):
            if _holds_messages(sender, name):
                yield name


def _holds_messages(sender: LocalPeer, name: str) -> bool:
    with open_home_peer(sender, sender.full_address(name)) as recipient:
        if recipient is not None and is_active_agent(recipient):
            return not build_classifier(recipient).accepts(sender.name)
    with open_host(sender) as host:
        return TeamAcceptance(host).withholds(sender.name, name)


def explain_missing_insights(host: LocalPeer, agent: LocalPeer) -> Iterator[tuple[list[str], str]]:
    """Yield the authors whose insights an agent lacks until its owner decides, and the remedy."""
    senders = _build_filter(agent)
    unaccepted, unapproved = [], []
    for name in sorted(get_authorization(agent).active_members):
        sender = senders.find_agent(name)
        if sender is None or senders.accepts(name):
            continue
        if not (insights := _list_published(agent, name, "insight")):
            continue
        if senders.outlet.withholds(name):
            unapproved.append(name)
        # The owner has left out a sender on purpose if no right calls for its approval.
        is_undecided = senders.describe_rights(sender) and not senders.find_decision(sender)
        if is_undecided and not senders.accepts_sender(name, insights[0].id):
            unaccepted.append(name)
    if unapproved and (id := find_approval_id(host, agent, agent.name)):
        yield unapproved, f"decide with `peer approve {id}`"
    if unaccepted:
        command = f"peer agent add {agent.name}"
        yield unaccepted, f"list them in `accept_from` in its agent.toml, and run `{command}`"


def list_omissions(agent: LocalPeer) -> Iterator[str]:
    """Yield the agents whose messages and insights an agent does not get, with the fix."""
    senders = _build_filter(agent)
    known = [name for name, each in sorted(agent.home.neighbours.all().items()) if each.agent]
    if names := [name for name in known if not senders.accepts_sender(name)]:
        yield (
            f"it gets no messages or insights from {', '.join(names)}; "
            "to change that, list them in `accept_from` in agent.toml"
        )
    if senders.outlet.needs_approval:
        remedy = "`peer approve` asks you as soon as a text is withheld"
        if denial := senders.outlet.find_decision():
            remedy = f"you have denied that, which `peer approve {denial.id}` reverses"
        holdings = "; ".join(_describe_private_data(senders.outlet))
        yield f"it gets no text from your other agents, as it could leak it ({holdings}); {remedy}"


def list_grants(agent: LocalPeer) -> Iterator[str]:
    """Yield an imperative phrase for each sender and outlet that the owner has approved."""
    senders = _build_filter(agent)
    for decision in (*senders.list_decisions(), senders.outlet.find_decision()):
        if decision is None or decision.state != "approved":
            continue
        revocation = f"`peer approve {decision.id} --deny` ends that"
        if sender := decision.details.get("sender"):
            yield f"give it all that {sender[0]} writes ({revocation})"
        else:
            yield f"let it hear your other agents, although it could leak their data ({revocation})"


def _store_in_agent(host: LocalPeer, decision: Approval) -> None:
    for agent in iter_hosted_agents(host):
        if agent.name == decision.details["agent"]:
            with agent.home.transaction():
                store_decision(agent, decision)
                agent.home[TurnStore].set_review_due(is_due=True)


class SenderApprovals(ApprovalKind):
    """The agents that want to write to a peer's agents. Each decision lasts."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the open approvals, and the decisions that are in effect."""
        team = TeamAcceptance(self.peer)
        for agent in iter_hosted_agents(self.peer):
            yield from (each for each in self._list_open(agent) if not team.is_asked_together(each))
            for decision in self._list_decisions(_build_filter(agent)):
                for row in agent.home[ApprovalStore].select(id=decision.id):
                    yield replace(row, sender=self.peer.name)

    def decide(self, approval: Approval) -> None:
        """Store the decision in the recipient's home, whose next tick applies it."""
        details = {name: value for name, value in approval.details.items() if name != VIA}
        approval = replace(approval, details=details)  # It no longer follows the team's.
        _store_in_agent(self.peer, approval)
        store_decision(self.peer, approval)
        request_rule_update(self.peer)

    def _list_open(self, agent: LocalPeer) -> Iterator[Approval]:
        return _list_sender_approvals(self.peer, agent)

    def _list_decisions(self, senders: SenderFilter) -> list[Decision]:
        return senders.list_decisions()


class OutletApprovals(SenderApprovals):
    """The peer's agents that could leak their teammates' private data. Each decision lasts."""

    def _list_open(self, agent: LocalPeer) -> Iterator[Approval]:
        return _list_outlet_approvals(self.peer, agent)

    def _list_decisions(self, senders: SenderFilter) -> list[Decision]:
        return [*filter(None, [senders.outlet.find_decision()])]


class TeamApprovals(ApprovalKind):
    """The one approval for all that the team's definitions imply. It opens once a text waits."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the open approval, and the decided ones."""
        team = TeamAcceptance(self.peer)
        if waiting := next(self._list_waiting(team), None):
            yield team.build_approval(waiting)
        for row in self.peer.home[ApprovalStore].select(kind=TEAM_KIND):
            if row.state != "open":
                remedy = f"`peer approve {row.id} --deny` ends all of it"
                notes = (remedy,) if row.state == "approved" else ()
                yield replace(row, sender=self.peer.name, notes=notes)

    def list_in_effect(self) -> Iterator[Approval]:
        """Yield the host's report, and the approved ones with their grants."""
        yield from TeamAcceptance(self.peer).describe_report()
        for row in self.peer.home[ApprovalStore].select(kind=TEAM_KIND, state="approved"):
            yield replace(row, fields={"id": row.id, "grants": row.details["grants"]})

    def decide(self, approval: Approval) -> None:
        """Store the decision. A denial refuses the texts that wait here, and no others."""
        store = self.peer.home[ApprovalStore]
        rows = store.select(kind=TEAM_KIND, id=approval.id)
        is_first = all(row.state == "open" for row in rows)
        waiting = [*self._list_waiting(TeamAcceptance(self.peer))] if is_first else []
        with self.peer.home.transaction():
            store.save(approval)  # Earlier ones stay in effect.
            request_rule_update(self.peer)
        for single in waiting if approval.state == "denied" else ():
            details = single.details | {VIA: approval.id}
            denial = replace(single, state="denied", reason=approval.reason, details=details)
            _store_in_agent(self.peer, denial)
        TeamAcceptance(self.peer).update_agents()

    def _list_waiting(self, team: TeamAcceptance) -> Iterator[Approval]:
        for agent in iter_hosted_agents(self.peer):
            yield from filter(team.is_asked_together, _list_single_approvals(self.peer, agent))
