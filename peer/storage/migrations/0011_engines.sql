-- A session outlives its task, so it keeps the names under which its cost is reported.
ALTER TABLE session ADD COLUMN project TEXT NOT NULL DEFAULT '';
ALTER TABLE session ADD COLUMN labels TEXT NOT NULL DEFAULT '';
ALTER TABLE session ADD COLUMN submitted_by TEXT NOT NULL DEFAULT '';
ALTER TABLE session ADD COLUMN private INTEGER NOT NULL DEFAULT 1;
-- Set if the engine has stated that the session costs nothing.
ALTER TABLE session ADD COLUMN free INTEGER NOT NULL DEFAULT 0;
UPDATE session SET labels = coalesce(
    (SELECT group_concat(value, ' ') FROM task, json_each(task.options, '$.labels')
     WHERE task.n = session.task),
    ''
);
CREATE INDEX session_last ON session (coalesce(ended, began));
-- Set once the engine has reported its model, which then replaces `model`.
ALTER TABLE session ADD COLUMN requested_model TEXT;
