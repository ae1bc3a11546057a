"""Move parts of a shared budget from standbys to their coordinator; see `budgets.escrow`."""

from __future__ import annotations

from math import ceil

from peer.extensions.tasks.budgets import escrow, limits
from peer.extensions.tasks.lifecycle import leases, updates
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.standby import StandbyStore
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.wire.task_messages import TaskEvent
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol.records import replace

_MAX_NAME_CHARS = 32


def request_budgets(peer: LocalPeer) -> list[str]:
    """Ask the standbys for more of each budget that holds a task back; return their addresses."""
    recipients = []
    for task in peer.home[TaskStore].list_awaiting_dispatch():
        for pool, missing in limits.list_depleted_pools(peer, task) if task.is_foreign else ():
            # One quarter from every standby is an eighth of the pool.
            quarters = min(ceil(2 * escrow.QUARTERS * missing / pool.amount), escrow.QUARTERS)
            with peer.home.transaction():
                accounts = escrow.load_accounts(peer, pool.submitter, pool.name)
                for rank in escrow.list_lenders(peer, pool):
                    account = accounts.get(rank.address, escrow.Account())
                    if account.requested > account.received:
                        continue
                    account = account._replace(requested=account.received + quarters)
                    escrow.store_account(peer, pool.submitter, pool.name, rank.address, account)
                    event = TaskEvent(
                        task=task.id,
                        term=task.term,
                        action="borrow",
                        seq=account.requested,
                        data={
                            "submitter": pool.submitter,
                            "pool": pool.name,
                            "epoch": rank.epoch or "",
                        },
                    )
                    updates.send_update(peer, rank.address, event)
                    recipients.append(rank.address)
    return recipients


def receive_budget_event(peer: LocalPeer, author: str, event: TaskEvent) -> None:
    """Answer a request (`borrow`), or store an answer (`cede`), inside a transaction."""
    submitter = str(event.data.get("submitter"))
    name = str(event.data.get("pool"))[:_MAX_NAME_CHARS]
    accounts = escrow.load_accounts(peer, submitter, name)
    account = accounts.get(author, escrow.Account())
    if event.action == "cede":
        if account.requested:
            received = max(account.received, min(event.seq, account.requested, escrow.QUARTERS))
            is_empty = received == escrow.QUARTERS or event.data.get("is_empty") is True
            account = account._replace(received=received, is_empty=is_empty)
            escrow.store_account(peer, submitter, name, author, account)
        return
    free = 0
    entry = peer.home[StandbyStore].find(submitter, event.task)
    has_ended = entry is not None and entry.term > event.term  # Its part may have been returned.
    if not has_ended and _may_cede(peer, submitter, author, name, str(event.data.get("epoch"))):
        free = escrow.QUARTERS - sum(other.given for other in accounts.values())
        added = min(max(event.seq - account.given, 0), free)
        account = account._replace(given=account.given + added)
        escrow.store_account(peer, submitter, name, author, account)
        free -= added
    data = {"submitter": submitter[:300], "pool": name, "is_empty": not free}
    updates.send_update(peer, author, replace(event, action="cede", seq=account.given, data=data))


def _may_cede(peer: LocalPeer, submitter: str, author: str, name: str, epoch: str) -> bool:
    """Return whether this peer stands by for the author, and cannot have spent from a pool."""
    if leases.is_lost_epoch(peer, epoch) or peer.address in escrow.load_accounts(
        peer, submitter, name
    ):
        return False
    return any(
        entry.submitter == submitter and entry.succession.find_owner(entry.term) == author
        for entry in peer.home[StandbyStore].list_all()
    )


def stop_ceding(peer: LocalPeer, task: Task) -> None:
    """Keep the local parts of a task's budgets, which this peer now spends, in a transaction."""
    for pool in limits.list_pools(peer, task):
        # An account with the local peer itself marks the pool.
        escrow.store_account(peer, pool.submitter, pool.name, peer.address, escrow.Account())
