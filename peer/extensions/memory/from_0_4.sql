ALTER TABLE imported_path DROP COLUMN is_followed;
ALTER TABLE imported_path DROP COLUMN fingerprint;
ALTER TABLE imported_path DROP COLUMN branches;
ALTER TABLE imported_path DROP COLUMN referenced_files;
