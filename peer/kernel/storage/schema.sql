-- The database of one identity. It is a single file that never leaves its machine.
--
-- Wall-clock times are milliseconds since 1970. The home's *age* is the monotonic time for which it
-- has existed; columns named `day` hold it in days. A column named `item` holds an item's id.
--
-- The full-text indexes (`*_fts`) and the vector tables can be rebuilt from these tables, and their
-- stores create them on first use.


-- === The home ====================================================================================

-- Single values, such as the epoch and counters. `peer.kernel.storage.state_keys` declares them.
CREATE TABLE key_value (
    name  TEXT PRIMARY KEY,
    value NOT NULL
) WITHOUT ROWID;

-- The highest row ids of `item` and `outgoing_page` on each day of the home's age. Retention uses
-- these, so that a wrong clock never makes rows look old.
CREATE TABLE age_cutoff (
    day         INTEGER PRIMARY KEY,
    item_row_id INTEGER NOT NULL,
    page_row_id INTEGER NOT NULL
);


-- === Items =======================================================================================

-- Every sent (`is_local` = 1) or received item. `stream_row_id`, `seq` and `position` locate it in
-- a page.
--
-- `state` of a sent item: `held` (awaits approval), `waiting` (awaits a page), `paged`, `expired`,
-- `dropped` or `cancelled`. Of a received item: `new`, `processed` or `quarantined`. Either can be
-- `erased` by its author.
--
-- `due_ms`: the home's age at which it expires, or NULL for the default. `priority`: 0 is the most
-- urgent. `cancelled_at`: when it was cancelled, or dismissed after it expired. `is_deferred`: it
-- waits for a push that is made for another reason.
CREATE TABLE item (
    row_id          INTEGER PRIMARY KEY,
    id              TEXT NOT NULL UNIQUE,
    is_local        INTEGER NOT NULL,
    author          TEXT NOT NULL,
    audience        TEXT NOT NULL,
    kind            TEXT NOT NULL,
    thread          TEXT NOT NULL,
    auto            INTEGER NOT NULL,
    depth           INTEGER NOT NULL,
    understood      INTEGER NOT NULL,
    data            BLOB NOT NULL,
    epoch           TEXT,
    stream_row_id   INTEGER,
    seq             INTEGER,
    position        INTEGER,
    state           TEXT NOT NULL,
    failed_attempts INTEGER NOT NULL DEFAULT 0,
    stored_at       INTEGER NOT NULL,
    processed_at    INTEGER,
    read_at         INTEGER,
    due_ms          INTEGER,
    priority        INTEGER NOT NULL DEFAULT 2,
    is_deferred     INTEGER NOT NULL DEFAULT 0,
    expired_at      INTEGER,
    cancelled_at    INTEGER
);
CREATE INDEX item_waiting ON item (audience, row_id) WHERE state = 'waiting';
CREATE INDEX item_new ON item (stream_row_id, seq, position, priority) WHERE state = 'new';
-- Published knowledge is never marked as read, so it is left out. The last term must match
-- `peer.kernel.storage.mail.messages.IN_INBOX_SQL`.
CREATE INDEX item_unread ON item (row_id) WHERE is_local = 0 AND read_at IS NULL
    AND (audience <> 'all' OR (auto = 0 AND kind IN ('note', 'question', 'alert')));
CREATE INDEX item_reply ON item (thread) WHERE thread <> id;
CREATE INDEX item_auto ON item (audience, stored_at) WHERE is_local = 1 AND auto = 1;
CREATE INDEX item_due ON item (due_ms)
    WHERE due_ms IS NOT NULL AND state IN ('waiting', 'paged');
-- Pending messages are counted after every tick, which would otherwise scan a year of messages.
CREATE INDEX item_page ON item (epoch, audience, seq) WHERE is_local = 1;
CREATE INDEX item_expired ON item (row_id) WHERE is_local = 1 AND state = 'expired';
-- For rate limits on recently written items. The condition keeps other queries from using it.
CREATE INDEX item_written ON item (stored_at) WHERE is_local = 1 AND stored_at > 0;
-- The direct questions; see `MessageStore.list_unanswered`.
CREATE INDEX item_question ON item (row_id)
    WHERE is_local = 0 AND auto = 0 AND audience <> 'all' AND kind = 'question';

-- Items that their authors erased, by the hash that their pages list.
CREATE TABLE erased_item (
    author TEXT NOT NULL,
    hash   TEXT NOT NULL,
    day    INTEGER NOT NULL,
    PRIMARY KEY (author, hash)
) WITHOUT ROWID;

-- Local items that were taken back from feed pages of a lost epoch, and the key that signed those.
CREATE TABLE recovered_item (
    id  TEXT PRIMARY KEY,
    key TEXT NOT NULL
) WITHOUT ROWID;
CREATE INDEX recovered_item_key ON recovered_item (key);

-- The handling of messages by their recipient's sessions; see `peer.kernel.storage.mail.message_events`.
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


-- === Sending =====================================================================================

-- Outgoing streams of the current and earlier epochs. Their counters must never decrease. `floor`:
-- the lowest seq still offered. `announced_floor`: the floor stated in the latest page.
-- `must_announce_floor`: the recipient may be waiting for expired pages, so the floor must be
-- announced. `last_expired_seq`: the highest seq that expired unacknowledged; the floor rises past
-- it once all lower pages are acknowledged or expired.
CREATE TABLE outgoing_stream (
    epoch               TEXT NOT NULL,
    audience            TEXT NOT NULL,
    seq                 INTEGER NOT NULL,
    hash                TEXT NOT NULL,
    stop_reason         TEXT,
    floor               INTEGER NOT NULL DEFAULT 1,
    announced_floor     INTEGER NOT NULL DEFAULT 1,
    must_announce_floor INTEGER NOT NULL DEFAULT 0,
    last_expired_seq    INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (epoch, audience)
) WITHOUT ROWID;

-- Outgoing pages. `delivered_at`: when it was written to the shared folder. `in_outbox`: the
-- recipient must pull it. `refused`: the rule under which the recipient rejected it. `due_ms`: the
-- latest deadline of its items.
CREATE TABLE outgoing_page (
    row_id          INTEGER PRIMARY KEY,
    epoch           TEXT NOT NULL,
    audience        TEXT NOT NULL,
    seq             INTEGER NOT NULL,
    hash            TEXT NOT NULL,
    delivered_at    INTEGER,
    acknowledged_at INTEGER,
    processed_at    INTEGER,
    refused         TEXT,
    in_outbox       INTEGER NOT NULL DEFAULT 0,
    due_ms          INTEGER,
    UNIQUE (epoch, audience, seq)
);
CREATE INDEX outgoing_page_open ON outgoing_page (audience, row_id) WHERE acknowledged_at IS NULL;
CREATE INDEX outgoing_page_unprocessed ON outgoing_page (epoch, audience, seq)
    WHERE processed_at IS NULL AND acknowledged_at IS NOT NULL;
CREATE INDEX outgoing_page_due ON outgoing_page (due_ms)
    WHERE due_ms IS NOT NULL AND acknowledged_at IS NULL;

-- The bytes of outgoing pages, up to 512 KB each. They are separate so that an acknowledgement does
-- not rewrite them.
CREATE TABLE outgoing_page_data (
    row_id INTEGER PRIMARY KEY,
    data   BLOB NOT NULL
);

-- The latest receipt from each recipient (`reader`) and each of its epochs.
CREATE TABLE incoming_receipt (
    reader      TEXT NOT NULL,
    epoch       TEXT NOT NULL,
    seq         INTEGER NOT NULL,
    data        BLOB NOT NULL,
    stored_at   INTEGER NOT NULL,
    epoch_ended INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (reader, epoch)
) WITHOUT ROWID;

-- The attachments of items. Their content is in `blobs/`, beside the database. `upload_state`, for
-- an outgoing file: 1 while it may be needed in the shared folder, 2 if it must be uploaded again.
CREATE TABLE attachment (
    item         TEXT NOT NULL,
    sha256       TEXT NOT NULL,
    size         INTEGER NOT NULL,
    is_local     INTEGER NOT NULL,
    upload_state INTEGER NOT NULL,
    PRIMARY KEY (item, sha256)
) WITHOUT ROWID;
CREATE INDEX attachment_file ON attachment (sha256);
CREATE INDEX attachment_open ON attachment (upload_state) WHERE upload_state > 0;

-- When a recipient loses acknowledged pages, their attachments must be published again.
CREATE TRIGGER attachment_reopened AFTER UPDATE OF acknowledged_at ON outgoing_page
WHEN OLD.acknowledged_at IS NOT NULL AND NEW.acknowledged_at IS NULL
BEGIN
    UPDATE attachment SET upload_state = 1 WHERE is_local = 1 AND upload_state = 0;
END;

-- A requeued item needs its attachments again.
CREATE TRIGGER attachment_waiting AFTER UPDATE OF state ON item
WHEN OLD.state <> 'waiting' AND NEW.state = 'waiting'
BEGIN
    UPDATE attachment SET upload_state = 1
    WHERE item = NEW.id AND is_local = 1 AND upload_state = 0;
END;


-- === Receiving ===================================================================================

-- Incoming streams. `received`: the highest seq without a gap. `frozen`: the rule that stopped the
-- stream. `ended_day`: the home's age in days, counted from 1, when its epoch ended.
-- `first_kept_seq`: pages below this seq were received and pruned. `announced_seq`: a feed's latest
-- page, according to heartbeats.
CREATE TABLE incoming_stream (
    row_id         INTEGER PRIMARY KEY,
    author         TEXT NOT NULL,
    key            TEXT NOT NULL,
    epoch          TEXT NOT NULL,
    audience       TEXT NOT NULL,
    received       INTEGER NOT NULL DEFAULT 0,
    head           TEXT,
    floor          INTEGER NOT NULL DEFAULT 1,
    frozen         TEXT,
    ended_day      INTEGER NOT NULL DEFAULT 0,
    first_kept_seq INTEGER NOT NULL DEFAULT 1,
    announced_seq  INTEGER NOT NULL DEFAULT 0,
    announced_hash TEXT,
    UNIQUE (author, key, epoch, audience)
);
-- A condition on `audience` here would make SQLite recompile every lookup of a stream.
CREATE INDEX incoming_stream_ahead ON incoming_stream (author)
    WHERE announced_seq > received AND frozen IS NULL;

-- Received pages. The signed header suffices as proof of a fork.
CREATE TABLE incoming_page (
    stream_row_id INTEGER NOT NULL,
    seq           INTEGER NOT NULL,
    hash          TEXT NOT NULL,
    prev          TEXT,
    signed_header BLOB NOT NULL,
    refused       TEXT,
    PRIMARY KEY (stream_row_id, seq)
) WITHOUT ROWID;
CREATE INDEX incoming_page_refused ON incoming_page (stream_row_id, seq) WHERE refused IS NOT NULL;

-- The local peer's receipts, one per author. `published_digest`: the digest of the latest published
-- one. `is_urgent`: it is worth a push of its own.
CREATE TABLE outgoing_receipt (
    author           TEXT PRIMARY KEY,
    seq              INTEGER NOT NULL DEFAULT 0,
    is_due           INTEGER NOT NULL DEFAULT 0,
    is_urgent        INTEGER NOT NULL DEFAULT 0,
    published_digest BLOB
) WITHOUT ROWID;

-- Pages whose file in the author's own folder is unreadable.
CREATE TABLE damaged_page (
    author       TEXT NOT NULL,
    epoch_prefix TEXT NOT NULL,
    audience     TEXT NOT NULL,
    seq          INTEGER NOT NULL,
    PRIMARY KEY (author, epoch_prefix, audience, seq)
) WITHOUT ROWID;

-- Files that did not parse and may be incomplete. The same bytes on a later tick are quarantined.
CREATE TABLE incomplete_file (
    file   TEXT PRIMARY KEY,
    digest TEXT NOT NULL,
    tick   INTEGER NOT NULL
) WITHOUT ROWID;

-- Invalid files from other peers and items whose processing failed, with the rule that each broke.
CREATE TABLE quarantine (
    row_id      INTEGER PRIMARY KEY,
    file        TEXT NOT NULL,
    digest      TEXT NOT NULL,
    author      TEXT,
    rule        TEXT NOT NULL,
    reason      TEXT NOT NULL,
    size        INTEGER NOT NULL,
    data        BLOB NOT NULL,
    item        TEXT,
    at          INTEGER NOT NULL,
    occurrences INTEGER NOT NULL DEFAULT 1,
    UNIQUE (file, digest, rule)
);


-- === Other peers =================================================================================

-- Each neighbour's latest heartbeat, and when it was first seen. Only a digest of the file is kept,
-- so that 1,000 homes do not store 1,000 heartbeats each.
CREATE TABLE neighbour (
    name              TEXT PRIMARY KEY,
    digest            BLOB NOT NULL,
    epoch             TEXT NOT NULL,
    seq               INTEGER NOT NULL,
    tick              INTEGER NOT NULL,
    at                INTEGER NOT NULL,
    lifecycle         TEXT NOT NULL,
    next_tick_ms      INTEGER NOT NULL,
    mean_interval_ms  INTEGER NOT NULL,
    seen_boot_id      TEXT NOT NULL,
    seen_monotonic_ms INTEGER NOT NULL,
    seen_wall_ms      INTEGER NOT NULL,
    has_mail          INTEGER NOT NULL,
    state             TEXT NOT NULL,
    -- Its advertised `Capacity` as JSON, or ''.
    work              TEXT NOT NULL DEFAULT '',
    delay_ms          INTEGER,
    clock_offset_ms   INTEGER NOT NULL DEFAULT 0,
    -- NULL if the private fields were read. Otherwise their key's id, or empty if they were omitted.
    missing_key_id    BLOB,
    -- Its `AgentStatus` as JSON, or ''.
    agent             TEXT NOT NULL DEFAULT ''
) WITHOUT ROWID;

-- Liveness history. `symbols` has one symbol per six hours (see `peer.kernel.storage.neighbours`), and
-- `slot` is the number since 1970 of the period that the last symbol describes.
CREATE TABLE liveness_history (
    name    TEXT PRIMARY KEY,
    slot    INTEGER NOT NULL,
    symbols TEXT NOT NULL
) WITHOUT ROWID;

-- Proofs of misbehaviour. They fade with the home's age, so changing the clock forgives nothing.
CREATE TABLE misbehaviour (
    offender  TEXT NOT NULL,
    kind      TEXT NOT NULL,
    key       TEXT NOT NULL,
    data      BLOB NOT NULL,
    stored_at INTEGER NOT NULL,
    day       INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (offender, kind, key)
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
    stuck_at     INTEGER,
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


-- === Governance ==================================================================================

-- Verified steward documents, which stay effective whatever happens to the shared folder. `keys`:
-- the sorted, space-separated signers, with which validity is recomputed when signing rights
-- change.
CREATE TABLE document (
    hash      TEXT PRIMARY KEY,
    type      TEXT NOT NULL,
    scope     TEXT NOT NULL,
    number    INTEGER NOT NULL,
    data      BLOB NOT NULL,
    stored_at INTEGER NOT NULL,
    keys      TEXT NOT NULL DEFAULT '',
    -- Its encrypted texts as JSON, once they were decrypted.
    texts     BLOB,
    -- The key of those texts alone, with which an agent can verify them.
    text_key  BLOB,
    -- 1 if that key came from another cluster, so that members need a key file.
    is_foreign INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;
-- A home keeps every roster that it has seen. With this index, listing the documents and finding
-- conflicting versions reads none of their contents.
CREATE INDEX document_version ON document (type, scope, number, hash, keys, stored_at);

-- Verified admissions, by the public key of the ticket that they use.
CREATE TABLE admission (
    ticket    TEXT NOT NULL,
    data      BLOB NOT NULL,
    stored_at INTEGER NOT NULL,
    PRIMARY KEY (ticket, data)
) WITHOUT ROWID;

-- Withheld documents: signed heads whose document is in neither the home nor the shared folder.
CREATE TABLE withheld_document (
    hash      TEXT PRIMARY KEY,
    type      TEXT NOT NULL,
    scope     TEXT NOT NULL,
    number    INTEGER NOT NULL,
    data      BLOB NOT NULL,
    stored_at INTEGER NOT NULL
) WITHOUT ROWID;

-- Proposals, by the hash of their item.
CREATE TABLE proposal (
    hash    TEXT PRIMARY KEY,
    id      TEXT NOT NULL,
    author  TEXT NOT NULL,
    key     TEXT NOT NULL,
    roster  INTEGER NOT NULL,
    version INTEGER NOT NULL,
    value   TEXT NOT NULL,
    reason  TEXT NOT NULL,
    at      INTEGER NOT NULL
) WITHOUT ROWID;

-- Ballots with valid signatures, and the item in which each first arrived. The voter's eligibility
-- is checked when they are counted.
CREATE TABLE ballot (
    key         TEXT NOT NULL,
    roster      INTEGER NOT NULL,
    roster_hash TEXT NOT NULL,
    version     INTEGER NOT NULL,
    proposal    TEXT NOT NULL,
    value       TEXT NOT NULL,
    yes         INTEGER NOT NULL,
    voter       TEXT NOT NULL,
    sig         TEXT NOT NULL,
    item        TEXT NOT NULL,
    PRIMARY KEY (key, roster, roster_hash, version, voter, proposal, value, yes)
) WITHOUT ROWID;

-- The proposals that this home has seen reach their quorum.
CREATE TABLE vote_result (
    key         TEXT NOT NULL,
    roster      INTEGER NOT NULL,
    roster_hash TEXT NOT NULL,
    version     INTEGER NOT NULL,
    proposal    TEXT PRIMARY KEY,
    value       TEXT NOT NULL
) WITHOUT ROWID;

-- Approval requests for outgoing items in the state `held`. `hash`: the value that a decision must
-- name. `cause`: the trigger, which prevents duplicate requests. `deadline_ms`: the wall-clock
-- deadline shown to stewards. `due_ms`: the home's age at which the request lapses. `state`: open,
-- approved, denied, lapsed, forbidden or withdrawn.
CREATE TABLE approval_request (
    item         TEXT PRIMARY KEY,
    hash         TEXT NOT NULL UNIQUE,
    cause        TEXT UNIQUE,
    effect       TEXT NOT NULL,
    audience     TEXT NOT NULL,
    kind         TEXT NOT NULL,
    rule         TEXT NOT NULL,
    requested_at INTEGER NOT NULL,
    deadline_ms  INTEGER NOT NULL,
    due_ms       INTEGER NOT NULL,
    state        TEXT NOT NULL DEFAULT 'open',
    reason       TEXT NOT NULL DEFAULT '',
    ended_at     INTEGER
) WITHOUT ROWID;
CREATE INDEX approval_request_pending ON approval_request (state)
    WHERE state IN ('open', 'approved');

-- The stewards' mailboxes to which each approval request was sent.
CREATE TABLE approval_recipient (
    item    TEXT NOT NULL,
    mailbox TEXT NOT NULL,
    PRIMARY KEY (item, mailbox)
) WITHOUT ROWID;

-- Counts of the reportable and forbidden actions since the last digest.
CREATE TABLE action_count (
    verdict     TEXT NOT NULL,
    effect      TEXT NOT NULL,
    kind        TEXT NOT NULL,
    occurrences INTEGER NOT NULL,
    PRIMARY KEY (verdict, effect, kind)
) WITHOUT ROWID;


-- === Problems ====================================================================================

-- Problems that the user should know about. `peer.kernel.storage.problems.Problem` describes the columns.
CREATE TABLE problem (
    kind              TEXT NOT NULL,
    author            TEXT NOT NULL,
    subject           TEXT NOT NULL,
    severity          TEXT NOT NULL,
    text              TEXT NOT NULL,
    remedy            TEXT NOT NULL,
    since_ms          INTEGER NOT NULL,
    item              TEXT,
    resolved_at       INTEGER,
    logged_at         INTEGER NOT NULL DEFAULT 0,
    last_seen_ms      INTEGER,
    reported_severity TEXT NOT NULL DEFAULT 'info',
    last_alert_ms     INTEGER,
    alert_count       INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (kind, author, subject)
) WITHOUT ROWID;

-- Problems that were escalated to a steward's mailbox. `last_sent_ms` is the home's age.
CREATE TABLE sent_escalation (
    key          TEXT NOT NULL,
    mailbox      TEXT NOT NULL,
    since_ms     INTEGER NOT NULL,
    last_sent_ms INTEGER NOT NULL,
    report_count INTEGER NOT NULL,
    PRIMARY KEY (key, mailbox)
) WITHOUT ROWID;

-- In a steward's mailbox: each author's latest item on each problem, request or digest.
CREATE TABLE received_escalation (
    author   TEXT NOT NULL,
    topic    TEXT NOT NULL,
    item     TEXT NOT NULL,
    resolved INTEGER NOT NULL,
    PRIMARY KEY (author, topic)
) WITHOUT ROWID;
CREATE INDEX received_escalation_item ON received_escalation (item);


-- === Knowledge ===================================================================================

-- The nodes of the knowledge graph. `received_day`: the home's age in days on arrival.
-- `supporter_count`: the number of other peers that endorsed it. Row ids are never reused, because
-- the full-text and vector indexes refer to them.
CREATE TABLE node (
    row_id          INTEGER PRIMARY KEY AUTOINCREMENT,
    id              TEXT NOT NULL UNIQUE,
    kind            TEXT NOT NULL,
    author          TEXT NOT NULL,
    audience        TEXT NOT NULL,
    at              INTEGER NOT NULL,
    received_day    INTEGER NOT NULL,
    data            BLOB NOT NULL,
    supporter_count INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX node_kind ON node (kind, row_id) WHERE kind <> 'insight';
CREATE INDEX node_author ON node (author, row_id);
-- The local peer's opinions are read whenever an insight is evaluated.
CREATE INDEX node_opinion ON node (author, row_id) WHERE kind IN ('dispute', 'endorsement');
CREATE INDEX node_supported ON node (supporter_count, row_id) WHERE supporter_count > 0;
-- The items that name a squad. Inside a text, the quotes would be escaped.
CREATE INDEX node_squad ON node (row_id) WHERE instr(data, CAST('"squad":' AS BLOB)) > 0;

CREATE TABLE node_topic (
    topic       TEXT NOT NULL,
    node_row_id INTEGER NOT NULL,
    PRIMARY KEY (topic, node_row_id)
) WITHOUT ROWID;
CREATE INDEX node_topic_node ON node_topic (node_row_id);

-- The paths and errors that an insight concerns. `key` occurs in everything that `pattern` matches.
CREATE TABLE node_trigger (
    key         TEXT NOT NULL,
    node_row_id INTEGER NOT NULL,
    kind        TEXT NOT NULL,
    pattern     TEXT NOT NULL,
    PRIMARY KEY (key, node_row_id, kind, pattern)
) WITHOUT ROWID;
CREATE INDEX node_trigger_node ON node_trigger (node_row_id);

-- `target` is an item id, because the referenced item may arrive later or never.
CREATE TABLE edge (
    target TEXT NOT NULL,
    link   TEXT NOT NULL,
    source INTEGER NOT NULL,
    PRIMARY KEY (target, link, source)
) WITHOUT ROWID;
CREATE INDEX edge_source ON edge (source);

-- Endorsements, so that widely endorsed items can be found without counting opinions each time.
CREATE TABLE endorsement (
    target TEXT NOT NULL,
    author TEXT NOT NULL,
    PRIMARY KEY (target, author)
) WITHOUT ROWID;

-- The insights that each conversation has seen. `digest` identifies an insight's text, because
-- equal texts of several authors are shown once. `size` is the bytes that it took of a `budget`.
CREATE TABLE shown_insight (
    conversation TEXT NOT NULL,
    digest       TEXT NOT NULL,
    shown_at     INTEGER NOT NULL,
    budget       TEXT NOT NULL DEFAULT '',
    size         INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (conversation, digest)
) WITHOUT ROWID;

-- The corrections and failed commands about which an agent may be asked for a lesson.
CREATE TABLE lesson_cue (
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
CREATE TABLE imported_path (
    path             TEXT PRIMARY KEY,
    options          TEXT NOT NULL,
    referenced_files TEXT NOT NULL
) WITHOUT ROWID;

-- The sections of imported files, and the insight that each became.
CREATE TABLE imported_part (
    file       TEXT NOT NULL,
    digest     TEXT NOT NULL,
    key        TEXT NOT NULL,
    insight_id TEXT NOT NULL,
    PRIMARY KEY (file, digest)
);
CREATE INDEX imported_part_insight ON imported_part (insight_id);

-- Items forwarded from other clusters. `relay`: the relay that contained the item, or '' or
-- 'withdrawn' if it was withdrawn. `source`: the cluster that it came from last. `key`: the key
-- with which its author signed it.
CREATE TABLE forwarded_item (
    id     TEXT NOT NULL,
    relay  TEXT NOT NULL,
    bridge TEXT NOT NULL,
    source TEXT NOT NULL,
    key    TEXT NOT NULL,
    day    INTEGER NOT NULL,
    PRIMARY KEY (id, relay)
) WITHOUT ROWID;
CREATE INDEX forwarded_item_relay ON forwarded_item (relay);
CREATE INDEX forwarded_item_day ON forwarded_item (bridge, day);

-- For a bridge: the items in its cluster `source` that may still be forwarded into this one.
-- `since_ms`, `due_ms`: the home's age when the item was found and when it is next considered.
CREATE TABLE forward_queue (
    source   TEXT NOT NULL,
    id       TEXT NOT NULL,
    since_ms INTEGER NOT NULL,
    due_ms   INTEGER NOT NULL,
    reason   TEXT NOT NULL DEFAULT '',
    PRIMARY KEY (source, id)
) WITHOUT ROWID;
CREATE INDEX forward_queue_due ON forward_queue (source, due_ms);


-- === Tasks =======================================================================================

-- The task queue. Up to `lease_ms`, the columns are the fields of `rows.Task`, which describes
-- them. Records are stored as JSON. The row of a task's coordinator is authoritative; every other
-- row is a replica of the highest (`term`, `revision`) seen.
CREATE TABLE task (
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
    -- The home's age when the task was seen to be finished.
    finished_day       INTEGER,
    -- On the submitter, the state in which the coordinator of a `submitted` task should continue.
    resume_state       TEXT NOT NULL DEFAULT 'waiting',
    -- On a worker, the texts that came with the attempt's `Assignment`.
    context_files      TEXT NOT NULL DEFAULT '{}'
);
CREATE UNIQUE INDEX task_key ON task (key) WHERE key IS NOT NULL;
CREATE INDEX task_open ON task (priority, row_id) WHERE state = 'open';
CREATE INDEX task_due ON task (open_dependencies + awaiting_approval, not_before_ms)
    WHERE state = 'waiting';
CREATE INDEX task_scheduled ON task (not_before_ms) WHERE state = 'scheduled';
CREATE INDEX task_cause ON task (cause) WHERE cause IS NOT NULL;
CREATE INDEX task_running ON task (slot) WHERE state = 'running';
-- These conditions use OR, because SQLite builds a temporary table for an IN list on every write.
CREATE INDEX task_finished ON task (since_ms)
    WHERE state = 'done' OR state = 'failed' OR state = 'cancelled';
CREATE INDEX task_plan ON task (plan) WHERE plan IS NOT NULL;
CREATE INDEX task_needs_user ON task (since_ms)
    WHERE state = 'review' OR state = 'needs_input' OR state = 'failed';
CREATE INDEX task_foreign ON task (state) WHERE submitter <> '' OR coordinator <> '';
CREATE INDEX task_handoff ON task (submitter) WHERE json_extract(origin, '$.is_handoff');
CREATE INDEX task_merging ON task (since_ms) WHERE state = 'merging';
-- Every idle tick looks for tasks in these states.
CREATE INDEX task_awaiting_peer ON task (state) WHERE state = 'submitted' OR state = 'reviewing';

CREATE TRIGGER task_merged AFTER UPDATE OF code ON task
WHEN json_extract(NEW.code, '$.merged') IS 1 AND json_extract(OLD.code, '$.merged') IS NOT 1
    AND json_extract(NEW.code, '$.queue') IS NOT NULL
BEGIN
    INSERT INTO merge_queue_change (queue) VALUES (json_extract(NEW.code, '$.queue'))
    ON CONFLICT (queue) DO UPDATE SET change_count = change_count + 1;
END;

CREATE TRIGGER task_changed
AFTER UPDATE OF state, reason, result, result_metadata, code, assignee, open_dependencies,
    awaiting_approval, processed_commands, chat_messages, options, incidents, origin ON task
WHEN NEW.coordinator = ''
BEGIN UPDATE task SET revision = revision + 1 WHERE row_id = NEW.row_id; END;

-- A task waits for each of its dependencies.
CREATE TABLE task_dependency (
    dependency_row_id INTEGER NOT NULL,
    task_row_id       INTEGER NOT NULL,
    PRIMARY KEY (dependency_row_id, task_row_id)
) WITHOUT ROWID;
CREATE INDEX task_dependency_task ON task_dependency (task_row_id);

-- Notes for the agent that runs a task; see `peer.extensions.tasks.storage.rows.TaskNote`.
CREATE TABLE task_note (
    row_id      INTEGER PRIMARY KEY,
    task_row_id INTEGER NOT NULL,
    sender      TEXT NOT NULL,
    text        TEXT NOT NULL,
    at          INTEGER NOT NULL,
    delivered   INTEGER NOT NULL DEFAULT 0,
    question    TEXT
);
CREATE INDEX task_note_task ON task_note (task_row_id, delivered);

-- `worker` is a full address, or '' for the local peer. `outcome` is NULL while undecided.
-- The times are those of the work, without the check that follows it, or NULL if unknown.
CREATE TABLE task_attempt (
    task_row_id INTEGER NOT NULL,
    attempt     INTEGER NOT NULL,
    worker      TEXT NOT NULL,
    outcome     TEXT,
    started_at  INTEGER,
    ended_at    INTEGER,
    PRIMARY KEY (task_row_id, attempt)
) WITHOUT ROWID;

-- Why the coordinator chose the worker of an attempt.
CREATE TABLE task_choice (
    task_row_id INTEGER NOT NULL,
    attempt     INTEGER NOT NULL,
    choice      TEXT NOT NULL,
    PRIMARY KEY (task_row_id, attempt)
) WITHOUT ROWID;

-- The peers to which a coordinator sends a task's record, and the `revision` that each was sent
-- last. A peer that is also a standby has a second row, for its checkpoints.
CREATE TABLE task_subscriber (
    task_row_id   INTEGER NOT NULL,
    address       TEXT NOT NULL,
    sent_revision INTEGER NOT NULL DEFAULT -1,
    is_standby    INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (task_row_id, address, is_standby)
) WITHOUT ROWID;

-- The tasks for which this peer is a standby; see `peer.extensions.tasks.storage.standby.StandbyEntry`.
CREATE TABLE task_standby (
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
    PRIMARY KEY (submitter, task_id)
);

-- `state` is a `MergeQueueState`. `path` is the user's repository, or '' on other peers. On a
-- submitter whose queue runs elsewhere, `submitted_state` is the state that it submitted last.
-- On a standby, it is the state that it received last.
CREATE TABLE merge_queue (
    id              TEXT PRIMARY KEY,
    submitter       TEXT NOT NULL,
    coordinator     TEXT NOT NULL,
    path            TEXT NOT NULL,
    state           TEXT NOT NULL,
    submitted_state TEXT
) WITHOUT ROWID;

-- See `peer.extensions.forge.storage.pull_requests.PullRequestRow`. `tasks` and `feedback` are JSON.
CREATE TABLE pull_request (
    row_id      INTEGER PRIMARY KEY,
    branch      TEXT NOT NULL UNIQUE,
    repository  TEXT NOT NULL,
    path        TEXT NOT NULL,
    remote      TEXT NOT NULL,
    push_remote TEXT NOT NULL,
    base        TEXT NOT NULL,
    tasks       TEXT NOT NULL,
    head        TEXT NOT NULL,
    work        TEXT NOT NULL,
    number      INTEGER NOT NULL,
    url         TEXT NOT NULL,
    state       TEXT NOT NULL,
    feedback    TEXT NOT NULL
);

-- The merge queues whose branch in the user's repository, or whose working directories, may be out
-- of date on this machine. `change_count` grows with every change.
CREATE TABLE merge_queue_change (
    queue        TEXT PRIMARY KEY,
    change_count INTEGER NOT NULL DEFAULT 1
) WITHOUT ROWID;


-- === Forges ======================================================================================

-- See `peer.extensions.forge.storage.forge.ForgeRepository`. `trusted` is separated by spaces.
CREATE TABLE forge_repository (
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
    error         TEXT NOT NULL DEFAULT '',
    next_issue    INTEGER NOT NULL DEFAULT 0,
    cache         TEXT NOT NULL DEFAULT '{}'
);

-- See `peer.extensions.forge.storage.forge.ForgeIssue`. A row outlives its task, so that a label starts work
-- only once.
CREATE TABLE forge_issue (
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


-- === Agent runs and budgets ======================================================================

-- The runs of agents and remote workers on tasks; see `peer.extensions.tasks.storage.rows.AgentRun`.
CREATE TABLE agent_run (
    row_id           INTEGER PRIMARY KEY,
    task_row_id      INTEGER NOT NULL,
    attempt          INTEGER NOT NULL,
    engine           TEXT NOT NULL,
    model            TEXT NOT NULL,
    session_id       TEXT,
    started_at       INTEGER NOT NULL,
    ended_at         INTEGER,
    tokens           INTEGER NOT NULL DEFAULT 0,
    micro_usd        INTEGER NOT NULL DEFAULT 0,
    reason           TEXT NOT NULL DEFAULT '',
    state            TEXT NOT NULL DEFAULT 'idle',
    -- Set once the engine has reported its model, which then replaces `model`.
    requested_model  TEXT,
    -- 0 if one peer did the work for another, and this peer only coordinated it.
    is_own           INTEGER NOT NULL DEFAULT 1,
    -- Set if this peer assigned the run to a pool worker, and reports its cost.
    is_pool_run      INTEGER NOT NULL DEFAULT 0,
    -- Set if the engine has stated that the run costs nothing.
    is_free          INTEGER NOT NULL DEFAULT 0,
    allowance_row_id INTEGER,
    -- A run outlives its task, so it keeps the names under which its cost is reported.
    project          TEXT NOT NULL DEFAULT '',
    labels           TEXT NOT NULL DEFAULT '',
    submitter        TEXT NOT NULL DEFAULT '',
    is_private       INTEGER NOT NULL DEFAULT 1
);
CREATE INDEX agent_run_task ON agent_run (task_row_id, row_id);
CREATE INDEX agent_run_start ON agent_run (started_at);
CREATE INDEX agent_run_allowance ON agent_run (allowance_row_id) WHERE allowance_row_id IS NOT NULL;
CREATE INDEX agent_run_last ON agent_run (coalesce(ended_at, started_at));

-- The spending that a submitter permits its coordinator. `terms` is an `Allowance`. Agent runs
-- refer to `row_id`, so it is never reused.
CREATE TABLE task_allowance (
    row_id      INTEGER PRIMARY KEY AUTOINCREMENT,
    submitter   TEXT NOT NULL,
    coordinator TEXT NOT NULL,
    terms       TEXT NOT NULL,
    UNIQUE (submitter, coordinator)
);

-- The portion of the budgets that each attempt holds.
CREATE TABLE task_reservation (
    task_row_id      INTEGER NOT NULL,
    term             INTEGER NOT NULL,
    attempt          INTEGER NOT NULL,
    worker           TEXT NOT NULL,
    reserved_at      INTEGER NOT NULL,
    tokens           INTEGER NOT NULL,
    micro_usd        INTEGER NOT NULL,
    allowance_row_id INTEGER,
    PRIMARY KEY (task_row_id, term, attempt)
) WITHOUT ROWID;


-- === Learning from tasks =========================================================================

-- The lessons of local attempts. `insight_id` and `digest` are set once a lesson is published.
CREATE TABLE lesson (
    task_row_id INTEGER NOT NULL,
    attempt     INTEGER NOT NULL,
    text        TEXT NOT NULL,
    insight_id  TEXT,
    digest      TEXT,
    -- The address of the pool worker that wrote it, or '' for the local peer.
    worker      TEXT NOT NULL DEFAULT '',
    needs_merge INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (task_row_id, attempt)
) WITHOUT ROWID;

-- See `PrivateRecord`. `cause` is the task's cause. The index refers to `row_id`, so it is never
-- reused.
CREATE TABLE private_record (
    row_id  INTEGER PRIMARY KEY AUTOINCREMENT,
    task_id TEXT NOT NULL,
    kind    TEXT NOT NULL,
    cause   TEXT,
    worker  TEXT NOT NULL,
    labels  TEXT NOT NULL,
    at      INTEGER NOT NULL,
    request TEXT NOT NULL,
    outcome TEXT NOT NULL,
    UNIQUE (task_id, kind)
);
CREATE INDEX private_record_kind ON private_record (kind);
CREATE INDEX private_record_cause ON private_record (cause) WHERE cause IS NOT NULL;

-- Accepted and rejected results, which outlive their tasks. `worker`: '' for the local peer. `key`:
-- its newest key, if known. `labels`, `keywords`: one per line. `day`: the home's age.
CREATE TABLE task_result (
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
CREATE INDEX task_result_worker ON task_result (worker, row_id);

-- The id prefixes of the insights that a task's agent has seen. `verdict`: helped, wrong or NULL.
CREATE TABLE task_insight (
    task_row_id INTEGER NOT NULL,
    insight_id  TEXT NOT NULL,
    verdict     TEXT,
    PRIMARY KEY (task_row_id, insight_id)
) WITHOUT ROWID;


-- === Commit transfers ============================================================================

-- Received commits and files that have not been unpacked; see `peer.extensions.tasks.storage.transfers`. A
-- `channel` is another peer and a repository.
CREATE TABLE transfer_pending (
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
CREATE TABLE transfer_commit (
    channel   TEXT NOT NULL,
    hash      TEXT NOT NULL,
    sent      INTEGER NOT NULL DEFAULT 0,
    confirmed INTEGER NOT NULL DEFAULT 0,
    verified  INTEGER NOT NULL DEFAULT 0,
    last_use  INTEGER NOT NULL,
    PRIMARY KEY (channel, hash)
) WITHOUT ROWID;

-- The git bundles that were sent on each channel.
CREATE TABLE transfer_bundle (
    row_id      INTEGER PRIMARY KEY,
    channel     TEXT NOT NULL,
    heads       TEXT NOT NULL,
    parts       TEXT NOT NULL,
    is_reusable INTEGER NOT NULL
);

-- Commits that another peer named and that await verification. `subject` is the id of a task or a
-- merge queue.
CREATE TABLE transfer_claim (
    subject TEXT NOT NULL,
    hash    TEXT NOT NULL,
    role    TEXT NOT NULL,
    channel TEXT NOT NULL,
    PRIMARY KEY (subject, hash, role)
) WITHOUT ROWID;

-- Refused transfers. `subject` is the id of a task, or a channel.
CREATE TABLE transfer_error (
    subject    TEXT PRIMARY KEY,
    attempt    INTEGER NOT NULL,
    reason     TEXT NOT NULL,
    is_fixable INTEGER NOT NULL
) WITHOUT ROWID;


-- === Interactive sessions ========================================================================

-- Interactive runs of agent programs; see `peer.extensions.sessions.storage.agent_sessions`. A session is live
-- while `ended_at` is NULL and a process holds the file lock named `lock`. Row ids are never
-- reused.
CREATE TABLE agent_session (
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
CREATE UNIQUE INDEX agent_session_name ON agent_session (name) WHERE ended_at IS NULL;

-- The messages that agents sent. `session_id` is 0 for an agent that is not a registered session.
CREATE TABLE agent_sent (
    item        TEXT PRIMARY KEY,
    session_id  INTEGER NOT NULL,
    is_question INTEGER NOT NULL,
    wake_depth  INTEGER NOT NULL
) WITHOUT ROWID;

-- The routing of inbox messages. `kind` to `wake_depth` are copied from the head.
-- `session_id`: the session that receives it, if any. `shown_to`: the session that has been shown
-- its text but has not yet confirmed reading it. A message that is sent within the home is stored
-- as a received item with the state `internal`. `reserved_for`: the session that a notification is
-- for. `is_from_turn`: whether an agent's turn wrote it to a user's peer.
CREATE TABLE agent_inbox (
    item         TEXT PRIMARY KEY,
    kind         TEXT NOT NULL DEFAULT '',
    re           TEXT,
    to_session   TEXT,
    from_session TEXT,
    repository   TEXT,
    wake_depth   INTEGER NOT NULL DEFAULT 0,
    session_id   INTEGER,
    reserved_for INTEGER,
    shown_to     INTEGER,
    is_from_turn INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;

-- The tasks that sessions submitted. `seen_cause`: the end of the task that the session was shown.
CREATE TABLE agent_task (
    task_id    TEXT PRIMARY KEY,
    session_id INTEGER NOT NULL,
    wake_depth INTEGER NOT NULL,
    seen_cause TEXT
) WITHOUT ROWID;
CREATE INDEX agent_task_session ON agent_task (session_id);

-- The tasks that sessions took to do themselves; see `peer.extensions.tasks.dispatch.claims`.
CREATE TABLE agent_claim (
    task_id    TEXT PRIMARY KEY,
    session_id INTEGER NOT NULL
) WITHOUT ROWID;

-- Wake-ups and continued turns. `state`: `pending`, `confirmed` once a turn began, or `failed`.
-- `age_ms`: the home's age, on which the rate limits are measured.
CREATE TABLE agent_wake (
    id         INTEGER PRIMARY KEY AUTOINCREMENT,
    session_id INTEGER NOT NULL,
    mechanism  TEXT NOT NULL,
    wake_depth INTEGER NOT NULL,
    sent_at    INTEGER NOT NULL,
    age_ms     INTEGER NOT NULL,
    state      TEXT NOT NULL DEFAULT 'pending'
);
CREATE INDEX agent_wake_age ON agent_wake (age_ms);
CREATE INDEX agent_wake_pending ON agent_wake (session_id) WHERE state = 'pending';

-- The latest decision about each cause of a wake-up: either the wake-up that it is part of, or the
-- reason why it was `withheld`. `cause` is an item id, or `FinishedTask.cause` for a task.
-- `reported`: the reason has been shown in the agent program.
CREATE TABLE agent_wake_cause (
    cause      TEXT NOT NULL,
    session_id INTEGER NOT NULL,
    wake_id    INTEGER,
    withheld   TEXT,
    reported   INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (cause, session_id)
) WITHOUT ROWID;
CREATE INDEX agent_wake_cause_withheld ON agent_wake_cause (session_id) WHERE withheld IS NOT NULL;

-- The files that local sessions edited recently. `path` is relative to the working tree `root`.
CREATE TABLE agent_edit (
    session_id  INTEGER NOT NULL,
    root        TEXT NOT NULL,
    repository  TEXT NOT NULL,
    root_commit TEXT NOT NULL,
    path        TEXT NOT NULL,
    edited_at   INTEGER NOT NULL,
    PRIMARY KEY (session_id, root, path)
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


-- === Agents ======================================================================================

-- An agent's turns and their causes. `peer.kernel.storage.turns` describes the columns.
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
CREATE INDEX turn_started ON turn (started_at);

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
CREATE INDEX turn_cause_unhandled ON turn_cause (row_id) WHERE state <> 'handled';
