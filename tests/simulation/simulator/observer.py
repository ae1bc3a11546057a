"""The events of a simulated run that a checker can observe."""

from __future__ import annotations

from peer.bus.mail.send import Sent
from soma_protocol.messages import Item
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.parsing import SignedPayload


class Observer:
    """The hooks that the simulator calls as events occur. By default, they do nothing."""

    def before_operation(self, instance: Instance, operation: str) -> None:
        """Observe a peer just before it starts an operation ("tick", "send", "work", "command")."""

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Observe a peer after an operation has finished or crashed.

        Args:
            instance: The peer concerned.
            operation: The operation: "tick", "send", "work" or "command".
            calls: The number of shared-folder calls if the operation was a tick, otherwise 0.
        """

    def on_raw_write(self, instance: Instance, path: str, data: bytes) -> None:
        """Observe the same as `on_file_written`, with the bytes that the host sees."""

    def on_file_written(self, instance: Instance, path: str, data: bytes) -> None:
        """Observe a file that a peer has written to the shared folder.

        Args:
            instance: The peer concerned.
            path: The path in the shared folder.
            data: The decrypted content of the file.
        """

    def on_sent(self, instance: Instance, sent: Sent) -> None:
        """Observe the result that a send reports to its caller."""

    def on_signed(self, instance: Instance, payload: SignedPayload) -> None:
        """Observe that a peer signs a document."""

    def before_item(self, instance: Instance, item: Item) -> None:
        """Observe a peer, inside its transaction, just before it processes a received item."""

    def on_item_processed(self, instance: Instance, item_id: str) -> None:
        """Observe that a peer has processed a received item and committed the changes."""

    def on_items_received(self, instance: Instance, items: list[tuple[str, str]]) -> None:
        """Observe newly stored items from other peers, given as (item id, author address)."""

    def on_round_end(self) -> None:
        """Check invariants at the end of a round, after every peer has had its turn to tick."""

    def on_run_end(self) -> None:
        """Check the invariants that must hold after the final, fault-free rounds of a run."""
