-- This runs on the schema of release 0.4.0, before `tables.py` copies the rows to the current one.

-- Search indexes and cached values are built again when they are needed.
DROP TABLE IF EXISTS knowledge_fts;
DROP TABLE IF EXISTS private_record_fts;
DROP TABLE IF EXISTS mail_fts;
DROP TABLE IF EXISTS indexed_item;
DELETE FROM key_value WHERE name IN (
    'capacity', 'engines_stamp', 'knowledge_stamp', 'roster_cache', 'sandbox_probe', 'tick_report'
);

-- Without a digest, a heartbeat is read again, which also reveals its author's version.
UPDATE neighbour SET digest = x'', work = '';

-- Nothing would resolve these any more.
DELETE FROM problem WHERE kind IN (
    'conflicting_certificates', 'double_vote', 'failed_import', 'forged_page', 'network_access',
    'paused_learning', 'tool_approval', 'cluster_budget', 'lost_tasks', 'unverified_alert'
);

-- Requests to stewards become approvals.
CREATE TABLE approval AS SELECT
    item AS id,
    'item' AS kind,
    coalesce(replace(cause, ':' || item, ''), item) AS subject,
    hash AS digest,
    '' AS summary,
    '' AS text,
    'steward' AS decider,
    replace(state, 'lapsed', 'expired') AS state,
    reason,
    strftime('%Y-%m-%dT%H:%M:%SZ', requested_at / 1000, 'unixepoch') AS at,
    json_object(
        'audience', audience, 'effect', effect, 'policy_kind', kind, 'rule', rule,
        'deadline_ms', deadline_ms, 'due_ms', due_ms, 'mailboxes', json((
            SELECT json_group_array(mailbox) FROM approval_recipient WHERE item = request.item
        ))
    ) AS details
FROM approval_request AS request WHERE effect <> 'run';
DROP TABLE approval_request;
DROP TABLE approval_recipient;

-- Votes and tasks have new protocols, so their history is left out.
UPDATE item SET understood = 0 WHERE kind IN ('proposal', 'vote') OR kind GLOB 'task*';
DELETE FROM key_value WHERE name IN ('web_merge', 'a2a_ledger') OR name GLOB 'merge_*'
    OR name GLOB 'kept_work:*' OR name GLOB 'incomplete_batches:*' OR name GLOB 'early_terms:*';
DROP TABLE ballot;
DROP TABLE certificate;
DROP TABLE proposal;
DROP TABLE agent_claim;
DROP TABLE agent_task;
DROP TABLE lesson;
DROP TABLE merge_queue;
DROP TABLE merge_queue_change;
DROP TABLE private_record;
DROP TABLE pull_request;
DROP TABLE task;
DROP TABLE task_allowance;
DROP TABLE task_attempt;
DROP TABLE task_choice;
DROP TABLE task_dependency;
DROP TABLE task_insight;
DROP TABLE task_note;
DROP TABLE task_reservation;
DROP TABLE task_standby;
DROP TABLE task_subscriber;
DROP TABLE transfer_bundle;
DROP TABLE transfer_claim;
DROP TABLE transfer_commit;
DROP TABLE transfer_error;
DROP TABLE transfer_pending;
-- The costs still count against today's budgets. A new task may get the row id of an old one.
UPDATE agent_run SET task_row_id = 0, allowance_row_id = NULL;
