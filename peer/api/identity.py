"""What every part of the API stands on: which identity is meant, its home, and what runs it.

Rules for who names some of home, share and identity, or none: where only one identity fits it need
not be named; where a name is in several clusters, `name@cluster` or the shared folder says which. A
steward's key signs for every cluster of its network, and means its own unless one is named. A
shared folder is known by its path or, when it moved, by the network and cluster that its marker
names; any other folder was never bound to this home and is refused, never used. Not here: what the
shared folder says now (that is for whoever uses it).
"""

from __future__ import annotations

from _thread import get_ident
from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING

from peer.storage import home_in, paths
from protocol.errors import HomeError, NotFoundError, ShareError, UsageError, WrongShareError
from protocol.records import replace

if TYPE_CHECKING:
    from peer.core.context import Context, Look
    from peer.storage import Home
    from peer.storage.paths import Identity, Part

Identities = list[tuple[str, "Identity"]]


class Locator:
    """A home, a shared folder and a name, as far as given; the environment names the rest."""

    def __init__(
        self,
        *,
        home: str | None = None,
        network: str | None = None,
        name: str | None = None,
        environment: Mapping[str, str],
        by_person: bool = False,
    ) -> None:
        """What is given wins over PEER_HOME, PEER_NETWORK and PEER_NAME of `environment`.

        PEER_AGENT, which `peer connect` sets for an agent, wins over PEER_NAME. `by_person`: where
        several fit, the own mailbox of a steward is meant, not an agent.
        """
        self._home = home or environment.get("PEER_HOME")
        self.network = paths.expanded(network or environment.get("PEER_NETWORK") or "") or None
        self.name = name or environment.get("PEER_AGENT") or environment.get("PEER_NAME") or None
        self.name_typed = name is not None
        self._by_person = by_person

    @cached_property
    def home(self) -> str:
        """The private folder; UsageError where nobody can tell which, HomeError if it is no use."""
        home = paths.expanded(self._home) if self._home else paths.default_home()
        paths.check_owner(home)
        return home

    def identity(self) -> tuple[str, Identity]:
        """The directory of the one identity that fits, and who it is.

        Where nobody is named, a person means the own mailbox, and a program anybody else first.
        """
        return self._one("peers", self.name)

    def identities(self, faults: list[HomeError]) -> Identities:
        """Every identity of the home that fits; damaged ones are told in `faults`.

        NotFoundError where none fits and none is damaged.
        """
        found = self._fitting("peers", self.name, faults)
        return found if found or faults else [self._one("peers", self.name)]

    def steward(self) -> tuple[str, Identity]:
        """The same for a steward's key; PEER_NAME, which names a peer, narrows nothing down."""
        return self._one("stewards", self.name if self.name_typed else None)

    def steward_mailbox(self) -> tuple[str, Identity] | None:
        """The mailbox of the one steward who fits, where it is in this home."""
        _, steward = self.steward()
        found = self._fitting("peers", steward.name)
        me = (steward.address, steward.network)
        return next((one for one in found if (one[1].address, one[1].network) == me), None)

    def asker(self) -> tuple[str, Identity]:
        """Whose approvals are meant: who is named, else a steward's mailbox, else who fits."""
        if self.name is None and paths.identities(self.home, "stewards"):
            found = self.steward_mailbox()
            if found is not None:
                return found
        return self.identity()

    def anybody(self) -> tuple[Part, str, Identity]:
        """Whoever of this home can speak for the one network that fits, stewards first."""
        parts: tuple[Part, Part] = ("stewards", "peers")
        name = self.name if self.name_typed else None
        found = [(part, *one) for part in parts for one in self._fitting(part, name)]
        found = [one for one in found if not one[2].for_link] or found
        if len({identity.network for _, _, identity in found}) == 1:
            return found[0]
        return ("peers", *self._one("peers", name))

    def _one(self, part: Part, name: str | None) -> tuple[str, Identity]:
        found = fitting = self._fitting(part, name)
        if part == "peers" and name is None and len(found) > 1:
            fitting = [one for one in found if not one[1].for_link] or found
            found = self._likely(fitting) or fitting
        if len(found) > 1 and len({(i.name, i.share) for _, i in found}) == 1:
            # One path was two networks in its time: the one that stands there now is meant.
            network, _ = _marker_at(found[0][1].share)
            found = [one for one in found if one[1].network == network] or found
        if len({folder for folder, _ in found}) == 1:  # a steward's own cluster comes first
            return found[0]
        what = "steward's key" if part == "stewards" else "peer"
        if not found:
            of = f" {name}" if name else ""
            on = f" for {self.network}" if self.network else ""
            mend = "`peer join DIR --name NAME` creates one"
            if not (name or self.network):
                mend = "`peer init DIR` creates a network, `peer join DIR --code CODE` joins one"
                if part == "peers" and paths.identities(self.home, "stewards", faults=[]):
                    mend = (
                        "it has a steward's key alone: `peer charter waiting` lists what there is"
                        " to sign, `peer join DIR --name NAME` adds a peer"
                    )
            if part == "stewards":
                mend = (
                    "ask a steward to do this, or name the home that founded the network with"
                    " --home; `peer steward create DIR --name NAME` makes a key for one more"
                )
            raise NotFoundError(f"no {what}{of}{on} in {self.home}; {mend}")
        if len(names := sorted({i.name for _, i in found})) > 1:
            names = sorted({i.name for _, i in fitting})  # a person's mailbox may be meant, too
            raise UsageError(f"which {what}? name one with --as: {', '.join(names)}")
        if len(addresses := sorted({i.address for _, i in found})) > 1:
            raise UsageError(f"which {names[0]}? name one with --as: {', '.join(addresses)}")
        shares = ", ".join(i.share for _, i in found)
        raise UsageError(f"{names[0]} is in several networks; name one with --network: {shares}")

    def _likely(self, found: Identities) -> Identities:
        """Of these the mailboxes beside this home's stewards for a person; else who is none."""
        stewards = [i for _, i in paths.identities(self.home, "stewards")]
        if self._by_person:
            boxes = {(i.address, i.network) for i in stewards}
            return [one for one in found if (one[1].address, one[1].network) in boxes]
        names = {(i.name, i.network) for i in stewards}
        return [one for one in found if (one[1].name, one[1].network) not in names]

    def _fitting(
        self, part: Part, name: str | None, faults: list[HomeError] | None = None
    ) -> Identities:
        mine = paths.identities(self.home, part, name and name.partition("@")[0], faults)
        if part == "stewards":
            mine = [(folder, i) for folder, own in mine for i in self._signs_for(own)]
        if self.network is not None:
            mine = self._on_network(part, mine, self.network)
        return [(folder, i) for folder, i in mine if name in (None, i.name, i.address)]

    def _signs_for(self, steward: Identity) -> list[Identity]:
        """A steward as of its own cluster, and as of others where peers of this home are."""
        peers = [i for _, i in paths.identities(self.home, "peers", faults=[])]
        others = {i.cluster: i.share for i in peers if i.network == steward.network}
        others.pop(steward.cluster, None)
        return [steward, *(replace(steward, cluster=c, share=s) for c, s in others.items())]

    def _on_network(self, part: Part, mine: Identities, path: str) -> Identities:
        here = [(folder, i) for folder, i in mine if i.is_on(path)]
        if here:
            return here
        parts: tuple[Part, Part] = ("peers", "stewards")
        everybody = [i for one in parts for _, i in paths.identities(self.home, one)]
        if any(i.is_on(path) for i in everybody):
            return []
        network, cluster = _marker_at(path) if everybody else (None, "")
        if network is None or network not in {i.network for i in everybody}:
            from shlex import quote

            raise WrongShareError(
                f"no peer of {self.home} belongs to {path}; check --network, or run"
                f" `peer join {quote(path)} --name NAME`"
            )
        # The shared folder moved: whoever is of its cluster finds it here, for this once.
        return [
            (folder, replace(i, share=paths.full_path(path), cluster=cluster))
            for folder, i in mine
            if i.network == network and (i.cluster == cluster or part == "stewards")
        ]


def _marker_at(path: str) -> tuple[str | None, str]:
    """The network and cluster that the marker in a folder names; None: there is no genuine one."""
    from peer.core.share import fetch_marker
    from peer.governance.verify import open_marker

    try:
        cluster, root = open_marker(fetch_marker(path), None)
    except (ShareError, UsageError):  # the latter for what is no folder
        return None, ""
    return root.digest, cluster


class Opened:
    """One identity of a home, opened when it is first needed."""

    def __init__(self, folder: str, identity: Identity, *, ends_when_frozen: bool = False) -> None:
        """Of an identity's directory; `Peer.open` finds it."""
        self.folder = folder
        self.identity = identity
        self.warning: str | None = None
        self._ends_when_frozen = ends_when_frozen
        self._thread = get_ident()
        self._home: Home | None = None
        self._running: Context | None = None
        self._checks: dict[str, Look] = {}

    def close(self) -> None:
        """Let go of the home; again is harmless. Nothing that was committed is lost without it."""
        if self._home is not None:
            self._home.close()
        self._home = self._running = None

    @property
    def name(self) -> str:
        """The bare name."""
        return self.identity.name

    @property
    def address(self) -> str:
        """The full address, `name@cluster`."""
        return self.identity.address

    @property
    def fingerprint(self) -> str:
        """The fingerprint of the key, in groups as people compare it."""
        return self.running.fingerprint

    @property
    def running(self) -> Context:
        """What the phases of a tick work with. Not part of the API: it may change at any time."""
        home = self.home
        if self._running is None:
            from peer.core.context import open_peer

            self._running = open_peer(
                self.folder, self.identity, watched=self._ends_when_frozen, home=home
            )
            self._running.checks = dict(self._checks)
        return self._running

    @property
    def home(self) -> Home:
        """The stores of the home. Not part of the API: they may change at any time."""
        if get_ident() != self._thread:
            raise UsageError(
                "a Peer belongs to the thread that made it; open another one in this thread"
            )
        if self._home is None:
            self._home = home_in(self.folder)
        return self._home
