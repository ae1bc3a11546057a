-- `plan` is the id of the batch in which a task was submitted, and `name` is its name there.
ALTER TABLE task ADD COLUMN name TEXT;
ALTER TABLE task ADD COLUMN plan TEXT;
CREATE INDEX task_plan ON task (plan) WHERE plan IS NOT NULL;

-- The unanswered question of a task's agent.
ALTER TABLE task ADD COLUMN question TEXT;
