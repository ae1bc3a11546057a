"""Reliable transport over the shared folder: signed pages, receipts, attachments and heartbeats.

Every message is delivered at least once and processed at most once.

- Sending: `send` builds and signs pages, and rewrites them until `read_receipts` sees an
  acknowledgement. `upload` publishes their attachments. `pending` chooses between `send` and
  `cross_cluster`, which nests a page in a message to a bridge. `agent_keys` and `resend` follow
  an agent to its new key.
- Receiving: `receive` reads the local inbox and `pull` reads other peers' outboxes. `verify_pages`
  checks each page, `download` fetches its attachments, `store_pages` stores it and `write_receipts`
  acknowledges it.
- Liveness: `write_heartbeat` and `read_heartbeats`.
- Identity: `key_state` decides whether this home may sign at all. `local_epochs` and
  `remote_epochs` track recovery from lost databases.

This package does not interpret items; `peer.service.tick` passes them to their handlers.
"""
