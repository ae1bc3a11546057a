"""The query for the handoffs of a working tree. The hook for every edit imports this module."""

# This only skips the handoffs that have ended. For the rest, `Task.is_handed_off` decides.
OPEN_HANDOFFS = """
SELECT id FROM task WHERE submitter = '' AND json_extract(origin, '$.is_handoff')
    AND json_extract(options, '$.repo') = ? AND json_extract(code, '$.merged') IS NOT 1
    AND state NOT IN ('cancelled', 'failed')
"""
