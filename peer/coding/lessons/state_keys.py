"""The keys of this part in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import IntKey

TRIGGERS_INDEXED_ROW = IntKey("triggers_indexed_row")  # The last node in the trigger index.
