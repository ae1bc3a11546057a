ALTER TABLE agent_inbox ADD COLUMN is_from_turn INTEGER NOT NULL DEFAULT 0;
DROP TABLE IF EXISTS remote_edit;
DROP TABLE IF EXISTS agent_edit;
DROP TABLE IF EXISTS agent_edit_warning;
ALTER TABLE agent_inbox DROP COLUMN reserved_for;
