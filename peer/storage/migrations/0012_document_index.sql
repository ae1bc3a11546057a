-- A home keeps every roster that it has seen. With this index, listing the documents and finding
-- conflicting versions reads none of their contents.
CREATE INDEX document_version ON document (type, scope, number, digest, keys, at);
