-- The tables of this extension. They follow the conventions of peer/home/storage/schema.sql.

-- The published proposals, by the id of their item, and whether this home has seen them pass.
CREATE TABLE IF NOT EXISTS team_proposal (
    id TEXT PRIMARY KEY,
    hash TEXT NOT NULL,
    has_passed INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;

-- The published votes, by the hash of their proposal and the id of their item. The voter's
-- eligibility is checked when they are counted.
CREATE TABLE IF NOT EXISTS team_ballot (
    proposal TEXT NOT NULL,
    item TEXT NOT NULL,
    yes INTEGER NOT NULL,
    PRIMARY KEY (proposal, item)
) WITHOUT ROWID;
