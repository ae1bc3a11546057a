"""The keys of channels in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import IntKey, KeyFamily, TextKey

NOTIFICATION_DUE_AT = IntKey("notification_due_at")
NOTIFICATION_STAMP = TextKey("notification_stamp")
NOTIFICATION_CURSOR = IntKey("notification_cursor")  # An item's row id.
NOTIFICATION_PROGRESS = KeyFamily(TextKey, "notification_progress")  # By target, as JSON.
NOTIFIER_SILENCE = KeyFamily(TextKey, "notifier_silence")  # By dead machine, as JSON.
AGENT_NEWS_STAMP = TextKey("agent_news_stamp")  # In an agent: what its host was last told of.
PING_STARTED_AT = IntKey("ping_started_at")
NOTIFIER_STATE = KeyFamily(TextKey, "notifier_state")  # By author, encrypted.
NOTIFIER_SIGNER = KeyFamily(TextKey, "notifier_signer")  # By author: the key that signed it.
NOTIFIER_STAMP = KeyFamily(TextKey, "notifier_stamp")  # By recipient: a digest of the sent state.
NOTIFIER_UPDATES = IntKey("notifier_updates")  # The number of received states.
TELEGRAM_NEXT_UPDATE = IntKey("telegram_next_update")  # Where version 0.5 has stopped reading.
CHAT_PROGRESS = KeyFamily(TextKey, "chat_progress")  # By bot and user.
# By service, while this standby holds a bot's lease: the `Duty.since_ms`.
CHAT_LEASED_SINCE = KeyFamily(IntKey, "chat_leased_since")
CHAT_UNREAD = KeyFamily(
    TextKey, "chat_unread"
)  # By target: IDs of delivered messages, with spaces.
