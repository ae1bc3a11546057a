-- What its last event made of an agent (`protocol.tasks.Lifecycle`).
ALTER TABLE session ADD COLUMN state TEXT NOT NULL DEFAULT 'idle';
