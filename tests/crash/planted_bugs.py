"""A campaign over a product with a bug: `python -m tests.crash.planted_bugs BUG WORDS…` must fail.

Each plant breaks one promise as a slip of hand would. The words are those of
`python -m tests.crash`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from peer.delivery import verify_pages
from peer.governance import approval_requests
from peer.mail.send import Sent
from peer.storage.received import ReceivedStore
from peer.tick import phases
from tests.crash import world
from tests.crash.__main__ import main


def plant_separate_processed_mark() -> None:
    """The effects of an item and its mark "processed" are two transactions."""
    settle = ReceivedStore.set_item_state

    def apart(journal: ReceivedStore, ns: list[int], state: str, at: int) -> None:
        journal._db._connection.execute("COMMIT")
        journal._db._connection.execute("BEGIN IMMEDIATE")
        settle(journal, ns, state, at)

    ReceivedStore.set_item_state = apart  # type: ignore[method-assign, assignment]


def plant_false_send_success() -> None:
    """Where the share is in the way, a send is told as done though the home keeps nothing."""
    send = vars(world)["send"]

    def hasty(peer: Any, to: list[str], bodies: list[Any], **more: Any) -> Sent:
        try:
            sent: Sent = send(peer, to, bodies, **more)
            return sent
        except Exception:  # noqa: BLE001 - the slip of hand itself
            return Sent(tuple("nowhere" for _ in to), tuple(to), "queued")

    vars(world)["send"] = hasty


def plant_early_inbox_removal() -> None:
    """A reader takes messages out of its inbox before the home has them."""
    receive = vars(phases)["receive"]

    def eager(peer: Any, *rest: Any) -> Any:
        for name in peer.share.names(f"peers/{peer.name}/inbox", 100):
            path = f"peers/{peer.name}/inbox/{name}"
            peer.share.remove(path)
        return receive(peer, *rest)

    vars(phases)["receive"] = eager


def plant_separate_approval_request() -> None:
    """What needs a steward's yes is kept, and asked for in another transaction."""
    ask = vars(approval_requests)["_ask"]

    def apart(peer: Any, *rest: Any) -> None:
        peer.home.db._connection.execute("COMMIT")
        peer.home.db._connection.execute("BEGIN IMMEDIATE")
        ask(peer, *rest)

    vars(approval_requests)["_ask"] = apart


def plant_missing_attachment_check() -> None:
    """A message is received, and receipted, before its files are here."""
    vars(verify_pages)["_missing_files"] = lambda peer, page: ()


PLANTED_BUGS: dict[str, Callable[[], None]] = {
    plant.__name__: plant
    for plant in (
        plant_separate_processed_mark,
        plant_false_send_success,
        plant_early_inbox_removal,
        plant_separate_approval_request,
        plant_missing_attachment_check,
    )
}

if __name__ == "__main__":
    PLANTED_BUGS[sys.argv[1]]()
    sys.exit(main(sys.argv[2:]))
