-- The tables of 0.6, from those of 0.5.

CREATE TABLE forward_count (
    bridge TEXT NOT NULL,
    source TEXT NOT NULL,
    day    INTEGER NOT NULL,
    count  INTEGER NOT NULL,
    PRIMARY KEY (bridge, source, day)
) WITHOUT ROWID;
CREATE TABLE question_word (
    source   TEXT NOT NULL,
    word     TEXT NOT NULL,
    question INTEGER NOT NULL,
    weight   REAL NOT NULL,
    PRIMARY KEY (source, word, question)
) WITHOUT ROWID;
CREATE TABLE journal_entry (
    id           INTEGER PRIMARY KEY,
    journal_id   INTEGER NOT NULL,
    turn_id      INTEGER NOT NULL,
    last_turn_id INTEGER NOT NULL,
    kind         TEXT NOT NULL,
    digest       TEXT NOT NULL,
    text         TEXT NOT NULL,
    result       TEXT
);
CREATE TABLE call (
    id                TEXT PRIMARY KEY,
    journal_id        INTEGER NOT NULL,
    entry_id          INTEGER NOT NULL,
    connection        TEXT NOT NULL,
    method            TEXT NOT NULL,
    path              TEXT NOT NULL,
    data              TEXT NOT NULL,
    connection_digest TEXT NOT NULL,
    turn_id           INTEGER NOT NULL,
    state             TEXT NOT NULL,
    reason            TEXT NOT NULL,
    send_count        INTEGER NOT NULL,
    reply             TEXT NOT NULL,
    status            INTEGER NOT NULL,
    is_error          INTEGER NOT NULL,
    due_at            INTEGER NOT NULL,
    is_approved       INTEGER NOT NULL,
    is_lasting        INTEGER NOT NULL,
    is_announced      INTEGER NOT NULL,
    session           TEXT NOT NULL
);
CREATE TABLE row_change (
    version    INTEGER PRIMARY KEY AUTOINCREMENT,
    table_name TEXT NOT NULL,
    key        NOT NULL,
    UNIQUE (table_name, key)
);
CREATE TABLE routine (
    name                TEXT PRIMARY KEY,
    text                TEXT NOT NULL,
    every               TEXT NOT NULL,
    "when"              TEXT NOT NULL,
    watch               TEXT NOT NULL,
    set_by              TEXT NOT NULL,
    added_at            INTEGER NOT NULL,
    next_at             INTEGER NOT NULL,
    computed_at         INTEGER NOT NULL,
    zone                TEXT NOT NULL,
    delay_ms            INTEGER NOT NULL,
    depth               INTEGER NOT NULL,
    is_approved         INTEGER NOT NULL,
    poll_at             INTEGER NOT NULL,
    check_started_at    INTEGER NOT NULL,
    failures            INTEGER NOT NULL,
    condition_error     TEXT NOT NULL,
    folder_digest       TEXT NOT NULL,
    folder_error        TEXT NOT NULL,
    is_failure_reported INTEGER NOT NULL,
    notice              TEXT NOT NULL
);
CREATE TABLE routine_run (
    subject   TEXT PRIMARY KEY,
    routine   TEXT NOT NULL,
    set_by    TEXT NOT NULL,
    "trigger" TEXT NOT NULL,
    due_at    INTEGER NOT NULL,
    data      BLOB,
    folder    TEXT NOT NULL
);
CREATE TABLE watched_file (
    routine   TEXT NOT NULL,
    path      BLOB NOT NULL,
    signature TEXT NOT NULL
);

ALTER TABLE approval ADD COLUMN is_lasting INTEGER NOT NULL DEFAULT 0;
ALTER TABLE turn ADD COLUMN journal_id INTEGER NOT NULL DEFAULT 0;
ALTER TABLE turn ADD COLUMN is_continuation INTEGER NOT NULL DEFAULT 0;
ALTER TABLE turn ADD COLUMN sessions TEXT NOT NULL DEFAULT '{}';
ALTER TABLE turn ADD COLUMN is_suspended INTEGER NOT NULL DEFAULT 0;
ALTER TABLE turn ADD COLUMN changes TEXT NOT NULL DEFAULT '';
ALTER TABLE turn_cause ADD COLUMN journal_id INTEGER;
ALTER TABLE turn_cause ADD COLUMN reports_to_owner INTEGER NOT NULL DEFAULT 0;
ALTER TABLE turn_cause ADD COLUMN is_served INTEGER NOT NULL DEFAULT 0;
UPDATE turn_cause SET state = 'waiting' WHERE state = 'open';

-- The search index splits more scripts into words now. It and these values are built on demand.
DROP TABLE IF EXISTS knowledge_fts;
DELETE FROM key_value WHERE name IN (
    'discredited_peers', 'knowledge_stamp', 'question_follow_up', 'tick_report'
);

-- An item counts against a link's budget once, however many relays have carried it.
INSERT INTO forward_count SELECT bridge, source, day, count(*) FROM (
    SELECT bridge, source, max(day) AS day FROM forwarded_item WHERE source <> ''
    GROUP BY bridge, source, id
) GROUP BY bridge, source, day;

-- Age is part of the ranking now, so a date in the future must not count.
UPDATE node SET at = min(at, coalesce(
    (SELECT nullif(stored_at, 0) FROM item WHERE item.id = node.id), at
)) WHERE kind IN ('insight', 'answer');

-- Peers that were upgraded earlier may have rated insights as outdated.
INSERT OR IGNORE INTO edge SELECT target, 'outdates', source
FROM node JOIN edge ON edge.source = node.row_id WHERE kind = 'dispute' AND link = 'refutes'
AND CASE WHEN json_valid(CAST(data AS TEXT))
    THEN json_type(CAST(data AS TEXT), '$.body.is_outdated') = 'true' END;

-- The next tick looks at every question, and keeps following those that are open.
INSERT INTO key_value SELECT 'followed_questions', group_concat(id, ' ') FROM node
WHERE kind = 'question' GROUP BY kind;

-- No turn holds its lock. This keeps a process that is still starting from taking one.
UPDATE turn SET is_started = 1 WHERE outcome = 'running';
