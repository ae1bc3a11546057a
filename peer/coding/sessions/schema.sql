-- The tables of this extension. They follow the conventions of peer/home/storage/schema.sql.

-- The sessions in each neighbour's latest heartbeat. Times are on the local clock.
CREATE TABLE IF NOT EXISTS remote_session (
    peer         TEXT NOT NULL,
    name         TEXT NOT NULL,
    program      TEXT NOT NULL,
    repository   TEXT NOT NULL,
    branch       TEXT NOT NULL,
    state        TEXT NOT NULL,
    announced_at INTEGER NOT NULL,
    stuck_at     INTEGER,
    PRIMARY KEY (peer, name)
) WITHOUT ROWID;

-- Interactive runs of agent programs; see `peer.coding.sessions.storage.agent_sessions`. A session is live
-- while `ended_at` is NULL and a process holds the file lock named `lock`. Row ids are never
-- reused.
CREATE TABLE IF NOT EXISTS agent_session (
    id            INTEGER PRIMARY KEY AUTOINCREMENT,
    name          TEXT NOT NULL,
    program       TEXT NOT NULL,
    instance      TEXT NOT NULL,
    lock          TEXT NOT NULL,
    root          TEXT NOT NULL,
    started_at    INTEGER NOT NULL,
    active_at     INTEGER NOT NULL,
    ended_at      INTEGER,
    handle        TEXT NOT NULL DEFAULT '',
    repository    TEXT NOT NULL DEFAULT '',
    root_commit   TEXT NOT NULL DEFAULT '',
    branch        TEXT NOT NULL DEFAULT '',
    state         TEXT NOT NULL DEFAULT 'idle',
    unattended    INTEGER,
    waker         TEXT NOT NULL DEFAULT '',
    waker_problem TEXT NOT NULL DEFAULT '',
    wake_depth    INTEGER NOT NULL DEFAULT 0,
    stuck         TEXT NOT NULL DEFAULT '',
    stuck_at      INTEGER,
    alert_at      INTEGER
);
CREATE UNIQUE INDEX IF NOT EXISTS agent_session_name ON agent_session (name) WHERE ended_at IS NULL;

-- The messages that agents sent. `session_id` is 0 for an agent that is not a registered session.
CREATE TABLE IF NOT EXISTS agent_sent (
    item        TEXT PRIMARY KEY,
    session_id  INTEGER NOT NULL,
    is_question INTEGER NOT NULL,
    wake_depth  INTEGER NOT NULL
) WITHOUT ROWID;

-- The routing of inbox messages. `kind` to `wake_depth` are copied from the head.
-- `session_id`: the session that receives it, if any. `shown_to`: the session that has been shown
-- its text but has not yet confirmed reading it. A message that is sent within the home is stored
-- as a received item with the state `internal`. `is_from_turn`: whether an agent's turn wrote it
-- to a user's peer.
CREATE TABLE IF NOT EXISTS agent_inbox (
    item         TEXT PRIMARY KEY,
    kind         TEXT NOT NULL DEFAULT '',
    re           TEXT,
    to_session   TEXT,
    from_session TEXT,
    repository   TEXT,
    wake_depth   INTEGER NOT NULL DEFAULT 0,
    session_id   INTEGER,
    shown_to     INTEGER,
    is_from_turn INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;

-- Wake-ups and continued turns. `state`: `pending`, `confirmed` once a turn began, or `failed`.
-- `age_ms`: the home's age, on which the rate limits are measured.
CREATE TABLE IF NOT EXISTS agent_wake (
    id         INTEGER PRIMARY KEY AUTOINCREMENT,
    session_id INTEGER NOT NULL,
    mechanism  TEXT NOT NULL,
    wake_depth INTEGER NOT NULL,
    sent_at    INTEGER NOT NULL,
    age_ms     INTEGER NOT NULL,
    state      TEXT NOT NULL DEFAULT 'pending'
);
CREATE INDEX IF NOT EXISTS agent_wake_age ON agent_wake (age_ms);
CREATE INDEX IF NOT EXISTS agent_wake_pending ON agent_wake (session_id) WHERE state = 'pending';

-- The latest decision about each cause of a wake-up: either the wake-up that it is part of, or the
-- reason why it was `withheld`. `cause` is an item id, or `Update.cause`.
-- `reported`: the reason has been shown in the agent program.
CREATE TABLE IF NOT EXISTS agent_wake_cause (
    cause      TEXT NOT NULL,
    session_id INTEGER NOT NULL,
    wake_id    INTEGER,
    withheld   TEXT,
    reported   INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (cause, session_id)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS agent_wake_cause_withheld ON agent_wake_cause (session_id) WHERE withheld IS NOT NULL;
