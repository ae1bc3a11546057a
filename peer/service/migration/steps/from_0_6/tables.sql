-- The tables of 0.7, from those of 0.6.

CREATE TABLE assignment (
    id          TEXT PRIMARY KEY,
    requester   TEXT NOT NULL,
    target      TEXT NOT NULL,
    state       TEXT NOT NULL,
    text        TEXT NOT NULL,
    added_at    INTEGER NOT NULL,
    updated_at  INTEGER NOT NULL,
    priority    INTEGER NOT NULL,
    goal        TEXT NOT NULL,
    parent      TEXT NOT NULL,
    after       TEXT NOT NULL,
    after_peer  TEXT NOT NULL,
    after_state TEXT NOT NULL,
    is_offer    INTEGER NOT NULL,
    assignee    TEXT NOT NULL,
    is_movable  INTEGER NOT NULL,
    tried       TEXT NOT NULL,
    reason      TEXT NOT NULL,
    watched     TEXT NOT NULL,
    listed_to   TEXT NOT NULL,
    is_claimed  INTEGER NOT NULL,
    epoch       TEXT NOT NULL
);
CREATE TABLE inbox_mark (
    row_id      INTEGER PRIMARY KEY,
    item        TEXT NOT NULL,
    is_answered INTEGER NOT NULL,
    is_local    INTEGER NOT NULL,
    UNIQUE (item, is_answered)
);
CREATE TABLE request (
    id           TEXT PRIMARY KEY,
    requester    TEXT NOT NULL,
    added_at     INTEGER NOT NULL,
    is_by_owner  INTEGER NOT NULL,
    routine      TEXT NOT NULL,
    parent_id    TEXT NOT NULL,
    goal         TEXT NOT NULL,
    priority     INTEGER NOT NULL,
    cancelled_at INTEGER NOT NULL
);
CREATE TABLE insight_showing (
    id        TEXT PRIMARY KEY,
    briefings INTEGER NOT NULL,
    searches  INTEGER NOT NULL,
    last_at   INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TABLE email (
    id          TEXT PRIMARY KEY,
    connection  TEXT NOT NULL,
    state       TEXT NOT NULL,
    folder      TEXT NOT NULL,
    uid         INTEGER NOT NULL,
    size        INTEGER NOT NULL,
    message_id  TEXT NOT NULL,
    parents     TEXT NOT NULL,
    sender      TEXT NOT NULL,
    reply_to    TEXT NOT NULL,
    recipients  TEXT NOT NULL,
    subject     TEXT NOT NULL,
    automatic   TEXT NOT NULL,
    text        TEXT NOT NULL,
    thread      TEXT NOT NULL,
    request_id  TEXT NOT NULL,
    run         TEXT NOT NULL,
    received_at INTEGER NOT NULL,
    stored_at   INTEGER NOT NULL,
    failures    INTEGER NOT NULL
);
CREATE TABLE email_read (
    request_id TEXT NOT NULL,
    email      TEXT NOT NULL,
    PRIMARY KEY (request_id, email)
);
CREATE TABLE reported_call (
    journal_id INTEGER NOT NULL,
    reader     TEXT NOT NULL,
    subject    TEXT NOT NULL,
    outcome    TEXT NOT NULL,
    PRIMARY KEY (journal_id, reader, subject)
) WITHOUT ROWID;

ALTER TABLE item ADD COLUMN hops BLOB;
ALTER TABLE turn ADD COLUMN charge INTEGER NOT NULL DEFAULT 0;
ALTER TABLE turn ADD COLUMN request_id TEXT NOT NULL DEFAULT '';
ALTER TABLE turn_cause ADD COLUMN request_id TEXT NOT NULL DEFAULT '';
ALTER TABLE call ADD COLUMN changed_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE call ADD COLUMN idempotency_key TEXT NOT NULL DEFAULT '';
ALTER TABLE call ADD COLUMN sent_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE call ADD COLUMN identical_id TEXT NOT NULL DEFAULT '';
ALTER TABLE call ADD COLUMN purpose TEXT NOT NULL DEFAULT '';
ALTER TABLE call ADD COLUMN rule_hash TEXT NOT NULL DEFAULT '';
ALTER TABLE call ADD COLUMN exceeded_limit TEXT NOT NULL DEFAULT '';
ALTER TABLE call ADD COLUMN approved_until INTEGER NOT NULL DEFAULT 0;
ALTER TABLE call ADD COLUMN original_path TEXT;
ALTER TABLE call ADD COLUMN original_data TEXT;
ALTER TABLE call ADD COLUMN corrected_fields TEXT NOT NULL DEFAULT '';
ALTER TABLE call ADD COLUMN headers TEXT NOT NULL DEFAULT '';
ALTER TABLE call ADD COLUMN uploads TEXT NOT NULL DEFAULT '';
ALTER TABLE call ADD COLUMN reply_parts TEXT NOT NULL DEFAULT '';
ALTER TABLE call ADD COLUMN shown_until INTEGER NOT NULL DEFAULT 0;
ALTER TABLE call ADD COLUMN decided_by TEXT NOT NULL DEFAULT '';
ALTER TABLE routine ADD COLUMN request_id TEXT NOT NULL DEFAULT '';
ALTER TABLE routine ADD COLUMN skipped_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE routine ADD COLUMN doubted_run TEXT NOT NULL DEFAULT '';
ALTER TABLE routine ADD COLUMN mail TEXT NOT NULL DEFAULT '';
ALTER TABLE routine ADD COLUMN mail_since INTEGER NOT NULL DEFAULT 0;
ALTER TABLE routine ADD COLUMN mail_cursors TEXT NOT NULL DEFAULT '{}';
ALTER TABLE watched_file ADD COLUMN sha256 TEXT NOT NULL DEFAULT '';
ALTER TABLE watched_file ADD COLUMN is_absent INTEGER NOT NULL DEFAULT 0;

UPDATE call SET
    decided_by = CASE WHEN is_approved OR state = 'denied' THEN 'the owner' ELSE '' END,
    changed_at = coalesce((SELECT started_at FROM turn WHERE turn.id = turn_id), 0);

DELETE FROM key_value WHERE name GLOB 'shared_requests:*' OR name = 'turn_charter_digest';
