"""The keys of this part in the key-value table. See `peer.home.storage.state_keys`."""

from peer.home.storage.state_keys import BytesKey, IntKey, KeyFamily, TextKey

TASKS_UNPUBLISHED = IntKey("tasks_unpublished")  # A flag: no heartbeat has the list yet.
ANNOUNCED_TASKS = KeyFamily(BytesKey, "announced_tasks")  # Also for the local peer.
CAPACITY = BytesKey("capacity")  # The `Capacity` that heartbeats advertise.
WORK_CONDITIONS = TextKey("work_conditions")  # As last seen, by peer; see `dispatch.holds`.
WORK_REVISION = IntKey("work_revision")  # The value of `Capacity.revision`.
TASK_EPOCH = TextKey("task_epoch")  # The epoch in which this peer last handled tasks.
WORKER_LEASE_AGES = BytesKey("worker_lease_ages")
COORDINATOR_LEASE_AGES = BytesKey("coordinator_lease_ages")
COORDINATOR_EPOCH = KeyFamily(TextKey, "coordinator_epoch")  # By coordinator.
RESIGNED_TERM = KeyFamily(IntKey, "resigned_term")  # By coordinator: its highest term.
PRESUMED_SILENT_AT = KeyFamily(IntKey, "presumed_silent_at")  # By address.
INCOMPLETE_BATCHES = KeyFamily(TextKey, "incomplete_batches")  # By submitter.
EARLY_TERMS = KeyFamily(TextKey, "early_terms")  # By submitter, for tasks not yet known.
KEPT_WORK = KeyFamily(TextKey, "kept_work")  # By task ID: a `KeptWork`.
UNREPORTED_WORK = KeyFamily(IntKey, "unreported_work")  # By task ID: a flag.
LATE_REPORT = KeyFamily(TextKey, "late_report")  # By `TASK WORKER`: an item's ID.
OUTPUT_REQUESTED_AT = KeyFamily(IntKey, "output_requested_at")  # By task ID.
RECORDS_SENT_AT = KeyFamily(IntKey, "records_sent_at")  # By address.
TASK_SIGNER = KeyFamily(IntKey, "task_signer")  # By address and key: a flag.
COMMIT_REQUEST_AGE_MS = KeyFamily(IntKey, "commit_request_age_ms")  # By channel.
COMMITS_MISSING = KeyFamily(IntKey, "commits_missing")  # By the subject of claims: a flag.
COMMIT_RESENDS = KeyFamily(TextKey, "commit_resends")  # By channel: a day and a count.
FINDINGS = KeyFamily(TextKey, "findings")  # By task ID: the gate's last inspection.
MERGE_RECORD = KeyFamily(TextKey, "merge_record")  # By task ID: a `MergeRecord`.
MERGED_HEADS = KeyFamily(TextKey, "merged_heads")  # By merge queue: commits by branch, as JSON.
MERGE_STAMP = KeyFamily(TextKey, "merge_stamp")  # By merge queue: a hash of its refs and tasks.
GIT_DIRECTORY = KeyFamily(TextKey, "git_directory")  # By repository ID.
WATCHED_TASKS = TextKey("watched_tasks")  # Their states, as the last tick saw them.
INHIBITOR_REFUSED_AT = IntKey("inhibitor_refused_at")
RESUMED_LEASES = TextKey("resumed_leases")  # The lease ID of each recent resumption of an attempt.
