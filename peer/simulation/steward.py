"""The human with the key: the product's own signing, with its documents in memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from peer.simulation.chance import Chance
from peer.simulation.drive import Step, View
from peer.simulation.ledger import Ledger
from peer.simulation.machine import VirtualClock
from peer.stewards import create_network
from peer.stewards.admission import admit
from peer.stewards.charter_toml import Draft
from peer.stewards.charters import newest_charter, sign_draft
from peer.stewards.halts import halt, resume
from peer.stewards.signing import Signing, newest_roster
from peer.storage.paths import Identity
from protocol import canonical
from protocol.encryption import opener_of
from protocol.errors import HumanNeededError, NotFoundError, ShareError, UsageError
from protocol.governance import authority
from protocol.governance.authority import StewardDocument
from protocol.governance.documents import (
    Charter,
    Decision,
    Linked,
    Member,
    MemberKey,
    Roster,
    Votable,
)
from protocol.signing import Signer, fingerprint, show_fingerprint
from registry import layout
from registry.faulty import Killed

NAME = "kay"
yes_ms = 7 * 24 * 3_600_000  # how long a yes permits something


class MemoryDocuments:
    """Documents in memory. Whatever is kept was signed, and the ledger knows it."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._kept: dict[str, bytes] = {}
        self.step: Step | None = None

    def keep(self, document: StewardDocument) -> None:
        """See `SignedDocuments.keep`."""
        if self.step is not None:
            self.step("before", "keep", document.digest[:8], document.data)
        self._kept[document.digest] = document.data
        self._ledger.signed[document.digest] = document.data
        if self.step is not None:
            self.step("after", "keep", document.digest[:8], document.data)

    def everything(self) -> list[bytes]:
        """See `SignedDocuments.everything`."""
        return list(self._kept.values())


class Steward:
    """What the steward does. False: the drive refused, or the process died; another day, then."""

    def __init__(
        self, view: View, clock: VirtualClock, ledger: Ledger, cluster: str, seed: int
    ) -> None:
        chance = Chance(seed, "steward")
        signer = Signer(chance.draw(32))
        self.view = view
        self.archive = MemoryDocuments(ledger)
        first = authority.sign_document(
            create_network.first_root(NAME, signer, clock.wall_ms()), "", signer
        )
        create_network.lay_out(view, self.archive, cluster, first, signer, clock.wall_ms())
        self.marker = view.sees(layout.MARKER)  # put back where it was taken away
        self.network = authority.open_root(first).digest
        self.asked = False  # whether a charter ever wanted a yes to anything
        self._said: set[tuple[str, str]] = set()  # (hash, address) decided on
        self.signing = Signing(
            home="",
            identity=Identity(
                name=NAME, cluster=cluster, network=self.network, share="memory", key=signer.key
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

        view.wrote = placed

    @contextmanager
    def watched(self, step: Step) -> Iterator[None]:
        """Tell of every step of what is done in the block; it may die there."""
        self.view.step = self.archive.step = step
        try:
            yield
        finally:
            self.view.step = self.archive.step = None

    def found(
        self, members: Mapping[str, Signer], roles: Mapping[str, str], roots: Mapping[str, str]
    ) -> None:
        """The first roster with members: name → key, and the roles that some of them have.

        `roots` are those of linked clusters.
        """
        linked = tuple(Linked(cluster=one, root=root) for one, root in sorted(roots.items()))
        before = newest_roster(self.signing)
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
                        keys=(MemberKey(key=one.key, encryption=opener_of(one).key),),
                        roles=(roles[name],) if name in roles else (),
                    )
                    for name, one in sorted(members.items())
                ),
                linked=linked or None,
            )
        )

    def admit(self, name: str, signer: Signer, *, reuse: bool = False) -> bool:
        """Admit whoever proved to be `name` by the fingerprint of its key, told face to face."""
        shown = show_fingerprint(fingerprint(signer.public))
        return self._try(
            lambda: admit(self.signing, name, shown, reuse=reuse, confirm=lambda _: False)
        )

    def halt(self, scope: str) -> bool:
        """Halt everybody in a scope."""
        return self._try(lambda: halt(self.signing, scope, "a drill"))

    def resume(self, scope: str) -> bool:
        """Lift every halt within a scope."""
        return self._try(lambda: resume(self.signing, scope))

    def rule(self, **parts: Any) -> bool:
        """Sign a charter that says this and otherwise what the newest one says."""
        self.asked |= bool(parts.get("policy"))
        return self._try(lambda: self._sign_charter(newest_charter(self.signing, "*"), **parts))

    def _sign_charter(self, before: StewardDocument | None, **parts: Any) -> None:
        said = {name: getattr(before.body, name) for name in Draft().parts} if before else {}
        sign_draft(self.signing, "*", Draft(**(said | parts)))

    def let_vote(self, key: str) -> bool:
        """The members of the newest roster may agree on the value of a key; and on others still."""
        cluster = self.signing.identity.cluster

        def act() -> None:
            roster, before = newest_roster(self.signing).number, newest_charter(self.signing, "*")
            votable = before.body.votable if before and isinstance(before.body, Charter) else ()
            others = tuple(one for one in votable if one.key != key)
            self._sign_charter(
                before, votable=(*others, Votable(key=key, cluster=cluster, roster=roster))
            )

        return self._try(act)

    def decide(self, of: str, address: str, *, yes: bool) -> bool:
        """Say yes or no to what somebody shows; where that was said before, it is placed again."""
        if (of, address) in self._said:
            return self._try(self.signing.put_back)
        now = self.signing.clock.wall_ms()
        body = Decision(
            network=self.network,
            decision="approve" if yes else "deny",
            scope=address,
            of=of,
            salt=canonical.b32(self.signing.entropy.draw(16)),
            at=now,
            until=now + yes_ms if yes else None,
        )
        done = self._try(lambda: self.signing.sign(body))
        if done:
            self._said.add((of, address))
        return done

    def _try(self, act: Callable[[], object]) -> bool:
        try:
            act()
        except (ShareError, HumanNeededError, NotFoundError, UsageError, Killed):
            return False
        return True
