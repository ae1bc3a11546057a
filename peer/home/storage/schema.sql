-- The database of one identity. The file never leaves its machine; some of an agent's rows do.
--
-- Wall-clock times are milliseconds since 1970. The home's *age* is the monotonic time for which it
-- has existed; columns named `day` hold it in days. A column named `item` holds an item's id.
--
-- The full-text indexes (`*_fts`) and the vector tables can be rebuilt from these tables, and their
-- stores create them on first use.


-- === The home ====================================================================================

-- Single values, such as the epoch and counters. `peer.home.storage.state_keys` declares them.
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
-- `state` of a sent item: `held` (awaits approval), `unassigned` (awaits a recipient), `waiting`
-- (awaits a page), `paged`, `expired`, `dropped`, `cancelled` or `restricted` (sent only as copies).
-- Of a received item: `new`, `processed` or `quarantined`. Either can be `erased` by its author.
--
-- `due_ms`: the home's age at which it expires, or NULL for the default. `priority`: 0 is the most
-- urgent. `cancelled_at`: when it was cancelled, or dismissed after it expired. `is_deferred`: it
-- waits for a push that is made for another reason. `hops`: as JSON, the earlier signers of a message
-- that another machine of the user has passed on; its stream is then that machine's.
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
    cancelled_at    INTEGER,
    hops            BLOB
);
CREATE INDEX item_waiting ON item (audience, row_id) WHERE state = 'waiting';
CREATE INDEX item_new ON item (stream_row_id, seq, position, priority) WHERE state = 'new';
-- Published knowledge is never marked as read, so it is left out. The last term must match
-- `peer.home.storage.mail.messages.IN_INBOX_SQL`.
CREATE INDEX item_unread ON item (row_id) WHERE is_local = 0 AND read_at IS NULL
    AND (audience <> 'all' OR (auto = 0 AND kind IN ('note', 'question', 'alert')));
CREATE INDEX item_mail_relay ON item (audience, row_id) WHERE kind = 'relay' AND audience <> 'all';
CREATE INDEX item_reply ON item (thread) WHERE thread <> id;
CREATE INDEX item_auto ON item (audience, stored_at) WHERE is_local = 1 AND auto = 1;
CREATE INDEX item_due ON item (due_ms)
    WHERE due_ms IS NOT NULL AND state IN ('waiting', 'paged');
-- Pending messages are counted after every tick, which would otherwise scan a year of messages.
CREATE INDEX item_page ON item (epoch, audience, seq) WHERE is_local = 1;
CREATE INDEX item_own_alert ON item (audience, kind) WHERE is_local = 1 AND kind = 'alert';
CREATE INDEX item_first_alert ON item (row_id) WHERE kind = 'alert' AND thread = id;
CREATE INDEX item_unpaged ON item (row_id) WHERE is_local = 1 AND state <> 'paged';
CREATE INDEX item_expired ON item (row_id) WHERE is_local = 1 AND state = 'expired';
-- For rate limits on recently written items. The condition keeps other queries from using it.
CREATE INDEX item_written ON item (stored_at) WHERE is_local = 1 AND stored_at > 0;
-- The direct questions; see `MessageStore.list_unanswered`.
CREATE INDEX item_question ON item (row_id)
    WHERE is_local = 0 AND auto = 0 AND audience <> 'all' AND kind = 'question';

-- The questions that the peer has asked, of which the newest may not be requests yet.
CREATE INDEX item_asked ON item (audience, row_id) WHERE is_local = 1 AND kind = 'question';

-- The questions whose recipient or time is decided later, including those that other peers have
-- listed here. `peer.bus.mail.assignments` describes the columns.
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
CREATE INDEX assignment_unsettled ON assignment (added_at) WHERE state NOT IN ('done', 'cancelled');

-- The listings of tasks; see `peer.agents.requests.listings`. A changed one gets a new row id.
CREATE TABLE listing (
    row_id      INTEGER PRIMARY KEY AUTOINCREMENT,
    id          TEXT NOT NULL,
    author      TEXT NOT NULL,  -- Empty for the local peer.
    is_local    INTEGER NOT NULL,
    finished_at INTEGER,  -- When it was stored as done or cancelled.
    body        TEXT NOT NULL,
    UNIQUE (id, is_local)
);
CREATE INDEX listing_finished ON listing (finished_at);
CREATE INDEX listing_local ON listing (row_id) WHERE is_local;

-- The messages that the user has read here (`is_local`), or read or answered on another machine.
CREATE TABLE inbox_mark (
    row_id      INTEGER PRIMARY KEY,
    item        TEXT NOT NULL,
    is_answered INTEGER NOT NULL,
    is_local    INTEGER NOT NULL,
    UNIQUE (item, is_answered)
);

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

-- The handling of messages by their recipient's sessions; see `peer.home.storage.mail.message_events`.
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

-- Requests for approval and their decisions; see `peer.trust.approvals.store.Approval`. A request
-- to a steward has the id of the item that it holds.
CREATE TABLE approval (
    id      TEXT NOT NULL,
    kind    TEXT NOT NULL,
    subject TEXT NOT NULL,
    digest  TEXT NOT NULL,
    summary TEXT NOT NULL,
    text    TEXT NOT NULL,
    decider TEXT NOT NULL,
    state   TEXT NOT NULL,
    reason  TEXT NOT NULL,
    at      TEXT NOT NULL,
    is_lasting INTEGER NOT NULL DEFAULT 0,
    details TEXT NOT NULL,
    UNIQUE (kind, subject, digest)
);
CREATE INDEX approval_id ON approval (id);
CREATE INDEX approval_state ON approval (state);


-- === Problems ====================================================================================

-- Problems that the user should know about. `peer.home.storage.problems.Problem` describes the columns.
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
CREATE INDEX node_insight ON node (row_id) WHERE kind = 'insight';
CREATE INDEX node_author_kind ON node (author, kind);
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

-- The remains of erased nodes, by which the opinions on them keep counting for their authors.
CREATE TABLE erased_node (
    id           TEXT PRIMARY KEY,
    kind         TEXT NOT NULL,
    author       TEXT NOT NULL,
    received_day INTEGER NOT NULL
) WITHOUT ROWID;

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

-- The items that each bridge has charged to its budget, for its latest days with any.
CREATE TABLE forward_count (
    bridge TEXT NOT NULL,
    source TEXT NOT NULL,
    day    INTEGER NOT NULL,
    count  INTEGER NOT NULL,
    PRIMARY KEY (bridge, source, day)
) WITHOUT ROWID;

-- For a bridge: the words of the questions that it has searched in its region `source`.
-- `question`: a node's row id. `peer.knowledge.gossip.matching` explains `weight`.
CREATE TABLE question_word (
    source   TEXT NOT NULL,
    word     TEXT NOT NULL,
    question INTEGER NOT NULL,
    weight   REAL NOT NULL,
    PRIMARY KEY (source, word, question)
) WITHOUT ROWID;
CREATE INDEX question_word_question ON question_word (question);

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


-- === Agents ======================================================================================

-- An agent's requests, turns and their causes. `peer.agents.turns.store` describes the columns.
CREATE TABLE request (
    id           TEXT PRIMARY KEY,
    requester    TEXT NOT NULL,
    added_at     INTEGER NOT NULL,
    is_by_owner  INTEGER NOT NULL,
    routine      TEXT NOT NULL,
    parent_id    TEXT NOT NULL,
    goal         TEXT NOT NULL,
    priority     INTEGER NOT NULL,
    cancelled_at INTEGER NOT NULL,
    origin       TEXT NOT NULL DEFAULT '',
    is_confined  INTEGER NOT NULL DEFAULT 0,
    project      TEXT NOT NULL DEFAULT ''
);
CREATE INDEX request_added ON request (added_at);
CREATE INDEX request_origin ON request (origin) WHERE origin <> '';
CREATE INDEX request_parent ON request (parent_id) WHERE parent_id <> '';

CREATE TABLE turn (
    id              INTEGER PRIMARY KEY,
    started_at      INTEGER NOT NULL,
    depth           INTEGER NOT NULL,
    causes          TEXT NOT NULL,
    after_row_id    INTEGER NOT NULL,
    journal_id      INTEGER NOT NULL,
    is_continuation INTEGER NOT NULL,
    is_started      INTEGER NOT NULL DEFAULT 0,
    outcome         TEXT NOT NULL DEFAULT 'running',
    is_postponed    INTEGER NOT NULL DEFAULT 0,
    ended_at        INTEGER,
    summary         TEXT NOT NULL DEFAULT '',
    error           TEXT NOT NULL DEFAULT '',
    engine          TEXT NOT NULL DEFAULT '',
    sessions        TEXT NOT NULL DEFAULT '{}',
    is_suspended    INTEGER NOT NULL DEFAULT 0,
    changes         TEXT NOT NULL DEFAULT '',
    request_id      TEXT NOT NULL DEFAULT '',
    was_confined    INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX turn_request ON turn (request_id);
CREATE INDEX turn_started ON turn (started_at);
CREATE INDEX turn_journal ON turn (journal_id);

-- The runs of engines for turns and tasks; see `peer.home.storage.usage`.
CREATE TABLE run (
    row_id          INTEGER PRIMARY KEY,
    turn_id         INTEGER NOT NULL DEFAULT 0,
    task_row_id     INTEGER NOT NULL DEFAULT 0,
    attempt         INTEGER NOT NULL DEFAULT 0,
    -- The engine's name, or the address of the peer that ran it.
    engine          TEXT NOT NULL,
    model           TEXT NOT NULL,
    -- Set once the engine has reported its model, which then replaces `model`.
    requested_model TEXT,
    session_id      TEXT,
    state           TEXT NOT NULL DEFAULT 'idle',
    reason          TEXT NOT NULL DEFAULT '',
    started_at      INTEGER NOT NULL,
    ended_at        INTEGER,
    tokens          INTEGER NOT NULL DEFAULT 0,
    micro_usd       INTEGER NOT NULL DEFAULT 0,
    charge          INTEGER NOT NULL DEFAULT 0,
    -- Set if the engine has stated that the run costs nothing.
    is_free         INTEGER NOT NULL DEFAULT 0,
    -- 0 if one peer did the work for another, and this peer only coordinated it.
    is_own          INTEGER NOT NULL DEFAULT 1,
    -- Set if this peer assigned the run to a pool worker, and reports its cost.
    is_pool_run     INTEGER NOT NULL DEFAULT 0,
    -- The names under which it is booked.
    request_id      TEXT NOT NULL DEFAULT '',
    agent           TEXT NOT NULL DEFAULT '',
    goal            TEXT NOT NULL DEFAULT '',
    project         TEXT NOT NULL DEFAULT '',
    labels          TEXT NOT NULL DEFAULT '',
    submitter       TEXT NOT NULL DEFAULT '',
    is_private      INTEGER NOT NULL DEFAULT 1
);
CREATE INDEX run_turn ON run (turn_id);
CREATE INDEX run_task ON run (task_row_id);
CREATE INDEX run_request ON run (request_id);
CREATE INDEX run_time ON run (coalesce(ended_at, started_at));
CREATE INDEX run_agent ON run (agent, coalesce(ended_at, started_at));

CREATE TABLE turn_cause (
    row_id           INTEGER PRIMARY KEY,
    kind             TEXT NOT NULL,
    subject          TEXT NOT NULL,
    state            TEXT NOT NULL,
    added_at         INTEGER NOT NULL,
    text             TEXT NOT NULL,
    depth            INTEGER NOT NULL,
    due_at           INTEGER NOT NULL,
    parent_turn      INTEGER,
    turn_id          INTEGER,
    failures         INTEGER NOT NULL,
    is_isolated      INTEGER NOT NULL,
    journal_id       INTEGER,
    reports_to_owner INTEGER NOT NULL,
    is_served        INTEGER NOT NULL,
    request_id       TEXT NOT NULL DEFAULT '',
    UNIQUE (kind, subject)
);
CREATE INDEX turn_cause_unhandled ON turn_cause (row_id) WHERE state NOT IN ('handled', 'dropped');
CREATE INDEX turn_cause_journal ON turn_cause (journal_id);
CREATE INDEX turn_cause_request ON turn_cause (request_id);

-- The actions of turns. `peer.agents.journal.store` describes the columns.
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
CREATE INDEX journal_entry_journal ON journal_entry (journal_id);
-- These find the turn that has sent an item, alone or with others.
CREATE INDEX journal_entry_item ON journal_entry (result) WHERE kind IN ('item', 'notice');
CREATE INDEX journal_entry_items ON journal_entry (journal_id, result)
    WHERE kind IN ('item', 'notice') AND instr(result, ' ');

-- The number of an agent's briefings and searches that contained another peer's insight.
CREATE TABLE insight_showing (
    id        TEXT PRIMARY KEY,
    briefings INTEGER NOT NULL,
    searches  INTEGER NOT NULL,
    last_at   INTEGER NOT NULL
) WITHOUT ROWID;

-- The changing calls of an agent. `peer.agents.connections.store` describes the columns.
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
    is_announced      INTEGER NOT NULL,
    session           TEXT NOT NULL,
    changed_at        INTEGER NOT NULL DEFAULT 0,
    idempotency_key   TEXT NOT NULL DEFAULT '',
    sent_at           INTEGER NOT NULL DEFAULT 0,
    identical_id      TEXT NOT NULL DEFAULT '',
    purpose           TEXT NOT NULL DEFAULT '',
    rule_hash         TEXT NOT NULL DEFAULT '',
    exceeded_limit    TEXT NOT NULL DEFAULT '',
    approved_until    INTEGER NOT NULL DEFAULT 0,
    original_path     TEXT,
    original_data     TEXT,
    corrected_fields  TEXT NOT NULL DEFAULT '',
    headers           TEXT NOT NULL DEFAULT '',
    uploads           TEXT NOT NULL DEFAULT '',
    reply_parts       TEXT NOT NULL DEFAULT '',
    shown_until       INTEGER NOT NULL DEFAULT 0,
    decided_by        TEXT NOT NULL DEFAULT ''
);
CREATE INDEX call_changed ON call (changed_at);
CREATE INDEX call_journal ON call (journal_id);
CREATE INDEX call_open ON call (entry_id) WHERE state IN ('held', 'approved', 'sending', 'unknown');
CREATE INDEX call_refused ON call (approved_until) WHERE state = 'failed';

-- The mails in an agent's mailboxes. `peer.agents.connections.mail.store` describes the columns.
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
    failures    INTEGER NOT NULL,
    delivered_to TEXT NOT NULL DEFAULT ''
);
CREATE INDEX email_message_id ON email (message_id);
CREATE INDEX email_thread ON email (thread) WHERE thread <> '';
CREATE INDEX email_request ON email (request_id) WHERE request_id <> '';
CREATE INDEX email_stored ON email (stored_at);
CREATE INDEX email_queued ON email (connection, folder) WHERE state = 'queued';

-- The mails that a request has searched for or read.
CREATE TABLE email_read (
    request_id TEXT NOT NULL,
    email      TEXT NOT NULL,
    PRIMARY KEY (request_id, email)
);

-- The outcome of each call that a reader was last told; see `peer.agents.connections.actions`.
CREATE TABLE reported_call (
    journal_id INTEGER NOT NULL,
    reader     TEXT NOT NULL,
    subject    TEXT NOT NULL,
    outcome    TEXT NOT NULL,
    PRIMARY KEY (journal_id, reader, subject)
) WITHOUT ROWID;

-- The rows that some copy of an agent may lack; see `peer.agents.replication.rows`.
CREATE TABLE row_change (
    version    INTEGER PRIMARY KEY AUTOINCREMENT,
    table_name TEXT NOT NULL,
    key        NOT NULL,
    UNIQUE (table_name, key)
);

-- An agent's routines and reminders. `peer.agents.routines.store` describes the columns.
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
    notice              TEXT NOT NULL,
    request_id          TEXT NOT NULL DEFAULT '',
    skipped_at          INTEGER NOT NULL DEFAULT 0,
    doubted_run         TEXT NOT NULL DEFAULT '',
    mail                TEXT NOT NULL DEFAULT '',
    mail_since          INTEGER NOT NULL DEFAULT 0,
    mail_cursors        TEXT NOT NULL DEFAULT '{}'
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
CREATE INDEX routine_run_due ON routine_run (routine, due_at);
CREATE INDEX routine_run_event ON routine_run (subject) WHERE data IS NOT NULL;

-- The files that a routine has seen in its folder. See `SeenFile`.
CREATE TABLE watched_file (
    routine   TEXT NOT NULL,
    path      BLOB NOT NULL,
    signature TEXT NOT NULL,
    sha256    TEXT NOT NULL,
    is_absent INTEGER NOT NULL
);
