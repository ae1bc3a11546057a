"""The keys of this extension in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import BytesKey, IntKey, KeyFamily, TextKey

SUMMARY_REVISION = IntKey("summary_revision")  # Increases when a stored summary changes.
SUMMARY_BUNDLE = KeyFamily(BytesKey, "summary_bundle")
BUNDLE_REJECTIONS = KeyFamily(BytesKey, "bundle_rejections")
BUNDLE_FETCH = KeyFamily(TextKey, "bundle_fetch")  # A stamp, the next tick and the delay.
BUNDLE_ROSTER_UPDATES = KeyFamily(IntKey, "bundle_roster_updates")
TEAM_VOTES_STAMP = TextKey("team_votes_stamp")
OWN_SUMMARY = BytesKey("own_summary")
SUMMARY_STAMP = TextKey("summary_stamp")
BUNDLE_STAMP = TextKey("bundle_stamp")
CLUSTERS_REFRESH = TextKey("clusters_refresh")  # Its time, followed by any warning.
