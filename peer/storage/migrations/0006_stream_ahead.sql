-- SQLite compiles a statement anew at each call where a bound value could decide whether a partial
-- index fits. With `audience = 'all'` in this one, that was every look at a stream.
DROP INDEX stream_ahead;

CREATE INDEX stream_ahead ON stream (author) WHERE announced > received AND frozen IS NULL;
