"""The keys of this part in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import IntKey

PUBLICATION_STAMP = IntKey("publication_stamp")  # The results that the last poll has seen.
PUBLICATION_RETRY_AT = IntKey("publication_retry_at")
PUBLICATION_FAILURES = IntKey("publication_failures")  # In a row.
