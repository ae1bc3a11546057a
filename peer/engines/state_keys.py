"""The keys of engines in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import KeyFamily, TextKey

ENGINES_STAMP = TextKey("engines_stamp")  # Without it, an idle tick searches for engines.
CONNECTED_PROGRAMS = TextKey("connected_programs")
ENGINE_COOLDOWN = KeyFamily(TextKey, "engine_cooldown")  # By engine: its end and the error.
USAGE_WINDOWS = KeyFamily(TextKey, "usage_windows")  # By engine.
ACCOUNT_PATHS = TextKey("account_paths")
PACKAGE_INDEXES = TextKey("package_indexes")
SANDBOX_PROBE = TextKey("sandbox_probe")  # The last successful one.
