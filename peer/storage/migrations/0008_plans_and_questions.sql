-- `plan` is the id of the batch in which a task was submitted, and `name` is its name there.
ALTER TABLE task ADD COLUMN name TEXT;
ALTER TABLE task ADD COLUMN plan TEXT;
CREATE INDEX task_plan ON task (plan) WHERE plan IS NOT NULL;

-- The direct messages that may be questions; see `MessageStore.list_unanswered`.
CREATE INDEX item_question ON item (n)
    WHERE mine = 0 AND auto = 0 AND audience <> 'all' AND kind IN ('question', 'encrypted');

-- The unanswered question of a task's agent.
ALTER TABLE task ADD COLUMN question TEXT;

-- A tick checks these tasks to decide whether the user must be notified.
CREATE INDEX task_needs_user ON task (since) WHERE state IN ('review', 'needs_input', 'failed');
