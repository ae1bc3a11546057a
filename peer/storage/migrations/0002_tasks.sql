-- The task queue. `soma_protocol.tasks` defines the states.
--
-- `key`: an idempotency key. `options`: `TaskOptions` as JSON. `waits`: the number of unfinished
-- dependencies. `held`: it awaits a steward's approval. `not_before`, `since`: the wall-clock times
-- at which it may start and at which it entered its state. `attempt`: attempts started. `tries`:
-- attempts that failed. `cuts`: attempts whose worker was lost. `slot`: the worker that runs it.
-- `cause`: the task or item that created it. `depth`: the length of that chain. `result`: may be
-- submitted while it is still running. `made`: the result's metadata. `day`: the home's age when it
-- was seen to be finished.
CREATE TABLE task (
    n          INTEGER PRIMARY KEY,
    id         TEXT NOT NULL UNIQUE,
    key        TEXT,
    text       TEXT NOT NULL,
    method     TEXT NOT NULL,
    options    TEXT NOT NULL,
    priority   INTEGER NOT NULL,
    state      TEXT NOT NULL,
    waits      INTEGER NOT NULL,
    held       INTEGER NOT NULL,
    not_before INTEGER NOT NULL,
    since      INTEGER NOT NULL,
    attempt    INTEGER NOT NULL DEFAULT 0,
    tries      INTEGER NOT NULL DEFAULT 0,
    cuts       INTEGER NOT NULL DEFAULT 0,
    slot       INTEGER,
    cause      TEXT,
    depth      INTEGER NOT NULL,
    result     TEXT,
    made       TEXT NOT NULL DEFAULT '{}',
    why        TEXT NOT NULL DEFAULT '',
    added_at   INTEGER NOT NULL,
    day        INTEGER
);
CREATE UNIQUE INDEX task_key ON task (key) WHERE key IS NOT NULL;
CREATE INDEX task_open ON task (priority, n) WHERE state = 'open';
CREATE INDEX task_due ON task (waits + held, not_before) WHERE state = 'waiting';
CREATE INDEX task_scheduled ON task (not_before) WHERE state = 'scheduled';
CREATE INDEX task_cause ON task (cause) WHERE cause IS NOT NULL;
CREATE INDEX task_running ON task (slot) WHERE state = 'running';
CREATE INDEX task_over ON task (since) WHERE state IN ('done', 'failed', 'cancelled');

-- Dependencies: `task` waits for `before`. Both are row ids of `task`.
CREATE TABLE task_after (
    before INTEGER NOT NULL,
    task   INTEGER NOT NULL,
    PRIMARY KEY (before, task)
) WITHOUT ROWID;
CREATE INDEX task_after_task ON task_after (task);

-- Notes for the agent that runs a task. `told`: the agent has received the note.
CREATE TABLE task_note (
    n      INTEGER PRIMARY KEY,
    task   INTEGER NOT NULL,
    sender TEXT NOT NULL,
    text   TEXT NOT NULL,
    at     INTEGER NOT NULL,
    told   INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX task_note_task ON task_note (task, told);

-- Agent sessions. `handle`: the engine's own session id. `micros`: the cost in millionths of a US
-- dollar. `ended` is NULL if the session was interrupted and can be resumed.
CREATE TABLE session (
    n       INTEGER PRIMARY KEY,
    task    INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    engine  TEXT NOT NULL,
    model   TEXT NOT NULL,
    handle  TEXT,
    began   INTEGER NOT NULL,
    ended   INTEGER,
    tokens  INTEGER NOT NULL DEFAULT 0,
    micros  INTEGER NOT NULL DEFAULT 0,
    why     TEXT NOT NULL DEFAULT ''
);
CREATE INDEX session_task ON session (task, n);
CREATE INDEX session_began ON session (began);
