-- SQLite recompiles a statement on every call if a bound value could decide whether a partial index
-- applies. With `audience = 'all'` in this index, that affected every lookup of a stream.
DROP INDEX stream_ahead;

CREATE INDEX stream_ahead ON stream (author) WHERE announced > received AND frozen IS NULL;
