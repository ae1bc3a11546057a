-- For an IN list of three values, SQLite builds a temporary table whenever a task is written.
-- The same conditions with OR make a change of state about a third cheaper.
DROP INDEX task_over;
CREATE INDEX task_over ON task (since) WHERE state = 'done' OR state = 'failed' OR state = 'cancelled';

DROP INDEX task_needs_user;
CREATE INDEX task_needs_user ON task (since) WHERE state = 'review' OR state = 'needs_input' OR state = 'failed';

-- Every idle tick looks for tasks in these states.
CREATE INDEX task_awaiting_peer ON task (state) WHERE state = 'submitted' OR state = 'reviewing';
