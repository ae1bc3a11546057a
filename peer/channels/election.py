"""Choose the one machine that reads a bot, among the owner's machines that have it.

The latest pairing wins. If the bot was only set up by hand, a steward's machine reads it, or else
the first by address. Until a machine has heard of a later pairing, `Bot.receive` holds it back.

While that machine is dead, a standby reads instead (STANDBY-9). The two may only be cut off from
each other, so this module says which machine wants to read, and the bot's `Lease` says which does.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from peer.agents.standby.approval import is_takeover_denied
from peer.agents.standby_record import find_live_standby
from peer.bus.health.liveness import list_confirmed_deaths
from peer.channels.bots.accounts import list_accounts
from peer.channels.notifier_exchange import load_states
from peer.channels.state_keys import CHAT_LEASED_SINCE
from peer.channels.wire import BotAccount
from peer.home.local_peer import LocalPeer
from peer.home.storage.neighbours import Neighbour
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.terms import find_term
from peer.trust.members import is_steward
from soma_protocol.governance.documents import Member

_HISTORY_MARGIN_MS = 60_000


class Duty(NamedTuple):
    """A bot that this machine attends to.

    Attributes:
        account: The bot.
        reader: The name of the machine for which this one stands in, or "" for its own bot.
        since_ms: The Unix time from which that machine may have missed messages, or 0 if it is
            to get the bot back.
    """

    account: BotAccount
    reader: str = ""
    since_ms: int = 0


def list_duties(peer: LocalPeer) -> list[Duty]:
    """Return the bots that this machine reads, wants to read as a standby, or must hand back."""
    duties = [*map(Duty, list_accounts_to_read(peer))]
    leased = peer.home.state.list_suffixes(CHAT_LEASED_SINCE)
    if not (leased or peer.home.problems.get_subjects("dead_peer")):
        return duties
    for reader, account in list_bots(peer):
        if any(duty.account.service == account.service for duty in duties):
            continue
        row = peer.home.neighbours.all().get(reader)
        if row and _must_stand_in(peer, row, is_reading=account.service in leased):
            since_ms = min(row.at, row.seen_wall_ms) - row.next_tick_ms - _HISTORY_MARGIN_MS
            duties.append(Duty(account, reader, since_ms))
        elif account.service in leased:
            duties.append(Duty(account, reader))
    return duties


def list_protected_agents(peer: LocalPeer, machine: str) -> list[Member]:
    """Return the agents with a standby of which a machine is the host or that standby."""
    roster = get_authorization(peer).roster
    return [
        member
        for member in (roster.members if roster else ())
        if member.active and member.spare and machine in (member.host, member.spare.host)
    ]


def _must_stand_in(peer: LocalPeer, reader: Neighbour, *, is_reading: bool) -> bool:
    """Return whether a bot's reader is dead, and an agent's takeover needs the phone here."""
    # The lag of a folder after this machine's own sleep neither starts nor ends the reading.
    problems = peer.home.problems
    deaths = problems.get_subjects("dead_peer") if is_reading else list_confirmed_deaths(peer)
    agents = list_protected_agents(peer, peer.name) if reader.name in deaths else []
    return any(_needs_phone(peer, agent, reader) for agent in agents)


def _needs_phone(peer: LocalPeer, agent: Member, reader: Neighbour) -> bool:
    if agent.host == peer.name:  # A host that is merely cut off must leave the bot to the others.
        term = find_term(peer.home, agent.keys[-1].key)
        return term is not None and term.at >= reader.seen_wall_ms
    standby = find_live_standby(peer, agent)
    if standby is None:
        return False
    # The owner may know that it is this machine that is cut off.
    if standby.alone_at > reader.seen_wall_ms and is_takeover_denied(peer, standby):
        return False
    return agent.host == reader.name or bool(standby.loss)


def list_accounts_to_read(peer: LocalPeer) -> list[BotAccount]:
    """Return the bots in this machine's settings that no other machine reads."""
    accounts = list_accounts(peer.settings)
    return _select_won(peer, peer.address, accounts) if accounts else []


def list_bots(peer: LocalPeer) -> list[tuple[str, BotAccount]]:
    """Return each bot of the owner's machines, after the short name of the one that reads it."""
    shared = [
        (peer.short_name(address), account)
        for address, account in list_shared_accounts(peer)
        if _select_won(peer, address, [account])
    ]
    return [*((peer.name, account) for account in list_accounts_to_read(peer)), *shared]


def find_reader(peer: LocalPeer, reader: str, account: BotAccount) -> str:
    """Return the name of an entry of `list_bots`, or that of this machine if it stands in."""
    return peer.name if peer.home.state.get(CHAT_LEASED_SINCE[account.service]) else reader


def list_services_read_by(peer: LocalPeer, machine: str) -> list[str]:
    """Return the services whose chat only another machine reads, given its full address."""
    name = peer.short_name(machine)
    if any(agent.host == name for agent in list_protected_agents(peer, name)):
        return []
    accounts = [account for address, account in list_shared_accounts(peer) if address == machine]
    return [account.service for account in _select_won(peer, machine, accounts)]


def _select_won(peer: LocalPeer, machine: str, accounts: list[BotAccount]) -> list[BotAccount]:
    rivals = list_shared_accounts(peer)
    rivals += [(peer.address, account) for account in list_accounts(peer.settings)]

    def rank(address: str, account: BotAccount) -> tuple[int, bool, str]:
        return -account.paired_at, not is_steward(peer, address), address

    return [
        account
        for account in accounts
        if not any(
            _is_same_bot(account, other) and rank(address, other) < rank(machine, account)
            for address, other in rivals
        )
    ]


def list_shared_accounts(peer: LocalPeer) -> list[tuple[str, BotAccount]]:
    """Return each bot of the owner's other machines, after that machine's address."""
    return [
        (address, account)
        for address, state in load_states(peer).items()
        if address != peer.address
        for account in state.bots
    ]


def drop_superseded(accounts: Iterable[BotAccount]) -> list[BotAccount]:
    """Leave out the accounts whose bot was paired again, perhaps with another token or user."""
    known = list(accounts)
    return [
        account
        for account in known
        if not any(
            _is_same_bot(account, other) and other.paired_at > account.paired_at for other in known
        )
    ]


def _is_same_bot(first: BotAccount, second: BotAccount) -> bool:
    return (first.service, first.bot_id) == (second.service, second.bot_id)
