"""The keys of this part in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import TextKey

WEB_MERGE = TextKey("web_merge")
