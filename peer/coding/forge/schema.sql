-- The tables of this extension. They follow the conventions of peer/home/storage/schema.sql.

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
