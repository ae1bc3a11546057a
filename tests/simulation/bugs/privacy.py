"""Planted bugs that disclose content to the host, a removed member or a second joiner."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Constant, Edit

BUGS = (
    Bug(
        "receipts-not-encrypted",
        "Treats receipts as public files.",
        (Edit("soma_registry.layout:is_public", "return ", "return '/receipts/' in path or "),),
    ),
    Bug(
        "mail-under-cluster-key",
        "Encrypts direct files for the whole cluster.",
        (Edit("soma_registry.layout:parse_direct_path", 'path.split("/")', "[path]"),),
    ),
    Bug(
        "cipher-skipped",
        "Writes a valid header, followed by the plaintext.",
        (
            Edit(
                "soma_protocol.file_encryption:encrypt_parts",
                "cipher.encrypt(_chunk_nonce(index, is_last), chunk, None)",
                "chunk + bytes(tag_bytes)",
            ),
            Edit(
                "soma_protocol.file_encryption:decrypt_parts",
                "cipher.decrypt(_chunk_nonce(index, is_last), chunk, None)",
                "chunk[:-tag_bytes]",
            ),
        ),
    ),
    Bug(
        "heartbeat-field-public",
        "Leaves a private field of the heartbeat unencrypted.",
        (Constant("soma_protocol.encrypted_fields:PRIVATE_FIELDS", ("extra_fields",)),),
    ),
    Bug(
        "reason-not-encrypted",
        "Signs a steward's reason as plain text.",
        (Edit("soma_protocol.governance.texts:has_texts", "return ", "return False and "),),
        scenario="hidden-orders",
    ),
    Bug(
        "writer-ignores-revocation",
        "Keeps using the cluster key until a new one arrives.",
        (
            Edit(
                "peer.home.encryption.keyring:get_writing_key",
                "keyring.hold_reason",
                "False",
            ),
        ),
        scenario="removals",
    ),
    Bug(
        "removal-keeps-key",
        "Drops a removed member's box, but does not replace the key.",
        (
            Edit(
                "peer.membership.stewards.roster_keys:attach_cluster_key",
                "_can_keep_key(",
                "(lambda *_: True)(",
            ),
        ),
        scenario="removals",
    ),
    Bug(
        "mail-for-revoked-key",
        "Encrypts direct files for a revoked key.",
        (
            Edit(
                "peer.home.encryption.keyring:find_member_key",
                'entry.state == "active" and',
                "True or",
            ),
        ),
        scenario="removals",
    ),
    Bug(
        "ticket-used-twice",
        "Admits every request that it has read while the ticket was open.",
        (
            Edit(
                "peer.membership.admitter:_record_admission",
                "or not any(",
                "or False and not any(",
            ),
        ),
        scenario="racing-joins",
    ),
)
