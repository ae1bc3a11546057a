DROP TABLE agent_claim;
INSERT OR IGNORE INTO task_event SELECT
    row_id, entry.key + 1, term, coordinator, json_extract(value, '$.at'),
    json_extract(value, '$.attempt'), json_extract(value, '$.kind'),
    json_extract(value, '$.machine'), json_extract(value, '$.text')
FROM task, json_each(incidents) AS entry;
UPDATE task SET incidents = '[]' WHERE incidents <> '[]';
