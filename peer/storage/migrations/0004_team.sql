-- A task's assignee (full address). It is '' if the task awaits one, and NULL if it runs locally.
ALTER TABLE task ADD COLUMN worker TEXT;
-- A neighbour's advertised task capacity as JSON (`soma_protocol.peer_documents.Capacity`), or ''.
ALTER TABLE neighbour ADD COLUMN work TEXT NOT NULL DEFAULT '';
