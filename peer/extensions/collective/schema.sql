-- The tables of this extension. They follow the conventions of peer/kernel/storage/schema.sql.

-- Proposals, by the hash of their item.
CREATE TABLE IF NOT EXISTS proposal (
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
CREATE TABLE IF NOT EXISTS ballot (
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
CREATE TABLE IF NOT EXISTS vote_result (
    key         TEXT NOT NULL,
    roster      INTEGER NOT NULL,
    roster_hash TEXT NOT NULL,
    version     INTEGER NOT NULL,
    proposal    TEXT PRIMARY KEY,
    value       TEXT NOT NULL
) WITHOUT ROWID;
