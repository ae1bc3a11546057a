-- This runs after `tables.py` has given a database of release 0.5.0 the current schema.

-- The search index splits more scripts into words now. It and these values are built on demand.
DROP TABLE IF EXISTS knowledge_fts;
DELETE FROM key_value WHERE name IN (
    'discredited_peers', 'knowledge_stamp', 'question_follow_up', 'tick_report'
);

-- Without a digest, a heartbeat is read again, which reveals its new fields and its version.
UPDATE neighbour SET digest = x'';

-- An item counts against a link's budget once, however many relays have carried it.
INSERT INTO forward_count SELECT bridge, source, day, count(*) FROM (
    SELECT bridge, source, max(day) AS day FROM forwarded_item WHERE source <> ''
    GROUP BY bridge, source, id
) GROUP BY bridge, source, day;

-- Age is part of the ranking now, so a date in the future must not count.
UPDATE node SET at = min(at, coalesce(
    (SELECT nullif(stored_at, 0) FROM item WHERE item.id = node.id), at
)) WHERE kind IN ('insight', 'answer');

-- Peers that were upgraded earlier may have rated insights as outdated.
INSERT OR IGNORE INTO edge SELECT target, 'outdates', source
FROM node JOIN edge ON edge.source = node.row_id WHERE kind = 'dispute' AND link = 'refutes'
AND CASE WHEN json_valid(CAST(data AS TEXT))
    THEN json_type(CAST(data AS TEXT), '$.body.is_outdated') = 'true' END;

-- The next tick looks at every question, and keeps following those that are open.
INSERT INTO key_value SELECT 'followed_questions', group_concat(id, ' ') FROM node
WHERE kind = 'question' GROUP BY kind;

-- No turn holds its lock. This keeps a process that is still starting from taking one.
UPDATE turn SET is_started = 1 WHERE outcome = 'running';
