-- Search.

-- The index now holds the parts of identifiers and character pairs. The next search rebuilds it.
DROP TABLE IF EXISTS known_words;


-- Insights shown to agents.

-- `digest` identifies an insight's text, because equal texts of several authors are shown once.
CREATE TABLE shown_insight (
    conversation TEXT NOT NULL,
    digest TEXT NOT NULL,
    shown_at INTEGER NOT NULL,
    PRIMARY KEY (conversation, digest)
) WITHOUT ROWID;


-- Retained insights.

-- Local items that were taken back from feed pages of a lost epoch, and the key that signed those.
CREATE TABLE recovered_item (
    id  TEXT PRIMARY KEY,
    key TEXT NOT NULL
) WITHOUT ROWID;
CREATE INDEX recovered_item_key ON recovered_item (key);


-- Lessons, private records and imports.

-- The lessons of local attempts. `insight` and `digest` are set once a lesson is published.
CREATE TABLE lesson (
    task    INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    text    TEXT NOT NULL,
    insight TEXT,
    digest  TEXT,
    PRIMARY KEY (task, attempt)
) WITHOUT ROWID;

-- See `PrivateRecord`. `cause` is the task's cause. The index refers to `n`, so it is never reused.
CREATE TABLE private_record (
    n       INTEGER PRIMARY KEY AUTOINCREMENT,
    task    TEXT NOT NULL,
    kind    TEXT NOT NULL,
    cause   TEXT,
    worker  TEXT NOT NULL,
    labels  TEXT NOT NULL,
    at      INTEGER NOT NULL,
    request TEXT NOT NULL,
    outcome TEXT NOT NULL,
    UNIQUE (task, kind)
);
CREATE INDEX private_record_kind ON private_record (kind);
CREATE INDEX private_record_cause ON private_record (cause) WHERE cause IS NOT NULL;

INSERT INTO private_record (task, kind, cause, worker, labels, at, request, outcome)
SELECT id, CASE WHEN state = 'failed' THEN 'failure' WHEN method = 'think' THEN 'decision'
        ELSE 'result' END,
    cause, coalesce(json_extract(made, '$.by'), ''),
    coalesce(json_extract(options, '$.labels'), '[]'), since, substr(text, 1, 1000),
    substr(CASE state WHEN 'failed' THEN why ELSE result END, 1, 16000)
FROM task
WHERE text <> '' AND method NOT IN ('noop', 'echo', 'sleep', 'aggregate', 'report')
    AND (state = 'done' AND result <> '' OR state = 'failed' AND attempt > 0 AND why <> '')
ORDER BY n;

-- The tables of `peer.storage.knowledge.imports`.
CREATE TABLE imported_path (
    path        TEXT PRIMARY KEY,
    options     TEXT NOT NULL,
    followed    INTEGER NOT NULL,
    fingerprint TEXT NOT NULL
) WITHOUT ROWID;

CREATE TABLE imported_part (
    file    TEXT NOT NULL,
    digest  TEXT NOT NULL,
    key     TEXT NOT NULL,
    insight TEXT NOT NULL,
    PRIMARY KEY (file, digest)
);
CREATE INDEX imported_part_insight ON imported_part (insight);


-- Feedback and task outcomes.

-- Accepted and rejected results, which outlive their tasks. `worker`: '' for the local peer.
-- `key`: its newest key, if known. `labels`, `keywords`: one per line. `day`: the home's age.
CREATE TABLE task_result (
    n        INTEGER PRIMARY KEY,
    task     TEXT NOT NULL,
    attempt  INTEGER NOT NULL,
    worker   TEXT NOT NULL,
    key      TEXT,
    outcome  TEXT NOT NULL,
    labels   TEXT NOT NULL,
    keywords TEXT NOT NULL,
    day      INTEGER NOT NULL,
    UNIQUE (task, attempt, worker)
);
CREATE INDEX task_result_worker ON task_result (worker, n);

-- Why the coordinator chose the worker of an attempt.
CREATE TABLE task_choice (
    task    INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    reason  TEXT NOT NULL,
    PRIMARY KEY (task, attempt)
) WITHOUT ROWID;

-- The id prefixes of the insights that a task's agent has seen. `verdict`: helped, wrong or NULL.
CREATE TABLE task_insight (
    task    INTEGER NOT NULL,
    insight TEXT NOT NULL,
    verdict TEXT,
    PRIMARY KEY (task, insight)
) WITHOUT ROWID;


-- Squads and announcements.

-- The items that name a squad. Inside a text, the quotes would be escaped.
CREATE INDEX node_squad ON node (n) WHERE instr(data, CAST('"squad":' AS BLOB)) > 0;

-- Tasks from before this version were written without the expectation of being announced.
INSERT INTO self SELECT 'unannounced_until', added_at FROM task ORDER BY added_at DESC LIMIT 1;
