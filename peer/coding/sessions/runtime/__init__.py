"""Address and wake the open sessions of agent programs.

A *session* is one interactive run of an agent program. Its address is `PEER/SESSION`. It has no key
of its own: the peer signs. Nothing in this package accesses the shared folder or knows a particular
agent program.

- `registry` records the sessions of a home and detects their end.
- `addresses` resolves the names of sessions in a message's recipients.
- `routing` assigns each unread message to one live session.
- `inbox` lists the messages of one session.
- `waking` decides whether those, or updates about its work, start or continue a turn.
- `notices` writes the text that does so.
- `withheld` tells the user why they did not, and `prediction` tells a sender.
- `announcements` puts sessions into heartbeats, and stores those of other peers.
- `presence` lists the live sessions of the whole cluster.

The constant is defined here because the fast hook cannot afford to import those modules.
"""

AFTER_TOOL_EVENTS = ("PostToolUse", "PostToolUseFailure", "AfterTool")
