"""Find the card of an agent's spare key, and list that key in the agent's entry (STANDBY-1)."""

from __future__ import annotations

from contextlib import suppress

from peer.trust.policy import list_sibling_machines, may_inherit_agent
from soma_protocol import limits
from soma_protocol.errors import (
    INVALID_FILE_ERRORS,
    HumanNeededError,
    MissingError,
    RuleError,
    UsageError,
)
from soma_protocol.governance.documents import Member, MemberKey, Roster
from soma_protocol.peer_documents import Card, verify_card
from soma_protocol.records import replace
from soma_registry import layout
from soma_registry.interface import Share


def list_spare_cards(share: Share, roster: Roster, agent: Member) -> list[Card]:
    """Return the cards of the unlisted keys that ask to be an agent's spare, newest first."""
    cards = []
    for machine in list_sibling_machines(roster, agent.host) if agent.active else ():
        with suppress(MissingError, RuleError, *INVALID_FILE_ERRORS):
            path = layout.spare_card_path(machine.name, agent.name)
            data = share.read(path, limits.document_bytes_max)
            card = verify_card(data, roster.network, agent.name, roster.cluster)
            if machine.active and card.is_spare and agent.get_key_state(card.key) is None:
                cards.append(card)
    return sorted(cards, key=lambda card: -card.at)


def add_spare_key(roster: Roster, agent: Member | None, card: Card, host: Member | None) -> Member:
    """Return an agent with a card's key as its spare. An earlier spare key is retired.

    Args:
        roster: The roster, with its revocations applied.
        agent: The agent's entry in it.
        card: A card with `is_spare`.
        host: The machine that has vouched for the card.

    Raises:
        HumanNeededError: That machine may not be its standby.
        UsageError: The agent has too many keys.
    """
    if agent is not None and agent.get_key_state(card.key):
        return agent
    is_agent = agent is not None and agent.active and agent.host
    if not (agent and host and is_agent and may_inherit_agent(roster, agent.host, host.name)):
        raise HumanNeededError(
            f"a spare key asks to stand by for {card.name}, which is not an agent of its user",
            "do not admit it",
        )
    if host.name == agent.host:
        raise UsageError(f"{agent.name} has moved to {host.name}, so that cannot be its standby")
    if len(agent.keys) >= limits.member_keys_max:
        raise UsageError(f"{agent.name} has reached the limit of {len(agent.keys)} keys")
    spare = MemberKey(key=card.key, state="spare", encryption=card.encryption, host=host.name)
    active = [entry for entry in agent.keys if entry.state == "active"]
    former = [
        replace(entry, state="retired") if entry.state == "spare" else entry
        for entry in agent.keys
        if entry.state != "active"
    ]
    return replace(agent, keys=(*former, spare, *active))
