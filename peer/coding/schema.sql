-- The tables of the coding tools. They follow the conventions of peer/home/storage/schema.sql.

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

-- The task queue. Up to `cost_limit`, the columns are the fields of `rows.Task`, which describes
-- them. Records are stored as JSON. The row of a task's coordinator is authoritative; every other
-- row is a replica of the highest (`term`, `revision`) seen.
CREATE TABLE IF NOT EXISTS task (
    row_id             INTEGER PRIMARY KEY,
    id                 TEXT NOT NULL UNIQUE,
    key                TEXT,
    text               TEXT NOT NULL,
    method             TEXT NOT NULL,
    options            TEXT NOT NULL,
    origin             TEXT NOT NULL,
    priority           INTEGER NOT NULL,
    state              TEXT NOT NULL,
    open_dependencies  INTEGER NOT NULL,
    awaiting_approval  INTEGER NOT NULL,
    not_before_ms      INTEGER NOT NULL,
    since_ms           INTEGER NOT NULL,
    attempt            INTEGER NOT NULL DEFAULT 0,
    failed_attempts    INTEGER NOT NULL DEFAULT 0,
    interruptions      INTEGER NOT NULL DEFAULT 0,
    slot               INTEGER,
    cause              TEXT,
    depth              INTEGER NOT NULL,
    result             TEXT,
    result_metadata    TEXT NOT NULL DEFAULT '{}',
    reason             TEXT NOT NULL DEFAULT '',
    reason_code        TEXT NOT NULL DEFAULT '',
    added_at           INTEGER NOT NULL,
    assignee           TEXT,
    name               TEXT,
    plan               TEXT,
    question           TEXT,
    incidents          TEXT NOT NULL DEFAULT '[]',
    submitter          TEXT NOT NULL DEFAULT '',
    coordinator        TEXT NOT NULL DEFAULT '',
    term               INTEGER NOT NULL DEFAULT 1,
    revision           INTEGER NOT NULL DEFAULT 0,
    code               TEXT NOT NULL DEFAULT '{}',
    processed_commands INTEGER NOT NULL DEFAULT 0,
    chat_messages TEXT NOT NULL DEFAULT '',
    pending_commands   TEXT NOT NULL DEFAULT '[]',
    lease_ms           INTEGER NOT NULL DEFAULT 0,
    carried_term       INTEGER NOT NULL DEFAULT 0,
    cost_limit         INTEGER NOT NULL DEFAULT 0,
    -- The home's age when the task was seen to be finished.
    finished_day       INTEGER,
    -- On the submitter, the state in which the coordinator of a `submitted` task should continue.
    resume_state       TEXT NOT NULL DEFAULT 'waiting',
    -- On a worker, the texts that came with the attempt's `Assignment`.
    context_files      TEXT NOT NULL DEFAULT '{}'
);
CREATE UNIQUE INDEX IF NOT EXISTS task_key ON task (key) WHERE key IS NOT NULL;
CREATE INDEX IF NOT EXISTS task_open ON task (priority, row_id) WHERE state = 'open';
CREATE INDEX IF NOT EXISTS task_due ON task (open_dependencies + awaiting_approval, not_before_ms)
    WHERE state = 'waiting';
CREATE INDEX IF NOT EXISTS task_scheduled ON task (not_before_ms) WHERE state = 'scheduled';
CREATE INDEX IF NOT EXISTS task_cause ON task (cause) WHERE cause IS NOT NULL;
CREATE INDEX IF NOT EXISTS task_running ON task (slot) WHERE state = 'running';
CREATE INDEX IF NOT EXISTS task_occupied ON task (slot) WHERE state = 'running' OR slot IS NOT NULL;
-- These conditions use OR, because SQLite builds a temporary table for an IN list on every write.
CREATE INDEX IF NOT EXISTS task_finished ON task (since_ms)
    WHERE state = 'done' OR state = 'failed' OR state = 'cancelled';
CREATE INDEX IF NOT EXISTS task_plan ON task (plan) WHERE plan IS NOT NULL;
CREATE INDEX IF NOT EXISTS task_needs_user ON task (since_ms)
    WHERE state = 'review' OR state = 'needs_input' OR state = 'failed';
CREATE INDEX IF NOT EXISTS task_foreign ON task (state) WHERE submitter <> '' OR coordinator <> '';
CREATE INDEX IF NOT EXISTS task_handoff ON task (submitter) WHERE json_extract(origin, '$.is_handoff');
CREATE INDEX IF NOT EXISTS task_merging ON task (since_ms) WHERE state = 'merging';
-- The second column is whether the task is archived; see `TaskStore.list_by_queue`.
CREATE INDEX IF NOT EXISTS task_queue ON task (
    json_extract(code, '$.queue'),
    (state = 'done' AND pending_commands = '[]' AND json_extract(code, '$.merged') IS 1
        AND coalesce(json_extract(code, '$.first_revision'), 0) = 0),
    id
) WHERE json_extract(code, '$.queue') IS NOT NULL;
-- Lists and ticks read these three, so that they cost the same however many tasks have finished.
CREATE INDEX IF NOT EXISTS task_unsettled ON task (row_id) WHERE state <> 'done' AND state <> 'cancelled';
CREATE INDEX IF NOT EXISTS task_checkable ON task (row_id)
    WHERE state = 'done' AND CASE WHEN json_extract(code, '$.landed[0]') IS NOT NULL
    THEN NOT (state = 'done' AND pending_commands = '[]' AND json_extract(code, '$.merged') IS 1
        AND coalesce(json_extract(code, '$.first_revision'), 0) = 0)
    ELSE json_extract(origin, '$.review_of') IS NULL
        AND coalesce(iif(json_extract(options, '$.kind') IS 'report', NULL, json_extract(code, '$.queue')),
            json_extract(options, '$.check')) IS NOT NULL END;
CREATE INDEX IF NOT EXISTS task_changing ON task (row_id) WHERE coordinator <> ''
    AND (state <> 'done' AND state <> 'cancelled' OR pending_commands <> '[]' OR revision < 0
        OR term < json_extract(origin, '$.announced_term'));
-- Every idle tick looks for tasks in these states.
CREATE INDEX IF NOT EXISTS task_awaiting_peer ON task (state) WHERE state = 'submitted' OR state = 'reviewing';

CREATE TRIGGER IF NOT EXISTS task_merged AFTER UPDATE OF code ON task
WHEN json_extract(NEW.code, '$.merged') IS 1 AND json_extract(OLD.code, '$.merged') IS NOT 1
    AND json_extract(NEW.code, '$.queue') IS NOT NULL
BEGIN
    INSERT INTO merge_queue_change (queue) VALUES (json_extract(NEW.code, '$.queue'))
    ON CONFLICT (queue) DO UPDATE SET change_count = change_count + 1;
END;

CREATE TRIGGER IF NOT EXISTS task_changed
AFTER UPDATE OF state, reason, result, result_metadata, code, assignee, open_dependencies,
    awaiting_approval, processed_commands, chat_messages, options, incidents, origin ON task
WHEN NEW.coordinator = ''
BEGIN UPDATE task SET revision = revision + 1 WHERE row_id = NEW.row_id; END;

-- A task waits for each of its dependencies.
CREATE TABLE IF NOT EXISTS task_dependency (
    dependency_row_id INTEGER NOT NULL,
    task_row_id       INTEGER NOT NULL,
    PRIMARY KEY (dependency_row_id, task_row_id)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS task_dependency_task ON task_dependency (task_row_id);

-- Notes for the agent that runs a task; see `peer.coding.tasks.storage.rows.TaskNote`.
CREATE TABLE IF NOT EXISTS task_note (
    row_id      INTEGER PRIMARY KEY,
    task_row_id INTEGER NOT NULL,
    sender      TEXT NOT NULL,
    text        TEXT NOT NULL,
    at          INTEGER NOT NULL,
    delivered   INTEGER NOT NULL DEFAULT 0,
    question    TEXT
);
CREATE INDEX IF NOT EXISTS task_note_task ON task_note (task_row_id, delivered);

-- `worker` is a full address, or '' for the local peer. `outcome` is NULL while undecided.
CREATE TABLE IF NOT EXISTS task_attempt (
    task_row_id INTEGER NOT NULL,
    attempt     INTEGER NOT NULL,
    worker      TEXT NOT NULL,
    outcome     TEXT,
    PRIMARY KEY (task_row_id, attempt)
) WITHOUT ROWID;

-- The fields of `EventRecord`. An `author` or a `machine` of '' is the local peer.
CREATE TABLE IF NOT EXISTS task_event (
    task_row_id INTEGER NOT NULL,
    seq         INTEGER NOT NULL,
    term        INTEGER NOT NULL,
    author      TEXT NOT NULL,
    at          INTEGER NOT NULL,
    attempt     INTEGER NOT NULL,
    kind        TEXT NOT NULL,
    machine     TEXT NOT NULL,
    text        TEXT NOT NULL,
    PRIMARY KEY (task_row_id, seq)
) WITHOUT ROWID;

-- The peers to which a coordinator sends a task's record, and the `revision` that each was sent
-- last. A peer that is also a standby has a second row, for its checkpoints.
CREATE TABLE IF NOT EXISTS task_subscriber (
    task_row_id   INTEGER NOT NULL,
    address       TEXT NOT NULL,
    sent_revision INTEGER NOT NULL DEFAULT -1,
    is_standby    INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (task_row_id, address, is_standby)
) WITHOUT ROWID;

-- The tasks for which this peer is a standby; see `peer.coding.tasks.storage.standby.StandbyEntry`.
CREATE TABLE IF NOT EXISTS task_standby (
    submitter  TEXT NOT NULL,
    task_id    TEXT NOT NULL,
    succession BLOB NOT NULL,
    term       INTEGER NOT NULL,
    submission TEXT NOT NULL,
    checkpoint TEXT NOT NULL,
    queue_id   TEXT NOT NULL,
    roots      TEXT NOT NULL,
    is_active  INTEGER NOT NULL,
    day        INTEGER NOT NULL,
    own_record BLOB NOT NULL DEFAULT x'',
    PRIMARY KEY (submitter, task_id)
);

-- `state` is a `MergeQueueState`. `path` is the user's repository, or '' on other peers. On a
-- submitter whose queue runs elsewhere, `submitted_state` is the state that it submitted last.
-- On a standby, it is the state that it received last.
CREATE TABLE IF NOT EXISTS merge_queue (
    id              TEXT PRIMARY KEY,
    submitter       TEXT NOT NULL,
    coordinator     TEXT NOT NULL,
    path            TEXT NOT NULL,
    state           TEXT NOT NULL,
    submitted_state TEXT
) WITHOUT ROWID;

-- The merge queues whose branch in the user's repository, or whose working directories, may be out
-- of date on this machine. `change_count` grows with every change.
CREATE TABLE IF NOT EXISTS merge_queue_change (
    queue        TEXT PRIMARY KEY,
    change_count INTEGER NOT NULL DEFAULT 1
) WITHOUT ROWID;

-- The lessons of local attempts. `insight_id` and `digest` are set once a lesson is published.
CREATE TABLE IF NOT EXISTS lesson (
    task_row_id INTEGER NOT NULL,
    attempt     INTEGER NOT NULL,
    text        TEXT NOT NULL,
    insight_id  TEXT,
    digest      TEXT,
    -- The address of the pool worker that wrote it, or '' for the local peer.
    worker      TEXT NOT NULL DEFAULT '',
    -- Whether it waits for the user to read and approve it.
    is_held     INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (task_row_id, attempt)
) WITHOUT ROWID;

-- Accepted and rejected results, which outlive their tasks. `worker`: '' for the local peer. `key`:
-- its newest key, if known. `labels`, `keywords`: one per line. `day`: the home's age.
CREATE TABLE IF NOT EXISTS task_result (
    row_id   INTEGER PRIMARY KEY,
    task_id  TEXT NOT NULL,
    attempt  INTEGER NOT NULL,
    worker   TEXT NOT NULL,
    key      TEXT,
    outcome  TEXT NOT NULL,
    labels   TEXT NOT NULL,
    keywords TEXT NOT NULL,
    day      INTEGER NOT NULL,
    UNIQUE (task_id, attempt, worker)
);
CREATE INDEX IF NOT EXISTS task_result_worker ON task_result (worker, row_id);

-- The id prefixes of the insights that a task's agent has seen. `verdict`: its rating, or NULL.
CREATE TABLE IF NOT EXISTS task_insight (
    task_row_id INTEGER NOT NULL,
    insight_id  TEXT NOT NULL,
    verdict     TEXT,
    PRIMARY KEY (task_row_id, insight_id)
) WITHOUT ROWID;

-- Received commits and files that have not been unpacked; see `peer.coding.tasks.storage.transfers`. A
-- `channel` is another peer and a repository.
CREATE TABLE IF NOT EXISTS transfer_pending (
    row_id      INTEGER PRIMARY KEY,
    item        TEXT NOT NULL,
    sender      TEXT NOT NULL,
    purpose     TEXT NOT NULL,
    channel     TEXT NOT NULL,
    task        TEXT NOT NULL,
    term        INTEGER NOT NULL,
    attempt     INTEGER NOT NULL,
    base        TEXT NOT NULL,
    attachments TEXT NOT NULL
);

-- The commits known on each channel. `last_use` is a counter; the lowest is evicted first.
CREATE TABLE IF NOT EXISTS transfer_commit (
    channel   TEXT NOT NULL,
    hash      TEXT NOT NULL,
    sent      INTEGER NOT NULL DEFAULT 0,
    confirmed INTEGER NOT NULL DEFAULT 0,
    verified  INTEGER NOT NULL DEFAULT 0,
    last_use  INTEGER NOT NULL,
    PRIMARY KEY (channel, hash)
) WITHOUT ROWID;

-- The git bundles that were sent on each channel.
CREATE TABLE IF NOT EXISTS transfer_bundle (
    row_id      INTEGER PRIMARY KEY,
    channel     TEXT NOT NULL,
    heads       TEXT NOT NULL,
    parts       TEXT NOT NULL,
    is_reusable INTEGER NOT NULL
);

-- Commits that another peer named and that await verification. `subject` is the id of a task or a
-- merge queue.
CREATE TABLE IF NOT EXISTS transfer_claim (
    subject TEXT NOT NULL,
    hash    TEXT NOT NULL,
    role    TEXT NOT NULL,
    channel TEXT NOT NULL,
    PRIMARY KEY (subject, hash, role)
) WITHOUT ROWID;

-- Refused transfers. `subject` is the id of a task, or a channel.
CREATE TABLE IF NOT EXISTS transfer_error (
    subject    TEXT PRIMARY KEY,
    attempt    INTEGER NOT NULL,
    reason     TEXT NOT NULL,
    is_fixable INTEGER NOT NULL
) WITHOUT ROWID;

-- The tasks that sessions submitted. `seen_cause`: the end of the task that the session was shown.
CREATE TABLE IF NOT EXISTS agent_task (
    task_id    TEXT PRIMARY KEY,
    session_id INTEGER NOT NULL,
    wake_depth INTEGER NOT NULL,
    seen_cause TEXT
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS agent_task_session ON agent_task (session_id);

-- See `peer.coding.forge.storage.pull_requests.PullRequestRow`. `tasks` and `feedback` are JSON.
CREATE TABLE IF NOT EXISTS pull_request (
    row_id      INTEGER PRIMARY KEY,
    branch      TEXT NOT NULL UNIQUE,
    repository  TEXT NOT NULL,
    path        TEXT NOT NULL,
    remote      TEXT NOT NULL,
    base        TEXT NOT NULL,
    tasks       TEXT NOT NULL,
    head        TEXT NOT NULL,
    work        TEXT NOT NULL,
    number      INTEGER NOT NULL,
    url         TEXT NOT NULL,
    state       TEXT NOT NULL,
    feedback    TEXT NOT NULL
);

-- See `peer.coding.forge.storage.forge.ForgeRepository`. `trusted` is separated by spaces.
CREATE TABLE IF NOT EXISTS forge_repository (
    url           TEXT PRIMARY KEY,
    path          TEXT NOT NULL,
    label         TEXT NOT NULL DEFAULT '',
    options       TEXT NOT NULL DEFAULT '{}',
    trusted       TEXT NOT NULL DEFAULT '',
    daily_budget  INTEGER NOT NULL DEFAULT 0,
    polled_at     INTEGER NOT NULL DEFAULT 0,
    next_poll_at  INTEGER NOT NULL DEFAULT 0,
    failure_count INTEGER NOT NULL DEFAULT 0,
    error_code    TEXT NOT NULL DEFAULT '',
    error         TEXT NOT NULL DEFAULT ''
);

-- See `peer.coding.forge.storage.forge.ForgeIssue`. A row outlives its task, so that a label starts work
-- only once.
CREATE TABLE IF NOT EXISTS forge_issue (
    repository  TEXT NOT NULL,
    number      INTEGER NOT NULL,
    url         TEXT NOT NULL,
    label_event TEXT NOT NULL,
    task        TEXT NOT NULL,
    state       TEXT NOT NULL,
    reason      TEXT NOT NULL,
    updated_at  INTEGER NOT NULL,
    feedback    TEXT NOT NULL,
    PRIMARY KEY (repository, number)
) WITHOUT ROWID;
