-- The tables of 0.5, from those of 0.4.

-- Search indexes and cached values are built again when they are needed.
DROP TABLE IF EXISTS knowledge_fts;
DROP TABLE IF EXISTS private_record_fts;
DROP TABLE IF EXISTS mail_fts;
DROP TABLE IF EXISTS indexed_item;
DROP TABLE IF EXISTS vector_code;
DROP TABLE IF EXISTS vector_range;
DELETE FROM key_value WHERE name IN (
    'capacity', 'engines_stamp', 'knowledge_stamp', 'roster_cache', 'sandbox_probe', 'tick_report'
);
UPDATE neighbour SET work = '';

-- Nothing would resolve these any more.
DELETE FROM problem WHERE kind IN (
    'conflicting_certificates', 'double_vote', 'failed_import', 'forged_page', 'network_access',
    'paused_learning', 'tool_approval', 'cluster_budget', 'lost_tasks', 'unverified_alert'
);

-- These kinds are gone, or have a new protocol.
UPDATE item SET understood = 0
WHERE kind IN ('certificate', 'digest', 'mentoring', 'proposal', 'vote') OR kind GLOB 'task*';
DELETE FROM key_value WHERE name IN ('web_merge', 'a2a_ledger') OR name GLOB 'merge_*'
    OR name GLOB 'kept_work:*' OR name GLOB 'incomplete_batches:*' OR name GLOB 'early_terms:*';

CREATE TABLE approval (
    id      TEXT NOT NULL,
    kind    TEXT NOT NULL,
    subject TEXT NOT NULL,
    digest  TEXT NOT NULL,
    summary TEXT NOT NULL,
    text    TEXT NOT NULL,
    decider TEXT NOT NULL,
    state   TEXT NOT NULL,
    reason  TEXT NOT NULL,
    at      TEXT NOT NULL,
    details TEXT NOT NULL,
    UNIQUE (kind, subject, digest)
);
CREATE TABLE erased_node (
    id           TEXT PRIMARY KEY,
    kind         TEXT NOT NULL,
    author       TEXT NOT NULL,
    received_day INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TABLE turn (
    id           INTEGER PRIMARY KEY,
    started_at   INTEGER NOT NULL,
    depth        INTEGER NOT NULL,
    causes       TEXT NOT NULL,
    after_row_id INTEGER NOT NULL,
    is_started   INTEGER NOT NULL DEFAULT 0,
    outcome      TEXT NOT NULL DEFAULT 'running',
    is_postponed INTEGER NOT NULL DEFAULT 0,
    ended_at     INTEGER,
    summary      TEXT NOT NULL DEFAULT '',
    error        TEXT NOT NULL DEFAULT '',
    engine       TEXT NOT NULL DEFAULT '',
    tokens       INTEGER NOT NULL DEFAULT 0,
    micro_usd    INTEGER NOT NULL DEFAULT 0
);
CREATE TABLE turn_cause (
    row_id      INTEGER PRIMARY KEY,
    kind        TEXT NOT NULL,
    subject     TEXT NOT NULL,
    state       TEXT NOT NULL,
    added_at    INTEGER NOT NULL,
    text        TEXT NOT NULL,
    depth       INTEGER NOT NULL,
    due_at      INTEGER NOT NULL,
    parent_turn INTEGER,
    turn_id     INTEGER,
    failures    INTEGER NOT NULL,
    is_isolated INTEGER NOT NULL,
    UNIQUE (kind, subject)
);

-- Requests to stewards become approvals. A task asks again when it is about to start.
INSERT INTO approval SELECT
    item,
    'item',
    coalesce(replace(cause, ':' || item, ''), item),
    hash,
    '',
    '',
    'steward',
    replace(state, 'lapsed', 'expired'),
    reason,
    strftime('%Y-%m-%dT%H:%M:%SZ', requested_at / 1000, 'unixepoch'),
    json_object(
        'audience', audience, 'effect', effect, 'policy_kind', kind, 'rule', rule,
        'deadline_ms', deadline_ms, 'due_ms', due_ms, 'mailboxes', json((
            SELECT json_group_array(mailbox) FROM approval_recipient WHERE item = request.item
        ))
    )
FROM approval_request AS request WHERE effect <> 'run';
DROP TABLE approval_request;
DROP TABLE approval_recipient;

ALTER TABLE neighbour ADD COLUMN agent TEXT NOT NULL DEFAULT '';
ALTER TABLE problem DROP COLUMN logged_at;
ALTER TABLE imported_path DROP COLUMN is_followed;
ALTER TABLE imported_path DROP COLUMN fingerprint;
ALTER TABLE imported_path DROP COLUMN branches;
ALTER TABLE imported_path DROP COLUMN referenced_files;
ALTER TABLE task ADD COLUMN cost_limit INTEGER NOT NULL DEFAULT 0;
ALTER TABLE task_attempt DROP COLUMN started_at;
ALTER TABLE task_attempt DROP COLUMN ended_at;
ALTER TABLE task_standby ADD COLUMN own_record BLOB NOT NULL DEFAULT x'';
ALTER TABLE pull_request DROP COLUMN push_remote;
ALTER TABLE forge_repository DROP COLUMN next_issue;
ALTER TABLE forge_repository DROP COLUMN cache;
DROP INDEX agent_run_allowance;
ALTER TABLE agent_run DROP COLUMN allowance_row_id;
ALTER TABLE agent_inbox DROP COLUMN reserved_for;
ALTER TABLE agent_inbox ADD COLUMN is_from_turn INTEGER NOT NULL DEFAULT 0;

-- The working state of removed features.
DROP TABLE action_count;
DROP TABLE agent_claim;
DROP TABLE agent_edit;
DROP TABLE agent_edit_warning;
DROP TABLE ballot;
DROP TABLE certificate;
DROP TABLE insight_use;
DROP TABLE liveness_history;
DROP TABLE mentoring;
DROP TABLE private_record;
DROP TABLE proposal;
DROP TABLE remote_edit;
DROP TABLE task_allowance;
DROP TABLE task_choice;
DROP TABLE task_reservation;
