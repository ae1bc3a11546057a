"""The human with the key: the product's own signing, with its documents in memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from peer.simulation.drive import DriveView, StepHook
from peer.simulation.faulty_share import Killed
from peer.simulation.ledger import Ledger
from peer.simulation.machine import VirtualClock
from peer.simulation.rng import SeededRng
from peer.stewards import create_network
from peer.stewards.admission import admit_peer
from peer.stewards.charter_toml import CharterDraft
from peer.stewards.charters import get_base_charter, sign_draft
from peer.stewards.halts import sign_halt, sign_resume
from peer.stewards.signing import SigningSession, load_current_roster
from peer.storage.paths import Identity
from soma_protocol import canonical
from soma_protocol.encryption import derive_decryption_key
from soma_protocol.errors import HumanNeededError, NotFoundError, ShareError, UsageError
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    Charter,
    Decision,
    LinkedCluster,
    Member,
    MemberKey,
    Roster,
    VotableKey,
)
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.signing import Signer, compute_fingerprint, format_fingerprint
from soma_registry import layout

STEWARD_NAME = "kay"
APPROVAL_TTL_MS = 7 * 24 * 3_600_000  # how long a yes permits something


class MemoryDocuments:
    """Documents in memory. Whatever is kept was signed, and the ledger knows it."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._documents: dict[str, bytes] = {}
        self.step: StepHook | None = None

    def store(self, document: StewardDocument) -> None:
        """See `SignedDocuments.keep`."""
        if self.step is not None:
            self.step("before", "keep", document.digest[:8], document.data)
        self._documents[document.digest] = document.data
        self._ledger.signed[document.digest] = document.data
        if self.step is not None:
            self.step("after", "keep", document.digest[:8], document.data)

    def read_all(self) -> list[bytes]:
        """See `SignedDocuments.everything`."""
        return list(self._documents.values())


class SimulatedSteward:
    """What the steward does. False: the drive refused, or the process died; another day, then."""

    def __init__(
        self, view: DriveView, clock: VirtualClock, ledger: Ledger, cluster: str, seed: int
    ) -> None:
        chance = SeededRng(seed, "steward")
        signer = Signer(chance.random_bytes(32))
        self.view = view
        self.archive = MemoryDocuments(ledger)
        first = verify.sign_document(
            create_network.build_first_root(STEWARD_NAME, signer, clock.wall_ms()), "", signer
        )
        create_network.initialize_share(view, self.archive, cluster, first, signer, clock.wall_ms())
        self.marker = view.peek_file(layout.MARKER)  # put back where it was taken away
        self.network = verify.verify_first_root(first).digest
        self.has_required_approval = False  # whether a charter ever wanted a yes to anything
        self._decided: set[tuple[str, str]] = set()  # (hash, address) decided on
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
            entropy=chance,
        )

        def placed(path: str, data: bytes) -> None:
            # Whatever was placed is signed, also where the process died before it was kept.
            if path != layout.MARKER:
                ledger.signed[canonical.decode(data)["head"]["signed"]["hash"]] = data

        view.on_write = placed

    @contextmanager
    def observe_steps(self, step: StepHook) -> Iterator[None]:
        """Tell of every step of what is done in the block; it may die there."""
        self.view.step = self.archive.step = step
        try:
            yield
        finally:
            self.view.step = self.archive.step = None

    def sign_first_roster(
        self, members: Mapping[str, Signer], roles: Mapping[str, str], roots: Mapping[str, str]
    ) -> None:
        """The first roster with members: name → key, and the roles that some of them have.

        `roots` are those of linked clusters.
        """
        linked = tuple(LinkedCluster(cluster=one, root=root) for one, root in sorted(roots.items()))
        before = load_current_roster(self.signing)
        self.signing.sign(
            Roster(
                network=self.network,
                cluster=self.signing.identity.cluster,
                version=before.number + 1,
                prev=before.digest,
                at=self.signing.clock.wall_ms(),
                members=tuple(
                    Member(
                        name=name,
                        keys=(MemberKey(key=one.key, encryption=derive_decryption_key(one).key),),
                        roles=(roles[name],) if name in roles else (),
                    )
                    for name, one in sorted(members.items())
                ),
                linked=linked or None,
            )
        )

    def admit(self, name: str, signer: Signer, *, reuse: bool = False) -> bool:
        """Admit whoever proved to be `name` by the fingerprint of its key, told face to face."""
        shown = format_fingerprint(compute_fingerprint(signer.public))
        return self._attempt(
            lambda: admit_peer(self.signing, name, shown, reuse=reuse, confirm=lambda _: False)
        )

    def halt(self, scope: str) -> bool:
        """Halt everybody in a scope."""
        return self._attempt(lambda: sign_halt(self.signing, scope, "a drill"))

    def resume(self, scope: str) -> bool:
        """Lift every halt within a scope."""
        return self._attempt(lambda: sign_resume(self.signing, scope))

    def amend_charter(self, **parts: Any) -> bool:
        """Sign a charter that says this and otherwise what the newest one says."""
        self.has_required_approval |= bool(parts.get("policy"))
        return self._attempt(
            lambda: self._sign_charter(get_base_charter(self.signing, "*"), **parts)
        )

    def _sign_charter(self, before: StewardDocument | None, **parts: Any) -> None:
        said = (
            {name: getattr(before.body, name) for name in CharterDraft().sections} if before else {}
        )
        sign_draft(self.signing, "*", CharterDraft(**(said | parts)))

    def allow_voting(self, key: str) -> bool:
        """The members of the newest roster may agree on the value of a key; and on others still."""
        cluster = self.signing.identity.cluster

        def act() -> None:
            roster = load_current_roster(self.signing).number
            before = get_base_charter(self.signing, "*")
            votable = before.body.votable if before and isinstance(before.body, Charter) else ()
            others = tuple(one for one in votable if one.key != key)
            self._sign_charter(
                before, votable=(*others, VotableKey(key=key, cluster=cluster, roster=roster))
            )

        return self._attempt(act)

    def decide(self, request_hash: str, address: str, *, approve: bool) -> bool:
        """Say yes or no to what somebody shows; where that was said before, it is placed again."""
        if (request_hash, address) in self._decided:
            return self._attempt(self.signing.restore_missing)
        now = self.signing.clock.wall_ms()
        body = Decision(
            network=self.network,
            decision="approve" if approve else "deny",
            scope=address,
            of=request_hash,
            salt=canonical.encode_base32(self.signing.entropy.random_bytes(16)),
            at=now,
            until=now + APPROVAL_TTL_MS if approve else None,
        )
        done = self._attempt(lambda: self.signing.sign(body))
        if done:
            self._decided.add((request_hash, address))
        return done

    def _attempt(self, act: Callable[[], object]) -> bool:
        try:
            act()
        except (ShareError, HumanNeededError, NotFoundError, UsageError, Killed):
            return False
        return True
