-- `submitter` and `coordinator` are full addresses, or '' for the local peer. The row of a task's
-- coordinator is authoritative; every other row is a replica of the highest (`term`, `rev`) seen.
ALTER TABLE task ADD COLUMN submitter TEXT NOT NULL DEFAULT '';
ALTER TABLE task ADD COLUMN coordinator TEXT NOT NULL DEFAULT '';
ALTER TABLE task ADD COLUMN term INTEGER NOT NULL DEFAULT 1;
ALTER TABLE task ADD COLUMN rev INTEGER NOT NULL DEFAULT 0;
-- The task's commits; see `TaskCode`.
ALTER TABLE task ADD COLUMN code TEXT NOT NULL DEFAULT '{}';
-- The number of the submitter's commands that the coordinator has processed, and on the submitter
-- the later ones, as a JSON list.
ALTER TABLE task ADD COLUMN commands INTEGER NOT NULL DEFAULT 0;
ALTER TABLE task ADD COLUMN pending TEXT NOT NULL DEFAULT '[]';
-- On the submitter, the state in which the coordinator of a `submitted` task should continue.
ALTER TABLE task ADD COLUMN resume_state TEXT NOT NULL DEFAULT 'waiting';
-- On a worker, the texts that came with the attempt; see `Assignment.context`.
ALTER TABLE task ADD COLUMN context TEXT NOT NULL DEFAULT '{}';

-- Attempts of the earlier protocol cannot continue. Its received tasks have local ids.
UPDATE task SET state = 'failed', slot = NULL, held = 0, question = NULL, worker = '',
    why = 'the upgrade interrupted it; upgrade the other peers before you retry it'
WHERE state IN ('waiting', 'open', 'running') AND json_extract(options, '$.keeper') IS NULL
    AND coalesce(json_extract(options, '$.on'), json_extract(options, '$.squad')) IS NOT NULL;
UPDATE task SET state = 'cancelled', why = 'the upgrade interrupted it; its submitter can retry it'
WHERE state NOT IN ('done', 'failed', 'cancelled') AND json_extract(options, '$.keeper') IS NOT NULL;
UPDATE task SET submitter = json_extract(options, '$.keeper'), worker = '', slot = NULL, held = 0,
    coordinator = json_extract(options, '$.keeper'),
    options = json_remove(options, '$.keeper', '$.submitter_checks', '$.submitter_answers')
WHERE json_extract(options, '$.keeper') IS NOT NULL;

CREATE INDEX task_foreign ON task (state) WHERE submitter <> '' OR coordinator <> '';
CREATE INDEX task_merging ON task (since) WHERE state = 'merging';

-- `worker` is a full address, or '' for the local peer. `outcome` is NULL while undecided.
CREATE TABLE task_attempt (
    task    INTEGER NOT NULL,
    attempt INTEGER NOT NULL,
    worker  TEXT NOT NULL,
    outcome TEXT,
    PRIMARY KEY (task, attempt)
) WITHOUT ROWID;

-- The peers to which a coordinator sends a task's record, and the `rev` that each was sent last.
CREATE TABLE task_subscriber (
    task     INTEGER NOT NULL,
    address  TEXT NOT NULL,
    sent_rev INTEGER NOT NULL DEFAULT -1,
    PRIMARY KEY (task, address)
) WITHOUT ROWID;

-- `state` is a `MergeQueueState`. `path` is the user's repository, or '' on other peers.
-- On a submitter whose queue runs elsewhere, `origin` is the state that it submitted last.
CREATE TABLE merge_queue (
    id          TEXT PRIMARY KEY,
    submitter   TEXT NOT NULL,
    coordinator TEXT NOT NULL,
    path        TEXT NOT NULL,
    state       TEXT NOT NULL,
    origin      TEXT
) WITHOUT ROWID;

-- The merge queues whose branch in the user's repository, or whose working directories, may be out
-- of date on this machine. `changes` grows with every change.
CREATE TABLE merge_queue_change (
    queue   TEXT PRIMARY KEY,
    changes INTEGER NOT NULL DEFAULT 1
) WITHOUT ROWID;

CREATE TRIGGER task_merged AFTER UPDATE OF code ON task
WHEN json_extract(NEW.code, '$.merged') IS 1 AND json_extract(OLD.code, '$.merged') IS NOT 1
    AND json_extract(NEW.code, '$.queue') IS NOT NULL
BEGIN
    INSERT INTO merge_queue_change (queue) VALUES (json_extract(NEW.code, '$.queue'))
    ON CONFLICT (queue) DO UPDATE SET changes = changes + 1;
END;

CREATE TRIGGER task_changed
AFTER UPDATE OF state, why, result, made, code, worker, waits, held, commands, options ON task
WHEN NEW.coordinator = ''
BEGIN UPDATE task SET rev = rev + 1 WHERE n = NEW.n; END;

-- The tables of `peer.storage.tasks.transfers`. A `channel` is another peer and a repository.
CREATE TABLE transfer_pending (
    n           INTEGER PRIMARY KEY,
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

CREATE TABLE transfer_commit (
    channel   TEXT NOT NULL,
    hash      TEXT NOT NULL,
    sent      INTEGER NOT NULL DEFAULT 0,
    confirmed INTEGER NOT NULL DEFAULT 0,
    verified  INTEGER NOT NULL DEFAULT 0,
    used      INTEGER NOT NULL,
    PRIMARY KEY (channel, hash)
) WITHOUT ROWID;

CREATE TABLE transfer_bundle (
    n        INTEGER PRIMARY KEY,
    channel  TEXT NOT NULL,
    heads    TEXT NOT NULL,
    parts    TEXT NOT NULL,
    reusable INTEGER NOT NULL
);

-- `subject` is the id of a task or a merge queue.
CREATE TABLE transfer_claim (
    subject TEXT NOT NULL,
    hash    TEXT NOT NULL,
    role    TEXT NOT NULL,
    channel TEXT NOT NULL,
    PRIMARY KEY (subject, hash, role)
) WITHOUT ROWID;

-- `subject` is the id of a task, or a channel.
CREATE TABLE transfer_error (
    subject  TEXT PRIMARY KEY,
    attempt  INTEGER NOT NULL,
    reason   TEXT NOT NULL,
    fixable  INTEGER NOT NULL
) WITHOUT ROWID;

-- The tables of `peer.storage.tasks.allowances`. `terms` is an `Allowance`. Sessions refer to `n`, so it
-- is never reused.
CREATE TABLE task_allowance (
    n           INTEGER PRIMARY KEY AUTOINCREMENT,
    submitter   TEXT NOT NULL,
    coordinator TEXT NOT NULL,
    terms       TEXT NOT NULL,
    UNIQUE (submitter, coordinator)
);

CREATE TABLE task_reservation (
    task        INTEGER NOT NULL,
    term        INTEGER NOT NULL,
    attempt     INTEGER NOT NULL,
    worker      TEXT NOT NULL,
    reserved_at INTEGER NOT NULL,
    tokens      INTEGER NOT NULL,
    micros      INTEGER NOT NULL,
    allowance   INTEGER,
    PRIMARY KEY (task, term, attempt)
) WITHOUT ROWID;

-- `own` is 0 if one peer ran the session for another, and this peer only coordinated it.
ALTER TABLE session ADD COLUMN own INTEGER NOT NULL DEFAULT 1;
ALTER TABLE session ADD COLUMN allowance INTEGER;
CREATE INDEX session_allowance ON session (allowance) WHERE allowance IS NOT NULL;
