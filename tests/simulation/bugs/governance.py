"""Planted bugs in governance: halts, resumes and the authority of steward documents."""

from __future__ import annotations

from tests.simulation.bugs import Bug, Constant, Edit

BUGS = (
    Bug(
        "tick-ignores-halt",
        "Checks for withheld orders before acting, but not for halts.",
        (
            Edit(
                "peer.trust.governance.authorization:Authorization.may_act",
                "and not self.halts and",
                "and",
            ),
        ),
    ),
    Bug(
        "send-ignores-halt",
        "Lets `send` ignore halts.",
        (
            Edit(
                "peer.bus.mail.send:check_may_send",
                "if authorization.halted:",
                "if authorization.halted and not authorization.member:",
            ),
        ),
    ),
    Bug(
        "failed-write-hides-halt",
        "Makes `send` create its folders before reading orders, so a failed write hides a halt.",
        (
            Edit(
                "peer.bus.mail.reachability:refresh_if_reachable",
                "        refresh.refresh_documents(",
                "        peer.share.make_folder(f'peers/{peer.name}/inbox')\n"
                "        refresh.refresh_documents(",
            ),
        ),
        scenario="full-drive",
    ),
    Bug(
        "global-halt-ignored",
        "Ignores halts that apply to all peers.",
        (
            Edit(
                "soma_protocol.governance.documents:is_in_scope",
                'return scope in ("*", address, cluster)',
                "return scope in (address, cluster)",
            ),
        ),
    ),
    Bug(
        "resume-lifts-all-halts",
        "Lets a resume order lift every halt instead of those that it names.",
        (
            Edit(
                "soma_protocol.governance.documents:find_active_halts",
                "for digest in order.lifts",
                "for digest in orders",
            ),
            Edit(
                "soma_protocol.governance.documents:find_active_halts",
                "if digest in orders and scope_contains(order.scope, orders[digest].scope)",
                "if digest in orders",
            ),
        ),
    ),
    Bug(
        "orders-read-once",
        "Reads orders only when the process starts.",
        (Constant("peer.home.local_peer:POLL_THROTTLE_MS", 10**12),),
    ),
    Bug(
        "deleting-file-lifts-halt",
        "Ends a halt when its file is removed from the shared folder.",
        (
            Edit(
                "peer.trust.governance.refresh:read_shared_documents",
                "    problems: list[str] = []\n",
                "    from soma_protocol.governance.documents import ORDER\n"
                "    with peer.home.transaction():\n"
                "        paths = steward_documents.list_document_paths(peer.share, 4096, str)\n"
                "        for stored in peer.home.documents.list_by_type(ORDER):\n"
                "            if layout.document_path(stored.type, 0, stored.hash) not in paths:\n"
                "                sql = 'DELETE FROM document WHERE hash = ?'\n"
                "                peer.home.db.write(sql, stored.hash)\n"
                "    problems: list[str] = []\n",
            ),
        ),
        scenario="hidden-orders",
    ),
    Bug(
        "hidden-order-ignored",
        "Reports a withheld order but continues to act.",
        (
            Edit(
                "peer.trust.governance.authorization:_compute_authorization",
                "if is_binding_withheld_order(stored, peer.address, effective.trust)",
                "if False",
            ),
        ),
    ),
    Bug(
        "archived-before-published",
        "Archives a signed document before publishing it, and never republishes archived ones.",
        (
            Edit(
                "peer.membership.stewards.signing:SigningSession.publish",
                "        self.publish_if_reachable(",
                "        self.archive.store(document)\n        self.publish_if_reachable(",
            ),
            Edit(
                "peer.membership.stewards.signing:SigningSession.restore_missing",
                "        documents = self.load_catalog()",
                "        return\n        documents = self.load_catalog()",
            ),
        ),
        scenario="partial-signing",
    ),
    Bug(
        "announced-documents-ignored",
        "Ignores the signed document heads in heartbeats.",
        (
            Edit(
                "peer.trust.governance.withheld:find_unknown_heads",
                "return list(unknown.values())",
                "return []",
            ),
        ),
    ),
    Bug(
        "unsigned-head-accepted",
        "Trusts the document heads in a heartbeat because the heartbeat is signed.",
        (
            Edit(
                "peer.trust.governance.withheld:_verify_head",
                "    return verify_announced_head(",
                "    from soma_protocol import wire\n"
                "    from soma_protocol.governance.documents import DocumentHead\n"
                "    return wire.trusted(DocumentHead, value['signed'])\n"
                "    return verify_announced_head(",
            ),
        ),
    ),
    Bug(
        "steward-role-not-checked",
        "Checks that a steward document is signed, but not that the signer is a steward.",
        (
            Edit(
                "soma_protocol.governance.trust:Trust._valid_keys",
                "granted = grant.keys & keys",
                "granted = keys",
            ),
        ),
    ),
    Bug(
        "steward-signature-not-checked",
        "Compares a steward document's keys with the root without verifying the signatures.",
        (
            Edit(
                "soma_protocol.governance.verify:_verify_signatures_and_head",
                "if not envelope.all_signatures_valid():",
                "if not keys:",
            ),
            Edit(
                "soma_protocol.governance.verify:_verify_head_signatures",
                "if not envelope.all_signatures_valid():",
                "if not keys:",
            ),
        ),
    ),
    Bug(
        "self-signed-root-accepted",
        "Accepts a new root that only its own stewards signed.",
        (
            Edit(
                "soma_protocol.governance.verify:_verify_next_root",
                'if trust.find_grant("root", "*", document.keys) is None:',
                "if not document.keys:",
            ),
        ),
        scenario="steward-impersonation",
    ),
    Bug(
        "decision-signer-not-checked",
        "Accepts a decision without checking that its signer may approve requests.",
        (
            Edit(
                "soma_protocol.governance.trust:Trust._valid_keys",
                "granted = grant.keys & keys",
                'granted = keys if grant.role == "approval" else grant.keys & keys',
            ),
        ),
        scenario="steward-impersonation",
    ),
    Bug(
        "revocation-signer-not-checked",
        "Accepts a revocation without checking that its signer may revoke keys.",
        (
            Edit(
                "soma_protocol.governance.trust:Trust._valid_keys",
                "granted = grant.keys & keys",
                'granted = keys if grant.role == "revocation" else grant.keys & keys',
            ),
        ),
        scenario="steward-impersonation",
    ),
)
