-- The tables of this extension. They follow the conventions of peer/home/storage/schema.sql.

-- The embedding of each searchable node.
CREATE TABLE IF NOT EXISTS vector (row_id INTEGER PRIMARY KEY, embedding BLOB NOT NULL);

-- The serialized Faiss index of the vectors in a range of row ids. It is deleted when one changes.
CREATE TABLE IF NOT EXISTS vector_segment (number INTEGER PRIMARY KEY, data BLOB NOT NULL);
