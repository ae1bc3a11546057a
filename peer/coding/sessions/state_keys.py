"""The keys of this part in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import BytesKey, IntKey, KeyFamily, TextKey

PROGRAM_DIRECTORY = KeyFamily(TextKey, "program_directory")  # By agent program.
IS_LEARNING = IntKey("is_learning")  # A flag for the fast hook, which reads no settings.
SESSIONS_DIGEST = BytesKey("sessions_digest")
SESSIONS_ANNOUNCED_AT = IntKey("sessions_announced_at")
AGENT_LIFECYCLE = TextKey("agent_lifecycle")  # The state and time that a hook last reported.
