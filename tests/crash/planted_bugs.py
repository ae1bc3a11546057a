"""Run the crash campaign with a planted bug, which it must detect.

Usage: `python -m tests.crash.planted_bugs BUG ARGS…`, where ARGS are those of `python -m
tests.crash`. Each bug breaks one guarantee in the way that a programming mistake would.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from peer.bus.delivery import verify_pages
from peer.bus.mail.send import Sent
from peer.home.storage.mail.received import ReceivedStore
from peer.service.tick import receiving
from peer.trust.approvals import signed
from tests.crash import world
from tests.crash.__main__ import main


def plant_separate_processed_mark() -> None:
    """Commit an item's effects and its "processed" mark in separate transactions."""
    set_state = ReceivedStore.set_item_state

    def set_state_separately(
        store: ReceivedStore, row_ids: list[int], state: str, now_ms: int
    ) -> None:
        store._db._connection.execute("COMMIT")
        store._db._connection.execute("BEGIN IMMEDIATE")
        set_state(store, row_ids, state, now_ms)

    ReceivedStore.set_item_state = set_state_separately  # type: ignore[method-assign, assignment]


def plant_false_send_success() -> None:
    """Make a failed send report success although the home stored nothing."""
    send = vars(world)["send_items"]

    def send_ignoring_errors(peer: Any, to: list[str], bodies: list[Any], **options: Any) -> Sent:
        try:
            sent: Sent = send(peer, to, bodies, **options)
            return sent
        except Exception:  # noqa: BLE001 - this is the planted bug
            return Sent(tuple("nowhere" for _ in to), tuple(to), "queued")

    vars(world)["send_items"] = send_ignoring_errors


def plant_early_inbox_removal() -> None:
    """Remove messages from the inbox before the home has stored them."""
    receive = vars(receiving)["receive_pages"]

    def remove_then_receive(peer: Any, *args: Any) -> Any:
        for name in peer.share.list_names(f"peers/{peer.name}/inbox", 100):
            path = f"peers/{peer.name}/inbox/{name}"
            peer.share.remove(path)
        return receive(peer, *args)

    vars(receiving)["receive_pages"] = remove_then_receive


def plant_separate_approval_request() -> None:
    """Store an item and its approval request in separate transactions."""
    request = vars(signed)["_create_approval"]

    def request_separately(peer: Any, *args: Any) -> None:
        peer.home.db._connection.execute("COMMIT")
        peer.home.db._connection.execute("BEGIN IMMEDIATE")
        request(peer, *args)

    vars(signed)["_create_approval"] = request_separately


def plant_missing_attachment_check() -> None:
    """Accept and acknowledge a message before its attachments have arrived."""
    vars(verify_pages)["_list_files_if_incomplete"] = lambda peer, page: ()


PLANTED_BUGS: dict[str, Callable[[], None]] = {
    plant.__name__.removeprefix("plant_"): plant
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
