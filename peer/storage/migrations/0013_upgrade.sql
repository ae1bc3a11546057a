-- 1 if the neighbour's heartbeat shows version 0.2; see `peer.core.compatibility`.
ALTER TABLE neighbour ADD COLUMN outdated INTEGER NOT NULL DEFAULT 0;

-- Version 0.2 dropped the fields that it did not know, so the next tick reads each heartbeat again.
UPDATE neighbour SET digest = x'';

-- The stored capacity would announce the old version until the next tick.
DELETE FROM self WHERE name = 'work';

-- A worker of version 0.2 outlives the upgrade, and would run new tasks without the sandbox. Only
-- that version takes a slot and raises the attempt in one statement; this error ends its process.
CREATE TRIGGER task_claimed_by_old_worker BEFORE UPDATE OF slot ON task
WHEN NEW.slot IS NOT NULL AND NEW.attempt > OLD.attempt
BEGIN SELECT RAISE(ABORT, 'soma-network was upgraded; the next tick starts a new worker'); END;

-- The row id of a deleted task can be used again.
UPDATE session SET task = 0 WHERE task NOT IN (SELECT n FROM task);
