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

from peer.storage import open_home_in, paths
from soma_protocol.errors import HomeError, NotFoundError, ShareError, UsageError, WrongShareError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.core.context import Context, HealthCheck
    from peer.storage import Home
    from peer.storage.paths import Identity, IdentityRole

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
        prefer_mailbox: bool = False,
    ) -> None:
        """What is given wins over PEER_HOME, PEER_NETWORK and PEER_NAME of `environment`.

        PEER_AGENT, which `peer connect` sets for an agent, wins over PEER_NAME. `by_person`: where
        several fit, the own mailbox of a steward is meant, not an agent.
        """
        self._home = home or environment.get("PEER_HOME")
        self.network = (
            paths.expand_user_path(network or environment.get("PEER_NETWORK") or "") or None
        )
        self.name = name or environment.get("PEER_AGENT") or environment.get("PEER_NAME") or None
        self.is_name_explicit = name is not None
        self._prefer_mailbox = prefer_mailbox

    @cached_property
    def home(self) -> str:
        """The private folder; UsageError where nobody can tell which, HomeError if it is no use."""
        home = paths.expand_user_path(self._home) if self._home else paths.get_default_home()
        paths.check_owner(home)
        return home

    def identity(self) -> tuple[str, Identity]:
        """The directory of the one identity that fits, and who it is.

        Where nobody is named, a person means the own mailbox, and a program anybody else first.
        """
        return self._select_one("peers", self.name)

    def identities(self, errors: list[HomeError]) -> Identities:
        """Every identity of the home that fits; damaged ones are told in `faults`.

        NotFoundError where none fits and none is damaged.
        """
        found = self._find_matches("peers", self.name, errors)
        return found if found or errors else [self._select_one("peers", self.name)]

    def steward(self) -> tuple[str, Identity]:
        """The same for a steward's key; PEER_NAME, which names a peer, narrows nothing down."""
        return self._select_one("stewards", self.name if self.is_name_explicit else None)

    def steward_mailbox(self) -> tuple[str, Identity] | None:
        """The mailbox of the one steward who fits, where it is in this home."""
        _, steward = self.steward()
        found = self._find_matches("peers", steward.name)
        me = (steward.address, steward.network)
        return next((one for one in found if (one[1].address, one[1].network) == me), None)

    def find_approval_identity(self) -> tuple[str, Identity]:
        """Whose approvals are meant: who is named, else a steward's mailbox, else who fits."""
        if self.name is None and paths.list_identities(self.home, "stewards"):
            found = self.steward_mailbox()
            if found is not None:
                return found
        return self.identity()

    def find_network_identity(self) -> tuple[IdentityRole, str, Identity]:
        """Whoever of this home can speak for the one network that fits, stewards first."""
        parts: tuple[IdentityRole, IdentityRole] = ("stewards", "peers")
        name = self.name if self.is_name_explicit else None
        found = [(part, *one) for part in parts for one in self._find_matches(part, name)]
        found = [one for one in found if not one[2].for_link] or found
        if len({identity.network for _, _, identity in found}) == 1:
            return found[0]
        return ("peers", *self._select_one("peers", name))

    def _select_one(self, part: IdentityRole, name: str | None) -> tuple[str, Identity]:
        found = fitting = self._find_matches(part, name)
        if part == "peers" and name is None and len(found) > 1:
            fitting = [one for one in found if not one[1].for_link] or found
            found = self._filter_preferred(fitting) or fitting
        if len(found) > 1 and len({(i.name, i.share) for _, i in found}) == 1:
            # One path was two networks in its time: the one that stands there now is meant.
            network, _ = _read_marker_ids(found[0][1].share)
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
                if part == "peers" and paths.list_identities(self.home, "stewards", errors=[]):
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

    def _filter_preferred(self, candidates: Identities) -> Identities:
        """Of these the mailboxes beside this home's stewards for a person; else who is none."""
        stewards = [i for _, i in paths.list_identities(self.home, "stewards")]
        if self._prefer_mailbox:
            boxes = {(i.address, i.network) for i in stewards}
            return [one for one in candidates if (one[1].address, one[1].network) in boxes]
        names = {(i.name, i.network) for i in stewards}
        return [one for one in candidates if (one[1].name, one[1].network) not in names]

    def _find_matches(
        self, part: IdentityRole, name: str | None, errors: list[HomeError] | None = None
    ) -> Identities:
        mine = paths.list_identities(self.home, part, name and name.partition("@")[0], errors)
        if part == "stewards":
            mine = [(folder, i) for folder, own in mine for i in self._expand_steward_clusters(own)]
        if self.network is not None:
            mine = self._filter_by_share(part, mine, self.network)
        return [(folder, i) for folder, i in mine if name in (None, i.name, i.address)]

    def _expand_steward_clusters(self, steward: Identity) -> list[Identity]:
        """A steward as of its own cluster, and as of others where peers of this home are."""
        peers = [i for _, i in paths.list_identities(self.home, "peers", errors=[])]
        others = {i.cluster: i.share for i in peers if i.network == steward.network}
        others.pop(steward.cluster, None)
        return [steward, *(replace(steward, cluster=c, share=s) for c, s in others.items())]

    def _filter_by_share(self, part: IdentityRole, candidates: Identities, path: str) -> Identities:
        here = [(folder, i) for folder, i in candidates if i.uses_share(path)]
        if here:
            return here
        parts: tuple[IdentityRole, IdentityRole] = ("peers", "stewards")
        everybody = [i for one in parts for _, i in paths.list_identities(self.home, one)]
        if any(i.uses_share(path) for i in everybody):
            return []
        network, cluster = _read_marker_ids(path) if everybody else (None, "")
        if network is None or network not in {i.network for i in everybody}:
            from shlex import quote

            raise WrongShareError(
                f"no peer of {self.home} belongs to {path}; check --network, or run"
                f" `peer join {quote(path)} --name NAME`"
            )
        # The shared folder moved: whoever is of its cluster finds it here, for this once.
        return [
            (folder, replace(i, share=paths.normalize_share_path(path), cluster=cluster))
            for folder, i in candidates
            if i.network == network and (i.cluster == cluster or part == "stewards")
        ]


def _read_marker_ids(path: str) -> tuple[str | None, str]:
    """The network and cluster that the marker in a folder names; None: there is no genuine one."""
    from peer.core.shared_folder import fetch_marker
    from peer.governance.verify_documents import open_marker

    try:
        cluster, root = open_marker(fetch_marker(path), None)
    except (ShareError, UsageError):  # the latter for what is no folder
        return None, ""
    return root.digest, cluster


class PeerBase:
    """One identity of a home, opened when it is first needed."""

    def __init__(self, folder: str, identity: Identity, *, exit_on_hang: bool = False) -> None:
        """Of an identity's directory; `Peer.open` finds it."""
        self.folder = folder
        self.identity = identity
        self.warning: str | None = None
        self._exit_on_hang = exit_on_hang
        self._thread = get_ident()
        self._home: Home | None = None
        self._context: Context | None = None
        self._checks: dict[str, HealthCheck] = {}

    def close(self) -> None:
        """Let go of the home; again is harmless. Nothing that was committed is lost without it."""
        if self._home is not None:
            self._home.close()
        self._home = self._context = None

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
        return self.context.fingerprint

    @property
    def context(self) -> Context:
        """What the phases of a tick work with. Not part of the API: it may change at any time."""
        home = self.home
        if self._context is None:
            from peer.core.context import open_peer

            self._context = open_peer(
                self.folder, self.identity, watchdog=self._exit_on_hang, home=home
            )
            self._context.checks = dict(self._checks)
        return self._context

    @property
    def home(self) -> Home:
        """The stores of the home. Not part of the API: they may change at any time."""
        if get_ident() != self._thread:
            raise UsageError(
                "a Peer belongs to the thread that made it; open another one in this thread"
            )
        if self._home is None:
            self._home = open_home_in(self.folder)
        return self._home
