"""The core's keys of the key-value table, with their types, under the package that owns them.

An extension lists its own keys in its module `state_keys`.
Other packages may read a key, but only its owner decides the format. A *flag* is 1 when set. A
*stamp* summarises the inputs of some work, which is skipped while they are unchanged. Names that
end in `_at` are wall-clock times in milliseconds, and `_day` and `_age_ms` give the home's age.
A few SQL statements, such as those of the fast hook, name a key directly.
"""

from __future__ import annotations

from typing import Any, ClassVar


class Key[T]:
    """The name of a stored value, which is read as `T`."""

    stored_type: ClassVar[type]
    default: ClassVar[int | None] = None

    def __init__(self, name: str) -> None:
        self.name = name


class IntKey(Key[int]):
    """An integer, which is 0 if absent."""

    stored_type = int
    default = 0


class TextKey(Key[str | None]):
    """A text, which is None if absent."""

    stored_type = str


class BytesKey(Key[bytes | None]):
    """A byte string, which is None if absent."""

    stored_type = bytes


class KeyFamily[KeyT: Key[Any]]:
    """Keys of one type, such as one for each peer. `family[suffix]` is stored as `NAME:SUFFIX`."""

    def __init__(self, key_type: type[KeyT], name: str) -> None:
        self._key_type = key_type
        self.prefix = f"{name}:"

    def __getitem__(self, suffix: str) -> KeyT:
        """Return the key for one suffix."""
        return self._key_type(self.prefix + suffix)


# Owned by peer.home.storage.
EPOCH = TextKey("epoch")
EARLIER_EPOCHS = TextKey("earlier_epochs")  # Separated by spaces, oldest first.
PURGE_PENDING = IntKey("purge_pending")  # A flag: erased text may still be in the file.
LAST_BRIDGE = KeyFamily(TextKey, "last_bridge")  # By the remote peer whose mail it brought.
LAST_RESTRICTED_ROW_ID = IntKey("last_restricted_row_id")  # Of the local peer's items.
COPY_STAMP = TextKey("copy_stamp")  # A hash of the facts by which a tick last queued copies.
COPY_POSITION = KeyFamily(TextKey, "copy_position")  # By reader: a stamp and a row id.
BACKFILLED_AGENTS = TextKey("backfilled_agents")  # Hosted agents that got copies.
LATEST_COPY_AT = KeyFamily(IntKey, "latest_copy_at")  # By reader and restriction: an item's time.

# Owned by peer.trust.audiences.
SHARING_VERSION = KeyFamily(IntKey, "sharing_version")  # By user, squad, signer and repository.

# Owned by peer.trust.approvals.
APPROVAL_SALT = TextKey("approval_salt")  # A secret that keeps the IDs of approvals unpredictable.

# Owned by peer.bus.mail.approvals.
PEOPLE = KeyFamily(TextKey, "people")  # By machine: its invitations to the chat, as JSON.
SHARED_APPROVALS = KeyFamily(TextKey, "shared_approvals")  # By machine: the stamps of those it has.
SHARED_RULES = KeyFamily(TextKey, "shared_rules")  # Likewise.
RULES_VERSION = IntKey("rules_version")  # It grows when the rules of a host's agents may change.
RULES_STAMP = TextKey("rules_stamp")  # For sharing them.
DECISION_SENT_AT = KeyFamily(IntKey, "decision_sent_at")  # By machine: the latest.
RECEIVED_DECISIONS = BytesKey("received_decisions")  # Those that are not yet applied, as JSON.

# Owned by peer.membership.
NETWORK_MARKER = BytesKey("network_marker")  # A copy of NETWORK.json.
HAS_LEFT = IntKey("has_left")  # A flag.

# Owned by peer.service.migration.
UPGRADE = TextKey("upgrade")  # The results of the latest migration, as JSON.
UPGRADE_REPORT = TextKey("upgrade_report")  # The changes of behaviour, for the user.

# Owned by peer.service.tick and peer.service.daemon.
TICK = IntKey("tick")  # The number of the latest tick.
TICK_STARTED_AT = IntKey("tick_started_at")
TICK_ENDED_AT = IntKey("tick_ended_at")
TICK_REPORT = BytesKey("tick_report")
LAST_TICK_AT = IntKey("last_tick_at")  # Unlike `TICK_ENDED_AT`, also set by a failed tick.
LAST_TICK_RESULT = TextKey("last_tick_result")
LAST_TICK_ERROR = TextKey("last_tick_error")
AGENT_TICK_ERROR = KeyFamily(TextKey, "agent_tick_error")  # In a host, by identity directory.
TICK_REQUESTED_AT = IntKey("tick_requested_at")  # When a process last asked the service to tick.
REQUESTED_CHANGES = BytesKey("requested_changes")  # The digest of the news that it had seen.
LAST_RETENTION_DAY = IntKey("last_retention_day")
FEED_EXTRA_PAGES = IntKey("feed_extra_pages")  # Allowed beyond the limit, for lasting items.
QUESTION_FOLLOW_UP = TextKey("question_follow_up")  # The last one's stamp, time and delay.
QUESTION_ITEM_CURSOR = IntKey("question_item_cursor")  # An item's row id.
FOLLOWED_QUESTIONS = TextKey("followed_questions")  # The ids of those that involve this peer.
QUESTION_FINDINGS = KeyFamily(TextKey, "question_findings")  # Delivered milestones and matches.
QUESTION_SEARCH_CURSOR = IntKey("question_search_cursor")  # A node's row id.

# Owned by peer.bus.health. The clocks are as of the last tick.
AGE_MS = IntKey("age_ms")
LAST_WALL_MS = IntKey("last_wall_ms")
LAST_MONOTONIC_MS = IntKey("last_monotonic_ms")
LAST_BOOT_ID = TextKey("last_boot_id")
LIVENESS_HISTORY = TextKey("liveness_history")  # See `peer.bus.health.history`.
ANSWER_AWAITED_AT = IntKey("answer_awaited_at")  # When a command last polled for an answer.
RETURNED_AT = IntKey("returned_at")  # When the peer noticed its latest absence.
DEFERRED_PEERS = TextKey("deferred_peers")  # Unresponsive peers that are not yet reported.
DEFERRAL_CHECKS_LEFT = IntKey("deferral_checks_left")

# Owned by peer.bus.delivery: the local peer.
SIGNING_KEY = TextKey("signing_key")  # The public key, once it has been rotated.
KEY_FILES_PENDING = IntKey("key_files_pending")  # A flag: a rotation has yet to update them.
FORMER_KEY_EPOCHS = TextKey("former_key_epochs")  # The epochs that earlier keys signed.
PAUSE_REASON = TextKey("pause_reason")
RESTORE_PAUSE = "this home was restored from a backup"  # The only reason that no repair ends.
RESTORED_AT = IntKey("restored_at")  # When the owner confirmed the latest restore.
HEARTBEAT = BytesKey("heartbeat")  # The last one that was signed.
HEARTBEAT_PRIVATE_FIELDS = BytesKey("heartbeat_private_fields")  # As unencrypted JSON.
HEARTBEAT_SEQ = IntKey("heartbeat_seq")
PUSH_DUE_AT = IntKey("push_due_at")  # The deadline of the deferred writes.
RECEIPTS_DUE = IntKey("receipts_due")  # A flag: a new epoch owes every member a receipt.
RENEWAL_DUE = IntKey("renewal_due")  # A flag: a new epoch must republish the lasting items.
TRUNCATION_DUE = IntKey("truncation_due")  # A flag for the history of a git remote.
FEED_FULL_DAY = IntKey("feed_full_day")  # Since when the lasting items exceed their limit.
RETAINED_PAGE_DAY = KeyFamily(IntKey, "retained_page_day")  # By path, for lost epochs.
JUNK_HASHES = KeyFamily(BytesKey, "junk_hashes")  # By folder: files to be removed.
HAS_PUBLISHED_BLOBS = IntKey("has_published_blobs")  # A flag.
LOST_BLOB_DAY = KeyFamily(IntKey, "lost_blob_day")  # By hash: the local file is missing.
ORPHAN_BLOB_DAY = KeyFamily(IntKey, "orphan_blob_day")  # By name: no item refers to it.
STRAY_BLOB_DAY = KeyFamily(IntKey, "stray_blob_day")  # By hash, counted from 1.

# Owned by peer.bus.delivery: other peers, by address.
ENDED_EPOCHS = KeyFamily(TextKey, "ended_epochs")
ENDED_EPOCH_HEARTBEATS = KeyFamily(TextKey, "ended_epoch_heartbeats")  # Epoch, seq, count.
RECEIPT_RECHECK = KeyFamily(TextKey, "receipt_recheck")  # An epoch, and the checks so far.
HAS_OUTBOX_MAIL = KeyFamily(IntKey, "has_outbox_mail")  # A flag.
RECIPIENT_KEY = KeyFamily(TextKey, "recipient_key")  # The key that open pages are encrypted for.
RECIPIENT_REUSE_COUNT = KeyFamily(IntKey, "recipient_reuse_count")  # Of its name, at the last send.
AGENT_HOLDER = KeyFamily(TextKey, "agent_holder")  # The agent's key and host that pages are for.
INBOX_CONGESTED = KeyFamily(IntKey, "inbox_congested")  # A flag.
DOWNLOAD_BLOCKED_TICK = KeyFamily(IntKey, "download_blocked_tick")
UNREAD_FEED = KeyFamily(IntKey, "unread_feed")  # A flag: the next tick must read it.
DEPARTED_FEED_READ = KeyFamily(IntKey, "departed_feed_read")  # A flag.
ROUTE_RETRY = KeyFamily(TextKey, "route_retry")  # Attempts, due time, last row id and key.

# Owned by peer.bus.delivery: other peers, by short name.
LAST_RECEIPT = KeyFamily(BytesKey, "last_receipt")
CONFIRMED_ORDERS = KeyFamily(TextKey, "confirmed_orders")  # Their digests.
SPENDING_REPORT = KeyFamily(BytesKey, "spending_report")
RUN_REVISION = IntKey("run_revision")  # Rises whenever the usage in the table `run` changes.
RUN_TOTALS = TextKey("run_totals")  # Its totals as JSON, with the revision that they are of.
ANNOUNCED_BUNDLE_HASH = KeyFamily(TextKey, "announced_bundle_hash")
BRIDGE_ROUTES = KeyFamily(TextKey, "bridge_routes")  # Each as `LINK>CLUSTER`.

# Owned by peer.bus.mail.
RECEIVED_CHANGES = BytesKey("received_changes")  # A digest, until a tick removes their files.
INBOX_STAMP = TextKey("inbox_stamp")  # For sharing the inbox with the user's other machines.
INBOX_CURSOR = KeyFamily(TextKey, "inbox_cursor")  # By machine: a stamp and three row ids.
LISTING_CURSOR = KeyFamily(TextKey, "listing_cursor")  # By machine: a stamp and a row id.
LISTED_UNTIL = IntKey("listed_until")  # The tasks that finished before this time are listed.
SENDS_NO_LISTINGS = KeyFamily(IntKey, "sends_no_listings")  # A flag, by member.

# Owned by peer.trust.governance.
ROSTER_CACHE = TextKey("roster_cache")  # Deleted whenever a document is stored.
NO_HALT_UNTIL = IntKey("no_halt_until")  # A wall-clock time, deleted like the above.
APPLIED_RULES_HASH = TextKey("applied_rules_hash")
RESET_GENERATION = IntKey("reset_generation")
VOID_DOCUMENT = KeyFamily(IntKey, "void_document")  # By path.
PAUSE_START_AGE_MS = KeyFamily(IntKey, "pause_start_age_ms")  # By the order's digest.
MUTED = KeyFamily(IntKey, "muted")  # By topic, peer or cluster: a flag.
HAS_SCAN_BACKLOG = IntKey("has_scan_backlog")  # A flag: junk files kept a scan from ending.
UNKNOWN_FILE_CURSOR = TextKey("unknown_file_cursor")
QUARANTINED_FILE_CURSOR = TextKey("quarantined_file_cursor")
REMOTE_ROSTER = KeyFamily(TextKey, "remote_roster")  # By cluster: the digests of its proofs.
ROSTER_PROOF = KeyFamily(BytesKey, "roster_proof")  # By digest, compressed.
ROSTER_UPDATES = IntKey("roster_updates")  # Increases when a stored chain is replaced.
REMOTE_MEMBER_COUNT = KeyFamily(IntKey, "remote_member_count")  # By cluster below this one.
REMOTE_ROSTER_AT = KeyFamily(IntKey, "remote_roster_at")  # By cluster.
REMOTE_ROSTER_SOURCE = KeyFamily(TextKey, "remote_roster_source")  # By cluster: bridge, day.
PUBLISHED_ROSTERS_STAMP = KeyFamily(TextKey, "published_rosters_stamp")  # By linked cluster.
PUBLISHED_ROSTER = KeyFamily(TextKey, "published_roster")  # By cluster and linked cluster.

# Owned by peer.knowledge.gossip. Families are by linked cluster.
LINK_START_ROW_ID = KeyFamily(IntKey, "link_start_row_id")  # The last item before the link.
LINK_CURSOR = KeyFamily(IntKey, "link_cursor")
LINK_CURSOR_EPOCH = KeyFamily(TextKey, "link_cursor_epoch")
LINK_COPY_CURSOR = KeyFamily(IntKey, "link_copy_cursor")  # A node of the destination.
LINK_REPORT_CURSOR = KeyFamily(IntKey, "link_report_cursor")  # An item of the source.
LINK_CORRECTION_COUNTS = KeyFamily(BytesKey, "link_correction_counts")
LINK_ERASURE_DAY = KeyFamily(IntKey, "link_erasure_day")
LINK_PRIORITY_COUNTS = KeyFamily(BytesKey, "link_priority_counts")
LINK_BRIDGE_CODE = TextKey("link_bridge_code")  # Admits the bridge once the partner has accepted.
LINK_MAIL_CURSOR = KeyFamily(TextKey, "link_mail_cursor")  # An epoch and a row id.
FORWARD_COUNT = KeyFamily(TextKey, "forward_count")  # By address: a day and its messages.
LAST_FORWARD_DAY = TextKey("last_forward_day")  # Also the days for which its quota counts.

# Owned by peer.knowledge.
KNOWLEDGE_STAMP = TextKey("knowledge_stamp")  # As of the last preparation for hooks.
DISCREDITED_PEERS = TextKey("discredited_peers")  # Valid while that stamp is current.


# Owned by peer.agents.turns.
AGENT_CONFIG = BytesKey("agent_config")  # Present exactly if the peer is an agent.
AGENT_DEFINITION = BytesKey("agent_definition")  # The `agent.toml` that yielded the configuration.
AGENT_ADDED_AT = IntKey("agent_added_at")
AGENT_STATUS = BytesKey("agent_status")  # For the heartbeat.
AGENT_PAUSED_AT = IntKey("agent_paused_at")  # By its user.
AGENT_UNDOS = TextKey("agent_undos")  # See `peer.agents.snapshots.changes.load_undos`.
AGENT_UNFINISHED_UNDO = TextKey("agent_unfinished_undo")  # The snapshots of each folder.
AGENT_OUTAGE = TextKey("agent_outage")  # Why its runner was last unavailable, until it works again.
CONNECTION_PROBLEM = KeyFamily(TextKey, "connection_problem")  # As reported, until it works again.
MAIL_POLL_AT = KeyFamily(IntKey, "mail_poll_at")  # By routine: the earliest time of its next poll.
MAIL_BACKLOG = KeyFamily(IntKey, "mail_backlog")  # By routine: the mails that wait on the server.
EVENT_LIMIT_NOTICE_AT = IntKey("event_limit_notice_at")  # When the owner heard that events wait.
AGENT_RETRY_AT = IntKey("agent_retry_at")
AGENT_RETRY_DELAY_MS = IntKey("agent_retry_delay_ms")
TURN_ITEM_CURSOR = IntKey("turn_item_cursor")  # The row id of the last item scanned for causes.
BRIEFED_ROW_ID = IntKey("briefed_row_id")  # The newest knowledge at the last briefing.
TURN_INSIGHT_CURSOR = IntKey("turn_insight_cursor")  # The same, for the last successful turn.
OFFER_TEXT = TextKey("offer_text")  # Of the agent's current offer to answer linked clusters.
HAS_LINKED_INPUT = IntKey("has_linked_input")  # Present once a turn could read linked insights.
HAS_PRIVATE_INPUT = IntKey("has_private_input")  # Present once a turn could read private data.
FAILOVER_AT = IntKey("failover_at")  # Present if the last engine that ran was a fallback.
DEGRADATION_ALERT = TextKey("degradation_alert")  # The id of the open warning about its turns.
EXPORT_AWAITS_TURN = IntKey("export_awaits_turn")  # Exporting was allowed during the last turn.

# Owned by peer.agents.assignments.
ASSIGNMENT_INPUTS = TextKey("assignment_inputs")  # Their hash, as of the last advance.
KNOWN_GOALS = TextKey("known_goals")  # The goals that are not new: `ID=DIGEST`, with spaces.
GOAL_DOCUMENTS = TextKey("goal_documents")  # A hash of the documents and leads at that time.
WATCHER = KeyFamily(TextKey, "watcher")  # The last signal, by a request's id and an address.
RECEIVED_CONTROL = KeyFamily(TextKey, "received_control")  # By its id, until it is answered.

# Owned by peer.agents.oversight and peer.agents.turns.repairs.
LEAD_NOTE = TextKey("lead_note")  # As JSON, the last note's time and the troubles that it has told.
LEAD_NOTE_INPUTS = TextKey("lead_note_inputs")  # Their hash, and the time of the next look or 0.
REPAIRED_REQUEST = TextKey(
    "repaired_request"
)  # The ids of a note and of a cancelled step's parent.

# Owned by peer.agents.replication. Families are by the other peer and the agent.
AGENT_COPY = BytesKey("agent_copy")  # The version that a copy holds, or that an agent last sent.
COPY_HOLDERS = TextKey("copy_holders")  # The machines that have acknowledged one, with spaces.
COPY_PROBLEM = TextKey("copy_problem")  # Why the last one could not be sent.
COPY_SCANNED_AT = IntKey("copy_scanned_at")  # When the agent's directory was last read for one.
COPY_OFFER = KeyFamily(BytesKey, "copy_offer")  # The updates that are not yet acknowledged.
COPY_MANIFEST_STAMP = KeyFamily(TextKey, "copy_manifest_stamp")  # Of the last one received.

# Owned by peer.agents.moving. The families are in a machine's home, by the agent's name.
HANDOVER_TO = TextKey("handover_to")  # The machine that has asked the agent to stop.
IS_HANDED_OVER = IntKey("is_handed_over")  # A flag: it has stopped, so its copy is final.
IS_FOLDER_RELEASED = IntKey("is_folder_released")  # A flag: another account needs its directory.
LAST_INHERITED_ROW_ID = IntKey("last_inherited_row_id")  # Of the items that came with a move.
PREDECESSOR_KEY = TextKey("predecessor_key")  # The key that a moved agent replaces.
DOUBT_UNTIL = IntKey("doubt_until")  # Records of the work before this time may be lost.
CALLS_LOST_UNTIL = IntKey("calls_lost_until")  # The same, except for a move that was handed over.
RIVAL_HOSTS = TextKey("rival_hosts")  # The machines that may still run the agent, as words.
RIVALRY = TextKey("rivalry")  # See `peer.agents.turns.rivals`.
CHECKED_RETURN = IntKey("checked_return")  # The host's latest return that found no takeover.
DOUBT_AWAITS_ADMISSION = IntKey("doubt_awaits_admission")  # The time of an unfinished move.
PREDECESSOR_REMOVED_AT = IntKey("predecessor_removed_at")
AGENT_REMOVAL = KeyFamily(TextKey, "agent_removal")  # The removed key, a space and the time.
STANDBY = KeyFamily(BytesKey, "standby")  # See `peer.agents.standby_record`.
REPORTED_TERM = KeyFamily(TextKey, "reported_term")  # The stopped epoch, a space and the term.
FORMER_DIRECTORY = KeyFamily(TextKey, "former_directory")  # It has an earlier version's files.

# Owned by peer.interfaces.views.

# Owned by peer.interfaces.web. Families are by the hash of a secret, and hold its expiry time.
WEB_HOST = TextKey("web_host")
WEB_ADDRESS = TextKey("web_address")
WEB_SUBMISSIONS = TextKey("web_submissions")  # The IDs of the latest begun forms, with spaces.
WEB_LOGIN = KeyFamily(IntKey, "web_login")
WEB_SESSION = KeyFamily(IntKey, "web_session")
