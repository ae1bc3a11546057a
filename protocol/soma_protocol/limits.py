"""The protocol's size and count limits, with the unit in each name.

These are the limits on which all peers must agree, and SPEC.md lists them under the same names.
Local limits, such as timeouts, are defined next to the code that enforces them.
"""

# Files in the shared folder.
page_bytes_max = 512 * 1024
page_items_max = 4_096
item_bytes_max = 64 * 1024
document_bytes_max = 64 * 1024  # heartbeat, receipt, card
steward_bytes_max = 1024 * 1024  # root, charter, roster, order
roster_chain_bytes_max = 2 * 1024 * 1024  # The rosters on the route to another cluster.

# Canonical JSON. The largest integer every JSON implementation keeps exactly (RFC 8785 §3.2.2.3).
int_abs_max = 2**53 - 1
depth_max = 16  # Nested objects and arrays, counting the outermost as 1.

# Keys and signatures, raw bytes.
key_bytes = 32
seed_bytes = 32
signature_bytes = 64
signatures_max = 64  # Per document.

# Names.
name_chars_max = 32
cluster_chars_max = 100
address_chars_max = name_chars_max + 1 + cluster_chars_max
type_chars_max = 64
session_chars_max = 64  # Also the name of a repository.

# Streams.
stream_pages_unreceipted_max = 100  # Per author and recipient, in the shared folder.
receipt_ranges_max = 64

# Attachments.
blob_bytes_max = (64 * 1024 + 16) * 1024  # One encrypted file, with 64 MiB of content.
attachments_max = 16  # Per item.
reported_calls_max = 50  # Per item.
dependencies_max = 16  # Per question.
passed_replies_max = 100  # The messages of the answers that one question has waited for.

# Messages.
item_id_chars = 26
quarantine_bytes_max = 512 * 1024

# Feeds. A page must fit into an item, so that it can be forwarded to another cluster.
feed_page_bytes_max = 48 * 1024
feed_page_items_max = 256
relayed_bytes_max = 44 * 1024  # One item addressed to a peer in another cluster.
path_max = 16  # Bridges that forwarded an item before the current one.
link_daily_max = 400  # Items per day into a cluster from one other cluster.
cluster_daily_max = 4_000  # Items per day into a cluster from all of its equals.
link_members = 20  # Members below a link of a hierarchy for which `link_daily_max` is meant.
link_members_max = 1_000  # Further members below a link do not raise its budget.
author_daily_max = 100  # Messages per day and author that a bridge forwards.

# Texts and lists inside items and documents.
held_tasks_max = 64  # Leases, and also methods, that a heartbeat lists.
text_chars_max = 60_000  # With multi-byte characters, `item_bytes_max` is reached first.
line_chars_max = 500
listed_chars_max = 2_000  # Of a question in a listing.
open_approvals_max = 200  # Of one machine, on the other machines of its user.
word_chars_max = 64
model_chars_max = 128
engines_max = 16  # Engines in a heartbeat.
kind_chars_max = 32
topics_max = 16
evidence_max = 16
approval_fields_max = 100  # A person must read them all.
cited_insights_max = 16
trigger_paths_max = 32
trigger_errors_max = 4
glob_chars_max = 200
contributors_max = 16  # Other peers that have influenced a lesson.
preferred_peers_max = 3  # Experts that a question addresses first.
question_open_days = 7  # An unanswered question is followed up for this long.
linked_wait_ms = 1_800_000  # For a search report, or an agent, before an asker gets its result.
erased_max = 256  # Hashes in an erasure.
approval_bytes_max = 63 * 1024  # The item inside an approval request.
earlier_epochs_max = 64
capabilities_max = 32
members_max = 1_000  # Per cluster.
member_keys_max = 16
term_lead_max = 2**32  # Above a roster's terms, so that a thief cannot use up the numbers.
steps_max = 100  # in a report of a turn
steered_ids_max = 20  # chat messages that join one request
shown_ids_max = 500  # in a watch
handled_ids_max = 1_000
inbox_hops_max = 32
inbox_marks_max = 1_000  # Of each kind, per update.
member_roles_max = 16
tickets_max = 128  # Per roster.
join_request_bytes_max = 2 * 1024
admission_bytes_max = 4 * 1024
pools_max = 16  # Per roster.
pool_workers_max = 256
pool_name_chars_max = 18  # A worker's name is 14 characters longer.
lease_list_bytes_max = 576 * 1024
stewards_max = 16
kept_documents_max = 4_096  # In a root of version 0.4.
key_boxes_max = 2_000  # Holders of a cluster key.
former_keys_max = 4_096  # Former cluster keys in a roster.
goals_max = 100
skills_max = 32  # Squads' skills in a charter.
skill_chars_max = 20_000
rules_max = 256  # Each of a charter's rules and budgets.
lifts_max = 64  # Halts that one resume order lifts.
heartbeat_readers_max = 32
heads_max = 64  # Signed document heads in a heartbeat.
pending_recipients_max = 500
sessions_max = 64  # Agent sessions in a heartbeat.
private_data_max = 128  # Connections and folders of an agent in a heartbeat.
named_people_max = 20  # People of an agent, or approvers of a connection.
announced_tasks_max = 32  # Tasks in a heartbeat.
project_chars_max = 100
spending_groups_max = 48  # Combinations of model, project and labels in a heartbeat.
spending_entries_max = 256  # Totals of usage in a heartbeat.
usage_max = 10_000_000_000  # Each amount in such a total, so that sums fit into JSON integers.
receipt_streams_max = 64
progress_messages_max = 32  # Per receipt.
progress_events_max = 8  # Per message.
refused_max = 64
damaged_max = 64

# Questions between clusters.
question_visits_max = 18  # Other clusters that one question may reach.
question_matches_max = 3  # Insights that one search brings down for a question.
