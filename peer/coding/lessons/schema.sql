-- The tables of this extension. They follow the conventions of peer/home/storage/schema.sql.

-- The paths and errors that an insight concerns. `key` occurs in everything that `pattern` matches.
CREATE TABLE IF NOT EXISTS node_trigger (
    key         TEXT NOT NULL,
    node_row_id INTEGER NOT NULL,
    kind        TEXT NOT NULL,
    pattern     TEXT NOT NULL,
    PRIMARY KEY (key, node_row_id, kind, pattern)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS node_trigger_node ON node_trigger (node_row_id);

-- The insights that each conversation has seen. `digest` identifies an insight's text, because
-- equal texts of several authors are shown once. `size` is the bytes that it took of a `budget`.
CREATE TABLE IF NOT EXISTS shown_insight (
    conversation TEXT NOT NULL,
    digest       TEXT NOT NULL,
    shown_at     INTEGER NOT NULL,
    budget       TEXT NOT NULL DEFAULT '',
    size         INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (conversation, digest)
) WITHOUT ROWID;

-- The failed commands about which an agent may be asked for a lesson.
CREATE TABLE IF NOT EXISTS lesson_cue (
    conversation TEXT NOT NULL,
    digest       TEXT NOT NULL,
    commands     TEXT NOT NULL,
    error        TEXT NOT NULL,
    state        TEXT NOT NULL CHECK (state IN ('failed', 'due', 'asked', 'closed')),
    author       TEXT NOT NULL,
    changed_at   INTEGER NOT NULL,
    UNIQUE (conversation, digest)
);

-- The Markdown files and directories that the user imported.
CREATE TABLE IF NOT EXISTS imported_path (
    path    TEXT PRIMARY KEY,
    options TEXT NOT NULL
) WITHOUT ROWID;

-- The sections of imported files, and the insight that each became.
CREATE TABLE IF NOT EXISTS imported_part (
    file       TEXT NOT NULL,
    digest     TEXT NOT NULL,
    key        TEXT NOT NULL,
    insight_id TEXT NOT NULL,
    PRIMARY KEY (file, digest)
);
CREATE INDEX IF NOT EXISTS imported_part_insight ON imported_part (insight_id);
