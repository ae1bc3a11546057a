-- Liveness history. `letters` has one symbol per six hours (see `peer.storage.neighbours`), and
-- `slot` is the number since 1970 of the period that the last symbol describes.
CREATE TABLE beats (
    name    TEXT PRIMARY KEY,
    slot    INTEGER NOT NULL,
    letters TEXT NOT NULL
) WITHOUT ROWID;
