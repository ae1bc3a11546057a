"""The keys of this extension in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import IntKey

VECTOR_DELETION_FAILED_AT = IntKey("vector_deletion_failed_at")
