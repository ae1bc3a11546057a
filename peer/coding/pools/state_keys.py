"""The keys of this part in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import BytesKey, KeyFamily, TextKey

POOL_NAME = KeyFamily(TextKey, "pool_name")  # By the pool's key, until its files are deleted.
POOL_CLEANUP_STAMP = BytesKey("pool_cleanup_stamp")  # A digest of the hour and the workers.
LEASE_REQUEST = BytesKey("lease_request")  # A pool worker's signed join request.
