"""The SQL scripts that convert the database of an earlier version, oldest first.

Each change of `schema.sql` appends one (FORMAT-2).

An extension may be absent when that happens, so its tables have no version. Its manifest's
`conversions` maps a condition in SQL that holds for old tables to the file that converts them.
"""

_ADD_TURNS = """
ALTER TABLE neighbour ADD COLUMN agent TEXT NOT NULL DEFAULT '';
UPDATE neighbour SET work = json_remove(work, '$.answers_questions', '$.results') WHERE work <> '';
DELETE FROM key_value WHERE name IN ('capacity', 'engines_stamp');

CREATE TABLE turn (
    id           INTEGER PRIMARY KEY,
    started_at   INTEGER NOT NULL,
    depth        INTEGER NOT NULL,
    causes       TEXT NOT NULL,
    after_row_id INTEGER NOT NULL,
    is_started   INTEGER NOT NULL DEFAULT 0,
    outcome      TEXT NOT NULL DEFAULT 'running',
    is_postponed INTEGER NOT NULL DEFAULT 0,
    ended_at     INTEGER,
    summary      TEXT NOT NULL DEFAULT '',
    error        TEXT NOT NULL DEFAULT '',
    engine       TEXT NOT NULL DEFAULT '',
    tokens       INTEGER NOT NULL DEFAULT 0,
    micro_usd    INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX turn_started ON turn (started_at);

CREATE TABLE turn_cause (
    row_id      INTEGER PRIMARY KEY,
    kind        TEXT NOT NULL,
    subject     TEXT NOT NULL,
    state       TEXT NOT NULL,
    added_at    INTEGER NOT NULL,
    text        TEXT NOT NULL,
    depth       INTEGER NOT NULL,
    due_at      INTEGER NOT NULL,
    parent_turn INTEGER,
    turn_id     INTEGER,
    failures    INTEGER NOT NULL,
    is_isolated INTEGER NOT NULL,
    UNIQUE (kind, subject)
);
CREATE INDEX turn_cause_unhandled ON turn_cause (row_id) WHERE state <> 'handled';
"""

_SIMPLIFY_VOTES_AND_MENTORING = """
DELETE FROM problem WHERE kind IN ('double_vote', 'conflicting_certificates');
DROP TABLE mentoring;
UPDATE item SET understood = 0 WHERE kind IN ('certificate', 'mentoring');
"""

# Erasures no longer reach the search index of messages, so it must not stay.
_REMOVE_FOLLOWING_AND_SEARCH = """
DROP TABLE insight_use;
DROP TABLE IF EXISTS mail_fts;
DROP TABLE IF EXISTS indexed_item;
DELETE FROM problem WHERE kind IN ('paused_learning', 'failed_import', 'forged_page');
"""

_UNIFY_APPROVALS = """
CREATE TABLE approval (
    id      TEXT NOT NULL,
    kind    TEXT NOT NULL,
    subject TEXT NOT NULL,
    digest  TEXT NOT NULL,
    summary TEXT NOT NULL,
    text    TEXT NOT NULL,
    decider TEXT NOT NULL,
    state   TEXT NOT NULL,
    reason  TEXT NOT NULL,
    at      TEXT NOT NULL,
    details TEXT NOT NULL,
    UNIQUE (kind, subject, digest)
);
CREATE INDEX approval_id ON approval (id);
CREATE INDEX approval_state ON approval (state);
INSERT INTO approval SELECT
    item, iif(effect = 'run', 'run', 'item'), coalesce(replace(cause, ':' || item, ''), item), hash,
    '', '', 'steward', replace(state, 'lapsed', 'expired'), reason,
    strftime('%Y-%m-%dT%H:%M:%SZ', requested_at / 1000, 'unixepoch'),
    json_object(
        'audience', audience, 'effect', effect, 'policy_kind', kind, 'rule', rule,
        'deadline_ms', deadline_ms, 'due_ms', due_ms, 'mailboxes', json((
            SELECT json_group_array(mailbox) FROM approval_recipient WHERE item = request.item
        ))
    )
FROM approval_request AS request;
DROP TABLE approval_request;
DROP TABLE approval_recipient;
DELETE FROM problem WHERE kind IN ('network_access', 'tool_approval');
"""

MIGRATIONS: tuple[str, ...] = (
    _ADD_TURNS,
    _SIMPLIFY_VOTES_AND_MENTORING,
    _REMOVE_FOLLOWING_AND_SEARCH,
    _UNIFY_APPROVALS,
)
