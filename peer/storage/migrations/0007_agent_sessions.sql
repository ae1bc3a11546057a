-- Interactive runs of agent programs; see `peer.storage.sessions.agent_sessions`. A session is live while
-- `ended_at` is NULL and a process holds the file lock named `lock`. Row ids are never reused.
CREATE TABLE agent_session (
    n             INTEGER PRIMARY KEY AUTOINCREMENT,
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
    wake_depth    INTEGER NOT NULL DEFAULT 0
);
CREATE UNIQUE INDEX agent_session_name ON agent_session (name) WHERE ended_at IS NULL;

-- The messages that agents sent. `session` is 0 for an agent that is not a registered session.
CREATE TABLE agent_sent (
    item        TEXT PRIMARY KEY,
    session     INTEGER NOT NULL,
    is_question INTEGER NOT NULL,
    wake_depth  INTEGER NOT NULL
) WITHOUT ROWID;

-- The routing of inbox messages. `kind` to `wake_depth` are copied from the decrypted head.
-- `session`: the session that receives it, if any. `shown_to`: the session that has been shown its
-- text but has not yet confirmed reading it. A message that is sent within the home is stored as a
-- received item with the state `internal`. `reserved_for`: the session that a notification is for.
CREATE TABLE agent_inbox (
    item         TEXT PRIMARY KEY,
    kind         TEXT NOT NULL DEFAULT '',
    re           TEXT,
    to_session   TEXT,
    from_session TEXT,
    repository   TEXT,
    wake_depth   INTEGER NOT NULL DEFAULT 0,
    session      INTEGER,
    routed_at    INTEGER,
    reserved_for INTEGER,
    shown_to     INTEGER
) WITHOUT ROWID;

-- Sessions look for unread messages after every write. Published knowledge is never marked as read,
-- so it is left out. The last term must match `peer.storage.mail.messages.IN_INBOX_SQL`.
DROP INDEX item_unread;
CREATE INDEX item_unread ON item (n) WHERE mine = 0 AND read_at IS NULL
    AND (audience <> 'all' OR (auto = 0 AND kind IN ('note', 'question', 'alert')));

-- The tasks that sessions submitted. `seen_cause`: the end of the task that the session was shown.
CREATE TABLE agent_task (
    task         TEXT PRIMARY KEY,
    session      INTEGER NOT NULL,
    wake_depth   INTEGER NOT NULL,
    seen_cause   TEXT
) WITHOUT ROWID;
CREATE INDEX agent_task_session ON agent_task (session);

-- The tasks that sessions took to do themselves; see `peer.sessions.claims`.
CREATE TABLE agent_claim (
    task    TEXT PRIMARY KEY,
    session INTEGER NOT NULL
) WITHOUT ROWID;

-- Wake-ups and continued turns. `state`: `pending`, `confirmed` once a turn began, or `failed`.
-- `age_ms`: the home's age, on which the rate limits are measured.
CREATE TABLE agent_wake (
    n          INTEGER PRIMARY KEY AUTOINCREMENT,
    session    INTEGER NOT NULL,
    mechanism  TEXT NOT NULL,
    wake_depth INTEGER NOT NULL,
    sent_at    INTEGER NOT NULL,
    age_ms     INTEGER NOT NULL,
    state      TEXT NOT NULL DEFAULT 'pending',
    settled_at INTEGER
);
CREATE INDEX agent_wake_age ON agent_wake (age_ms);
CREATE INDEX agent_wake_pending ON agent_wake (session) WHERE state = 'pending';

-- The latest decision about each cause of a wake-up: either the `wake` that it is part of, or the
-- reason why it was `withheld`. `cause` is an item id, or `FinishedTask.cause` for a task.
-- `reported`: the reason has been shown in the agent program.
CREATE TABLE agent_wake_cause (
    cause      TEXT NOT NULL,
    session    INTEGER NOT NULL,
    wake       INTEGER,
    withheld   TEXT,
    decided_at INTEGER NOT NULL,
    reported   INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (cause, session)
) WITHOUT ROWID;
CREATE INDEX agent_wake_cause_withheld ON agent_wake_cause (session) WHERE withheld IS NOT NULL;

-- The handling of messages by their recipient's sessions; see `peer.storage.mail.message_events`.
-- `session` is a name. `report_to`: the author of a received direct message. `unreported`: no
-- receipt has been scheduled since the event.
CREATE TABLE message_event (
    item       TEXT NOT NULL,
    event      TEXT NOT NULL,
    session    TEXT NOT NULL,
    reason     TEXT NOT NULL,
    at         INTEGER NOT NULL,
    report_to  TEXT,
    unreported INTEGER NOT NULL,
    PRIMARY KEY (item, event, session)
) WITHOUT ROWID;
CREATE INDEX message_event_author ON message_event (report_to) WHERE report_to IS NOT NULL;
CREATE INDEX message_event_unreported ON message_event (report_to) WHERE unreported;

-- The files that local sessions edited recently. `path` is relative to the working tree `root`.
CREATE TABLE agent_edit (
    session     INTEGER NOT NULL,
    root        TEXT NOT NULL,
    repository  TEXT NOT NULL,
    root_commit TEXT NOT NULL,
    path        TEXT NOT NULL,
    edited_at   INTEGER NOT NULL,
    PRIMARY KEY (session, root, path)
) WITHOUT ROWID;

-- The recent collision warnings. `reader` identifies the warned agent, and `editor` is the address
-- of the session that edited the file.
CREATE TABLE agent_edit_warning (
    reader    TEXT NOT NULL,
    editor    TEXT NOT NULL,
    file      TEXT NOT NULL,
    warned_at INTEGER NOT NULL,
    PRIMARY KEY (reader, editor, file)
) WITHOUT ROWID;

-- The sessions and edits in each neighbour's latest heartbeat. Times are on the local clock.
CREATE TABLE remote_session (
    peer         TEXT NOT NULL,
    name         TEXT NOT NULL,
    program      TEXT NOT NULL,
    repository   TEXT NOT NULL,
    branch       TEXT NOT NULL,
    state        TEXT NOT NULL,
    announced_at INTEGER NOT NULL,
    PRIMARY KEY (peer, name)
) WITHOUT ROWID;

CREATE TABLE remote_edit (
    peer        TEXT NOT NULL,
    session     TEXT NOT NULL,
    repository  TEXT NOT NULL,
    root_commit TEXT NOT NULL,
    path        TEXT NOT NULL,
    edited_at   INTEGER NOT NULL
);
CREATE INDEX remote_edit_path ON remote_edit (path);
