"""The keys of this extension in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import BytesKey, IntKey, KeyFamily, TextKey

NOTIFICATION_DUE_AT = IntKey("notification_due_at")
NOTIFICATION_STAMP = TextKey("notification_stamp")
NOTIFICATION_CURSOR = IntKey("notification_cursor")  # An item's row id.
NOTIFICATIONS_SENT = KeyFamily(BytesKey, "notifications_sent")  # By channel.
NOTIFICATION_BACKOFF = KeyFamily(BytesKey, "notification_backoff")  # By channel.
NOTIFIER_STATE = KeyFamily(TextKey, "notifier_state")  # By author, encrypted.
NOTIFIER_SIGNER = KeyFamily(TextKey, "notifier_signer")  # By author: the key that signed it.
NOTIFIER_STAMP = KeyFamily(TextKey, "notifier_stamp")  # By recipient: a digest of the sent state.
NOTIFIER_UPDATES = IntKey("notifier_updates")  # The number of received states.
TELEGRAM_NEXT_UPDATE = IntKey("telegram_next_update")
CHAT_PROGRESS = KeyFamily(TextKey, "chat_progress")  # By bot and user.
