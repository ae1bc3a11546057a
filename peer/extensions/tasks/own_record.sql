ALTER TABLE task_standby ADD COLUMN own_record BLOB NOT NULL DEFAULT x'';
