-- A region's results are the certificates that were recorded under the id of their proposal.
INSERT INTO vote_result SELECT key, roster, roster_hash, version, proposal, value
    FROM certificate WHERE item IN (SELECT id FROM proposal);
DROP TABLE certificate;
