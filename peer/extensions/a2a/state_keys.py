"""The keys of this extension in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import BytesKey, IntKey, KeyFamily, TextKey

A2A_LEDGER = BytesKey("a2a_ledger")
A2A_URL = TextKey("a2a_url")
A2A_TOKEN = KeyFamily(IntKey, "a2a_token")
