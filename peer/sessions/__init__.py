"""Address and wake the open sessions of agent programs.

A *session* is one interactive run of an agent program. Its address is `PEER/SESSION`. It has no key
of its own: the peer signs. Nothing in this package accesses the shared folder or knows a particular
agent program.

- `repository` finds the repository of a directory.
- `registry` records the sessions of a home and detects their end.
- `sender` describes the sending session in a message.
- `routing` assigns each unread message to one live session.
- `inbox` lists the messages and finished tasks of one session.
- `waking` decides whether those start or continue a turn.
"""
