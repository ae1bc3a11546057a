"""The simulated steward, which uses the real signing code with an in-memory archive."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

from peer.home.storage.paths import Identity
from peer.membership.stewards import create_network
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.charter_toml import CharterDraft
from peer.membership.stewards.charters import get_base_charter, sign_draft
from peer.membership.stewards.delegation import revoke_key
from peer.membership.stewards.halts import sign_halt, sign_resume
from peer.membership.stewards.key_rotation import rotate_cluster_key
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.tickets import issue_ticket
from peer.trust.governance.ticket_codes import TicketCode
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, NotFoundError, ShareError, UsageError
from soma_protocol.file_encryption import derive_decryption_key
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    Decision,
    LinkedCluster,
    Member,
    MemberKey,
    Roster,
)
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.signing import Signer, compute_fingerprint, format_fingerprint
from soma_registry import layout
from tests.simulation.simulator.drive import DriveView, Killed, StepHook
from tests.simulation.simulator.ledger import PRIVATE_TEXT, Ledger
from tests.simulation.simulator.machine import VirtualClock
from tests.simulation.simulator.rng import SeededRng
from tests.support.governance.rosters import load_current_roster

STEWARD_NAME = "kay"
APPROVAL_TTL_MS = 7 * 24 * 3_600_000
_EXPECTED_FAILURES = (ShareError, HumanNeededError, NotFoundError, UsageError, Killed)


class MemoryDocuments:
    """An in-memory archive of signed steward documents that also records them for checkers."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._documents: dict[str, bytes] = {}
        self.step: StepHook | None = None

    def store(self, document: StewardDocument) -> None:
        """Archive a signed document; a simulated crash may occur just before or after."""
        if self.step is not None:
            self.step("before", "keep", document.hash[:8], document.data)
        path = layout.document_path(document.type, document.number, document.hash)
        self._documents[path] = document.data
        self._ledger.signed[document.hash] = document.data
        if self.step is not None:
            self.step("after", "keep", document.hash[:8], document.data)

    def read_all(self) -> list[bytes]:
        """Return the bytes of every archived document."""
        return list(self._documents.values())


class SimulatedSteward:
    """The steward of a simulated cluster; creating one also creates the network.

    Its commands return False if the drive failed, the command was refused or the process was
    killed, in which case the caller may retry later.

    Attributes:
        marker: The content of NETWORK.json, kept so that it can be restored.
        has_required_approval: Whether any charter so far has had an approval policy.
    """

    def __init__(
        self,
        view: DriveView,
        clock: VirtualClock,
        ledger: Ledger,
        cluster: str,
        seed: int,
        *,
        encrypted: bool,
    ) -> None:
        rng = SeededRng(seed, "steward")
        signer = Signer(rng.random_bytes(32))
        self.view = view
        self.archive = MemoryDocuments(ledger)
        root = create_network.build_first_root(
            STEWARD_NAME, signer, clock.wall_ms(), encrypted=encrypted
        )
        first_root = verify.sign_document(root, "", signer)
        create_network.initialize_share(
            view, self.archive, cluster, first_root, signer, clock.wall_ms()
        )
        self.marker = view.peek_file(layout.MARKER)
        self.network = verify.verify_first_root(first_root).hash
        self.has_required_approval = False
        self._decided: set[tuple[str, str]] = set()  # (request hash, requester)
        self.signing = SigningSession(
            home="",
            identity=Identity(
                name=STEWARD_NAME,
                cluster=cluster,
                network=self.network,
                share="memory",
                key=signer.key,
            ),
            archive=self.archive,
            share=view,
            clock=clock,
            unlock=lambda: signer,
            entropy=rng,
        )

        def record_signed(path: str, data: bytes) -> None:
            # A written document counts as signed even if the process died before archiving it.
            if path != layout.MARKER:
                ledger.signed[canonical.decode(data)["head"]["signed"]["hash"]] = data

        view.on_write = record_signed

    @contextmanager
    def observe_steps(self, step: StepHook) -> Iterator[None]:
        """Let a callback crash the steward's commands partway while this context is active."""
        self.view.step = self.archive.step = step
        try:
            yield
        finally:
            self.view.step = self.archive.step = None

    def sign_first_roster(
        self,
        members: Mapping[str, Signer],
        roles: Mapping[str, tuple[str, ...]],
        roots: Mapping[str, str],
    ) -> None:
        """Sign the first roster that has members.

        Args:
            members: The key of each member, by name.
            roles: The roles of each member that has any, by name.
            roots: The root fingerprint of each linked cluster.
        """
        linked = tuple(
            LinkedCluster(cluster=cluster, root=root) for cluster, root in sorted(roots.items())
        )
        previous = load_current_roster(self.signing)
        self.signing.sign(
            Roster(
                network=self.network,
                cluster=self.signing.identity.cluster,
                version=previous.number + 1,
                prev=previous.hash,
                at=self.signing.clock.wall_ms(),
                members=tuple(
                    Member(
                        name=name,
                        keys=(
                            MemberKey(key=signer.key, encryption=derive_decryption_key(signer).key),
                        ),
                        roles=roles.get(name, ()),
                    )
                    for name, signer in sorted(members.items())
                ),
                linked=linked or None,
            )
        )

    def admit(self, name: str, signer: Signer, *, reuse: bool = False) -> bool:
        """Admit a peer to the roster, if the key that it published matches its real key.

        Args:
            name: The peer's short name.
            signer: The peer's real key.
            reuse: Whether the peer replaces an earlier holder of the name.
        """
        fingerprint = format_fingerprint(compute_fingerprint(signer.public))
        return self._attempt(
            lambda: admit_peer(
                self.signing, name, fingerprint, reuse=reuse, confirm=lambda _: False
            )
        )

    def invite(self, name: str, admitter: str, ttl_ms: int) -> TicketCode | None:
        """Sign a ticket on which a member decides, and return its code, or None on failure."""
        with suppress(*_EXPECTED_FAILURES):
            return issue_ticket(self.signing, name, ttl_ms, admitter=admitter)
        return None

    def revoke(self, key: str) -> bool:
        """Revoke a member's key, and then replace the cluster key."""
        cluster = self.signing.identity.cluster
        return self._attempt(lambda: revoke_key(self.signing, key, cluster, PRIVATE_TEXT))

    def rotate_key(self) -> bool:
        """Sign a roster with a fresh cluster key."""
        return self._attempt(lambda: rotate_cluster_key(self.signing))

    def halt(self, scope: str) -> bool:
        """Sign a halt order for all peers in a scope; return whether that succeeded."""
        return self._attempt(lambda: sign_halt(self.signing, scope, PRIVATE_TEXT))

    def resume(self, scope: str) -> bool:
        """Lift every halt within a scope; return whether that succeeded."""
        return self._attempt(lambda: sign_resume(self.signing, scope))

    def amend_charter(self, **parts: Any) -> bool:
        """Sign a charter that replaces the given sections and keeps the current other ones."""
        self.has_required_approval |= bool(parts.get("policy"))
        return self._attempt(
            lambda: self._sign_charter(get_base_charter(self.signing, "*"), **parts)
        )

    def _sign_charter(self, current: StewardDocument | None, **parts: Any) -> None:
        sections = (
            {name: getattr(current.body, name) for name in CharterDraft().sections}
            if current
            else {}
        )
        sign_draft(self.signing, "*", CharterDraft(**(sections | parts)))

    def decide(self, request_hash: str, address: str, *, approve: bool) -> bool:
        """Approve or deny a peer's approval request, as the simulated steward.

        If the request was already decided, any missing documents are restored instead.

        Args:
            request_hash: The hash that identifies the request.
            address: The requester's full address.
            approve: True to approve, False to deny.
        """
        if (request_hash, address) in self._decided:
            return self._attempt(self.signing.restore_missing)
        now_ms = self.signing.clock.wall_ms()
        body = Decision(
            network=self.network,
            decision="approve" if approve else "deny",
            scope=address,
            subject=request_hash,
            salt=canonical.encode_base32(self.signing.entropy.random_bytes(16)),
            at=now_ms,
            until=now_ms + APPROVAL_TTL_MS if approve else None,
        )
        succeeded = self._attempt(lambda: self.signing.sign(body))
        if succeeded:
            self._decided.add((request_hash, address))
        return succeeded

    def _attempt(self, command: Callable[[], object]) -> bool:
        try:
            command()
        except _EXPECTED_FAILURES:
            return False
        return True
