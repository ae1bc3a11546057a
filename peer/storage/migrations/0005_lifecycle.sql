-- The agent's latest `soma_protocol.tasks.Lifecycle` state, or 'lease-expired' for a remote
-- attempt.
ALTER TABLE session ADD COLUMN state TEXT NOT NULL DEFAULT 'idle';
