"""Choose the one machine that reads a bot, among the owner's machines that have it.

The latest pairing wins. If the bot was only set up by hand, a steward's machine reads it, or else
the first by address. Until a machine has heard of a later pairing, `Bot.receive` holds it back.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.channels.bots.accounts import list_accounts
from peer.channels.notifier_exchange import load_states
from peer.channels.wire import BotAccount
from peer.home.local_peer import LocalPeer
from peer.trust.members import is_steward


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


def list_services_read_by(peer: LocalPeer, machine: str) -> list[str]:
    """Return the services whose chat another machine reads, given its full address."""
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
