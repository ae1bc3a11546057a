-- The database of one identity. It is a single file that never leaves its machine.
--
-- Wall-clock times are milliseconds since 1970. The home's *age* is the monotonic time for which it
-- has existed (the key `lived_ms`); columns named `day` hold it in days. Column names are stored
-- data, so the Python records that read them often use clearer names.

-- The key-value table: the epoch, counters, flags and the times of the last tick.
CREATE TABLE self (
    name  TEXT PRIMARY KEY,
    value NOT NULL
) WITHOUT ROWID;

-- Verified steward documents, which stay effective whatever happens to the shared folder. `keys`:
-- the sorted, space-separated signers, with which validity is recomputed when signing rights
-- change.
CREATE TABLE document (
    digest TEXT PRIMARY KEY,
    type   TEXT NOT NULL,
    scope  TEXT NOT NULL,
    number INTEGER NOT NULL,
    data   BLOB NOT NULL,
    at     INTEGER NOT NULL,
    keys   TEXT NOT NULL DEFAULT ''
) WITHOUT ROWID;

-- Withheld documents: signed heads whose document is in neither the home nor the shared folder.
CREATE TABLE hidden (
    digest TEXT PRIMARY KEY,
    type   TEXT NOT NULL,
    scope  TEXT NOT NULL,
    number INTEGER NOT NULL,
    data   BLOB NOT NULL,
    at     INTEGER NOT NULL
) WITHOUT ROWID;

-- Every sent (`mine` = 1) or received item. `stream`, `seq` and `place` locate it in a page.
--
-- `state` of a sent item: `asked` (awaits approval), `waiting` (awaits a page), `paged`, `expired`,
-- `dropped` or `cancelled`. Of a received item: `new`, `processed` or `set-aside` (quarantined).
-- Either can be `erased` by its author.
--
-- `due_ms`: the home's age at which it expires, or NULL for the default. `priority`: 0 is the most
-- urgent. `cancelled_at`: when it was cancelled, or dismissed after it expired.
CREATE TABLE item (
    n          INTEGER PRIMARY KEY,
    id         TEXT NOT NULL UNIQUE,
    mine       INTEGER NOT NULL,
    author     TEXT NOT NULL,
    audience   TEXT NOT NULL,
    kind       TEXT NOT NULL,
    thread     TEXT NOT NULL,
    auto       INTEGER NOT NULL,
    depth      INTEGER NOT NULL,
    understood INTEGER NOT NULL,
    data       BLOB NOT NULL,
    epoch      TEXT,
    stream     INTEGER,
    seq        INTEGER,
    place      INTEGER,
    state      TEXT NOT NULL,
    tries      INTEGER NOT NULL DEFAULT 0,
    stored_at  INTEGER NOT NULL,
    processed_at   INTEGER,
    read_at    INTEGER,
    due_ms     INTEGER,
    priority   INTEGER NOT NULL DEFAULT 2,
    expired_at INTEGER,
    cancelled_at INTEGER
);
CREATE INDEX item_waiting ON item (audience, n) WHERE state = 'waiting';
CREATE INDEX item_new ON item (stream, seq, place, priority) WHERE state = 'new';
CREATE INDEX item_unread ON item (n) WHERE mine = 0 AND read_at IS NULL;
CREATE INDEX item_reply ON item (thread) WHERE thread <> id;
CREATE INDEX item_auto ON item (audience, stored_at) WHERE mine = 1 AND auto = 1;
CREATE INDEX item_due ON item (due_ms)
    WHERE due_ms IS NOT NULL AND state IN ('waiting', 'paged');
-- Pending messages are counted after every tick, which would otherwise scan a year of messages.
CREATE INDEX item_page ON item (epoch, audience, seq) WHERE mine = 1;
CREATE INDEX item_expired ON item (n) WHERE mine = 1 AND state = 'expired';
-- For rate limits on recently written items. The condition keeps other queries from using it.
CREATE INDEX item_written ON item (stored_at) WHERE mine = 1 AND stored_at > 0;

-- Outgoing streams of the current and earlier epochs. Their counters must never decrease. `floor`:
-- the lowest seq still offered. `told`: the floor stated in the latest page. `owes`: the recipient
-- may be waiting for expired pages, so the floor must be announced. `gone`: the highest seq that
-- expired unacknowledged; the floor rises past it once all lower pages are acknowledged or expired.
CREATE TABLE own_stream (
    epoch    TEXT NOT NULL,
    audience TEXT NOT NULL,
    seq      INTEGER NOT NULL,
    digest   TEXT NOT NULL,
    stopped  TEXT,
    floor    INTEGER NOT NULL DEFAULT 1,
    told     INTEGER NOT NULL DEFAULT 1,
    owes     INTEGER NOT NULL DEFAULT 0,
    gone     INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (epoch, audience)
) WITHOUT ROWID;

-- Outgoing pages. `placed_at`: when it was written to the shared folder. `covered_at`: when a
-- receipt acknowledged it. `due_ms`: the latest deadline of its items.
CREATE TABLE own_page (
    n          INTEGER PRIMARY KEY,
    epoch      TEXT NOT NULL,
    audience   TEXT NOT NULL,
    seq        INTEGER NOT NULL,
    digest     TEXT NOT NULL,
    formed_at  INTEGER NOT NULL,
    placed_at  INTEGER,
    covered_at INTEGER,
    processed_at   INTEGER,
    refused    TEXT,
    pulled     INTEGER NOT NULL DEFAULT 0,
    due_ms     INTEGER,
    UNIQUE (epoch, audience, seq)
);
CREATE INDEX own_page_open ON own_page (audience, n) WHERE covered_at IS NULL;
CREATE INDEX own_page_unprocessed ON own_page (epoch, audience, seq)
    WHERE processed_at IS NULL AND covered_at IS NOT NULL;
CREATE INDEX own_page_due ON own_page (due_ms) WHERE due_ms IS NOT NULL AND covered_at IS NULL;

-- The bytes of outgoing pages, up to 512 KB each. They are separate so that an acknowledgement does
-- not rewrite them.
CREATE TABLE own_page_data (
    n    INTEGER PRIMARY KEY,
    data BLOB NOT NULL
);

-- The latest receipt from each recipient (`reader`) and each of its epochs.
CREATE TABLE receipt (
    reader TEXT NOT NULL,
    epoch  TEXT NOT NULL,
    n      INTEGER NOT NULL,
    data   BLOB NOT NULL,
    at     INTEGER NOT NULL,
    over   INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (reader, epoch)
) WITHOUT ROWID;

-- Incoming streams. `received`: the highest seq without a gap. `frozen`: the rule that stopped the
-- stream. `over`: the home's age in days, counted from 1, when its epoch ended. `kept`: pages below
-- this seq were received and pruned. `announced`: a feed's latest page, according to heartbeats.
CREATE TABLE stream (
    n        INTEGER PRIMARY KEY,
    author   TEXT NOT NULL,
    key      TEXT NOT NULL,
    epoch    TEXT NOT NULL,
    audience TEXT NOT NULL,
    received INTEGER NOT NULL DEFAULT 0,
    head     TEXT,
    floor    INTEGER NOT NULL DEFAULT 1,
    frozen   TEXT,
    over     INTEGER NOT NULL DEFAULT 0,
    kept     INTEGER NOT NULL DEFAULT 1,
    announced      INTEGER NOT NULL DEFAULT 0,
    announced_hash TEXT,
    UNIQUE (author, key, epoch, audience)
);

CREATE INDEX stream_ahead ON stream (author)
    WHERE audience = 'all' AND announced > received AND frozen IS NULL;

-- Received pages. `bare` is the signed header, which suffices as proof of a fork.
CREATE TABLE page (
    stream  INTEGER NOT NULL,
    seq     INTEGER NOT NULL,
    digest  TEXT NOT NULL,
    prev    TEXT,
    bare    BLOB NOT NULL,
    refused TEXT,
    PRIMARY KEY (stream, seq)
) WITHOUT ROWID;
CREATE INDEX page_refused ON page (stream, seq) WHERE refused IS NOT NULL;

-- Pages whose file in the author's own folder is unreadable.
CREATE TABLE damage (
    author   TEXT NOT NULL,
    epoch8   TEXT NOT NULL,
    audience TEXT NOT NULL,
    seq      INTEGER NOT NULL,
    PRIMARY KEY (author, epoch8, audience, seq)
) WITHOUT ROWID;

-- The local peer's receipts, one per author. `placed`: the digest of the latest published one.
CREATE TABLE own_receipt (
    author TEXT PRIMARY KEY,
    n      INTEGER NOT NULL DEFAULT 0,
    due    INTEGER NOT NULL DEFAULT 0,
    placed BLOB
) WITHOUT ROWID;

-- Each neighbour's latest heartbeat, and when it was first seen. Only a digest of the file is kept,
-- so that 1,000 homes do not store 1,000 heartbeats each.
CREATE TABLE neighbour (
    name        TEXT PRIMARY KEY,
    digest      BLOB NOT NULL,
    epoch       TEXT NOT NULL,
    seq         INTEGER NOT NULL,
    tick        INTEGER NOT NULL,
    at          INTEGER NOT NULL,
    lifecycle   TEXT NOT NULL,
    next_ms     INTEGER NOT NULL,
    mean_ms     INTEGER NOT NULL,
    seen_boot   TEXT NOT NULL,
    seen_mono   INTEGER NOT NULL,
    seen_wall   INTEGER NOT NULL,
    mail        INTEGER NOT NULL,
    state       TEXT NOT NULL
) WITHOUT ROWID;

-- Files that did not parse and may be incomplete. The same bytes on a later tick are quarantined.
CREATE TABLE unripe (
    file   TEXT PRIMARY KEY,
    digest TEXT NOT NULL,
    tick   INTEGER NOT NULL
) WITHOUT ROWID;

-- Invalid files from other peers and items whose processing failed, with the rule that each broke.
CREATE TABLE quarantine (
    n      INTEGER PRIMARY KEY,
    file   TEXT NOT NULL,
    digest TEXT NOT NULL,
    author TEXT,
    rule   TEXT NOT NULL,
    reason TEXT NOT NULL,
    size   INTEGER NOT NULL,
    data   BLOB NOT NULL,
    item   TEXT,
    at     INTEGER NOT NULL,
    times  INTEGER NOT NULL DEFAULT 1,
    UNIQUE (file, digest, rule)
);

-- Notices for the user, shown by `peer status` and escalations. `key` prevents duplicates. `mend`:
-- the suggested fix. `item`: the item that the text quotes, if any.
CREATE TABLE concern (
    key      TEXT PRIMARY KEY,
    level    TEXT NOT NULL,
    text     TEXT NOT NULL,
    mend     TEXT NOT NULL,
    since    INTEGER NOT NULL,
    resolved INTEGER,
    item     TEXT
) WITHOUT ROWID;

-- Proofs of misbehaviour by the peer `about` with the key `by`. They fade with the home's age, so
-- changing the clock forgives nothing.
CREATE TABLE evidence (
    about TEXT NOT NULL,
    kind  TEXT NOT NULL,
    by    TEXT NOT NULL,
    data  BLOB NOT NULL,
    at    INTEGER NOT NULL,
    day   INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (about, kind, by)
) WITHOUT ROWID;

-- The highest row ids of `item` and `own_page` on each day of the home's age. Retention uses these,
-- so that a wrong clock never makes rows look old.
CREATE TABLE age (
    day  INTEGER PRIMARY KEY,
    item INTEGER NOT NULL,
    page INTEGER NOT NULL
);

-- Items that their authors erased, by the hash that their pages list.
CREATE TABLE erased (
    author TEXT NOT NULL,
    hash   TEXT NOT NULL,
    day    INTEGER NOT NULL,
    PRIMARY KEY (author, hash)
) WITHOUT ROWID;

-- The attachments of items. Their content is in `blobs/`, beside the database. `open`, for an
-- outgoing file: 1 while it may be needed in the shared folder, 2 if it must be uploaded again.
CREATE TABLE attachment (
    item   TEXT NOT NULL,
    sha256 TEXT NOT NULL,
    size   INTEGER NOT NULL,
    mine   INTEGER NOT NULL,
    open   INTEGER NOT NULL,
    PRIMARY KEY (item, sha256)
) WITHOUT ROWID;
CREATE INDEX attachment_file ON attachment (sha256);
CREATE INDEX attachment_open ON attachment (open) WHERE open > 0;

-- When a recipient loses acknowledged pages, their attachments must be published again.
CREATE TRIGGER attachment_reopened AFTER UPDATE OF covered_at ON own_page
WHEN OLD.covered_at IS NOT NULL AND NEW.covered_at IS NULL
BEGIN
    UPDATE attachment SET open = 1 WHERE mine = 1 AND open = 0;
END;

-- A requeued item needs its attachments again.
CREATE TRIGGER attachment_waiting AFTER UPDATE OF state ON item
WHEN OLD.state <> 'waiting' AND NEW.state = 'waiting'
BEGIN
    UPDATE attachment SET open = 1 WHERE item = NEW.id AND mine = 1 AND open = 0;
END;

-- The plaintext of outgoing encrypted items, which only their recipient can decrypt.
CREATE TABLE encrypted (
    item  TEXT PRIMARY KEY,
    plain BLOB NOT NULL
) WITHOUT ROWID;

-- Proposals, by the hash of their item. `because`: the proposer's reason.
CREATE TABLE proposal (
    hash    TEXT PRIMARY KEY,
    id      TEXT NOT NULL,
    author  TEXT NOT NULL,
    key     TEXT NOT NULL,
    roster  INTEGER NOT NULL,
    version INTEGER NOT NULL,
    value   TEXT NOT NULL,
    because TEXT NOT NULL,
    at      INTEGER NOT NULL
) WITHOUT ROWID;

-- Ballots with valid signatures, and the item in which each first arrived. The voter's eligibility
-- is checked when they are counted.
CREATE TABLE ballot (
    key      TEXT NOT NULL,
    roster   INTEGER NOT NULL,
    members  TEXT NOT NULL,
    version  INTEGER NOT NULL,
    proposal TEXT NOT NULL,
    value    TEXT NOT NULL,
    yes      INTEGER NOT NULL,
    voter    TEXT NOT NULL,
    sig      TEXT NOT NULL,
    item     TEXT NOT NULL,
    PRIMARY KEY (key, roster, members, version, voter, proposal, value, yes)
) WITHOUT ROWID;

-- Certificates of agreed values. `taken`: 0 until verified. `data`: the item's body, kept for the
-- latest verified certificates of each key. `day`: when it was last published.
CREATE TABLE certificate (
    item     TEXT PRIMARY KEY,
    taken    INTEGER NOT NULL,
    key      TEXT NOT NULL,
    roster   INTEGER NOT NULL,
    members  TEXT NOT NULL,
    version  INTEGER NOT NULL,
    proposal TEXT NOT NULL,
    value    TEXT NOT NULL,
    data     BLOB,
    day      INTEGER NOT NULL
) WITHOUT ROWID;

-- Approval requests for outgoing items in the state `asked`. `hash`: the value that a decision must
-- name. `cause`: the trigger, which prevents duplicate requests. `until`: the wall-clock deadline
-- shown to stewards. `due_ms`: the home's age at which the request lapses. `state`: open, approved,
-- denied, lapsed, forbidden or withdrawn.
CREATE TABLE ask (
    item     TEXT PRIMARY KEY,
    hash     TEXT NOT NULL UNIQUE,
    cause    TEXT UNIQUE,
    effect   TEXT NOT NULL,
    audience TEXT NOT NULL,
    kind     TEXT NOT NULL,
    rule     TEXT NOT NULL,
    at       INTEGER NOT NULL,
    until    INTEGER NOT NULL,
    due_ms   INTEGER NOT NULL,
    state    TEXT NOT NULL DEFAULT 'open',
    because  TEXT NOT NULL DEFAULT '',
    ended    INTEGER
) WITHOUT ROWID;
CREATE INDEX ask_left ON ask (state) WHERE state IN ('open', 'approved');

-- The stewards' mailboxes to which each approval request was sent.
CREATE TABLE ask_told (
    item    TEXT NOT NULL,
    mailbox TEXT NOT NULL,
    PRIMARY KEY (item, mailbox)
) WITHOUT ROWID;

-- Counts of the reportable and forbidden actions since the last digest.
CREATE TABLE deed (
    verdict TEXT NOT NULL,
    effect  TEXT NOT NULL,
    kind    TEXT NOT NULL,
    times   INTEGER NOT NULL,
    PRIMARY KEY (verdict, effect, kind)
) WITHOUT ROWID;

-- Notices that were escalated to a steward's mailbox. `last_ms`: the home's age at that time.
CREATE TABLE reported (
    key     TEXT NOT NULL,
    mailbox TEXT NOT NULL,
    since   INTEGER NOT NULL,
    last_ms INTEGER NOT NULL,
    times   INTEGER NOT NULL,
    PRIMARY KEY (key, mailbox)
) WITHOUT ROWID;

-- In a steward's mailbox: each author's latest item per escalation topic. `over`: it is resolved.
CREATE TABLE matter (
    author TEXT NOT NULL,
    name   TEXT NOT NULL,
    item   TEXT NOT NULL,
    over   INTEGER NOT NULL,
    PRIMARY KEY (author, name)
) WITHOUT ROWID;
CREATE INDEX matter_item ON matter (item);

-- The nodes of the knowledge graph. `seen`: the home's age in days on arrival. `supporters`: the
-- number of other peers that endorsed it. Row ids are never reused, because the full-text and
-- vector indexes refer to them.
CREATE TABLE node (
    n        INTEGER PRIMARY KEY AUTOINCREMENT,
    id       TEXT NOT NULL UNIQUE,
    kind     TEXT NOT NULL,
    author   TEXT NOT NULL,
    audience TEXT NOT NULL,
    at       INTEGER NOT NULL,
    seen     INTEGER NOT NULL,
    data     BLOB NOT NULL,
    supporters INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX node_kind ON node (kind, n) WHERE kind <> 'insight';
CREATE INDEX node_author ON node (author, n);
-- The local peer's opinions are read whenever a claim is evaluated.
CREATE INDEX node_opinion ON node (author, n) WHERE kind IN ('dispute', 'endorsement');
CREATE INDEX node_supported ON node (supporters, n) WHERE supporters > 0;

CREATE TABLE about (
    topic TEXT NOT NULL,
    node  INTEGER NOT NULL,
    PRIMARY KEY (topic, node)
) WITHOUT ROWID;
CREATE INDEX about_node ON about (node);

-- `target` is an item id, because the referenced item may arrive later or never.
CREATE TABLE edge (
    target TEXT NOT NULL,
    link   TEXT NOT NULL,
    source INTEGER NOT NULL,
    PRIMARY KEY (target, link, source)
) WITHOUT ROWID;
CREATE INDEX edge_source ON edge (source);

-- Endorsements, so that widely endorsed items can be found without counting opinions each time.
CREATE TABLE support (
    target TEXT NOT NULL,
    author TEXT NOT NULL,
    PRIMARY KEY (target, author)
) WITHOUT ROWID;

-- Mentoring relations: one row per peer (full address) that was asked to be a mentor, or that asked
-- for one. `since_ms`: the home's age when it entered `state`. `item`: a mentor's offer, or
-- otherwise the latest message between the two.
CREATE TABLE mentoring (
    peer     TEXT NOT NULL,
    role     TEXT NOT NULL,
    state    TEXT NOT NULL,
    since_ms INTEGER NOT NULL,
    item     TEXT,
    PRIMARY KEY (peer, role)
) WITHOUT ROWID;

-- Ongoing health issues of the local peer. Times are the home's age in ms. `severity`, `text` and
-- `mend` (the fix) are as last detected. `alert`: the first alert item, or NULL if none was sent.
-- `worst`, `told`, `times`: the severity and time of the latest alert, and the number of alerts.
CREATE TABLE trouble (
    key      TEXT PRIMARY KEY,
    severity TEXT NOT NULL,
    text     TEXT NOT NULL,
    mend     TEXT NOT NULL,
    since    INTEGER NOT NULL,
    seen     INTEGER NOT NULL,
    alert    TEXT,
    worst    TEXT NOT NULL DEFAULT 'info',
    told     INTEGER,
    times    INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;

-- Items forwarded from other clusters. `relay`: the relay that contained the item, or '' or 'gone'
-- if it was withdrawn. `by`: the bridge. `source`: the cluster that it came from last. `key`: the
-- key with which its author signed it.
CREATE TABLE carried (
    id    TEXT NOT NULL,
    relay TEXT NOT NULL,
    by    TEXT NOT NULL,
    source TEXT NOT NULL,
    key   TEXT NOT NULL,
    day   INTEGER NOT NULL,
    PRIMARY KEY (id, relay)
) WITHOUT ROWID;
CREATE INDEX carried_relay ON carried (relay);
CREATE INDEX carried_day ON carried (by, day);

-- For a bridge: the items in its cluster `source` that may still be forwarded into this one.
-- `since_ms`, `due_ms`: the home's age when the item was found and when it is next considered.
-- `why`: the reason for waiting.
CREATE TABLE crossing (
    source   TEXT NOT NULL,
    id       TEXT NOT NULL,
    since_ms INTEGER NOT NULL,
    due_ms   INTEGER NOT NULL,
    why      TEXT NOT NULL DEFAULT '',
    PRIMARY KEY (source, id)
) WITHOUT ROWID;
CREATE INDEX crossing_due ON crossing (source, due_ms);
