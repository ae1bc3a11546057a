"""Select one of the identities in a home.

`Locator` selects the identity from an optional home, shared folder and name:

- If only one identity matches, it does not have to be named.
- Among several peers, the default is no agent, and that of the steward whose key is in the home.
- If a name exists in several clusters, `name@cluster` or the shared folder selects one.
- A steward's key signs for every cluster of its network, and defaults to its own cluster.
- A shared folder is recognised by its path or, after a move, by the network and cluster in its
  marker. Any other folder does not belong to this home and is rejected.

The current content of the shared folder is not validated here.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import closing
from functools import cached_property
from typing import TYPE_CHECKING

from peer.home.agent_facts import find_host_folder, load_turn_origin
from peer.home.caller import RESTRICTED_VARIABLE, get_turn_path, refuse_restricted_action
from peer.home.storage import open_home_in, paths
from soma_protocol.errors import (
    HomeError,
    HumanNeededError,
    NotFoundError,
    ShareError,
    UsageError,
    WrongShareError,
)
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.home.storage.paths import Identity, IdentityRole

Identities = list[tuple[str, "Identity"]]


def _refuse_other_peer(turn_path: str, folder: str) -> None:
    """Keep an outsider's turn from acting as its owner or as a teammate (ORIGIN-2, ORIGIN-3)."""
    own = os.path.realpath(os.path.join(turn_path, os.pardir, os.pardir, os.pardir))
    if own != os.path.realpath(folder) and find_host_folder(own):
        with closing(open_home_in(own)) as home:
            if load_turn_origin(home).is_outsiders:
                raise HumanNeededError(
                    "a turn that serves an outsider acts only as its agent", "leave out --as"
                )


class Locator:
    """Selector of an identity by home, shared folder and name, with environment defaults."""

    def __init__(
        self,
        *,
        home: str | None = None,
        network: str | None = None,
        name: str | None = None,
        environment: Mapping[str, str],
    ) -> None:
        """Combine explicit arguments with the environment; arguments take precedence.

        Args:
            home: The home directory. Defaults to PEER_HOME.
            network: The path of the shared folder. Defaults to PEER_NETWORK.
            name: The peer's name or address. Defaults to PEER_AGENT, which is set for
                an agent, and then to PEER_NAME.
            environment: The environment variables.
        """
        self._home = home or environment.get("PEER_HOME")
        self.network = (
            paths.expand_user_path(network or environment.get("PEER_NETWORK") or "") or None
        )
        self.name = name or environment.get("PEER_AGENT") or environment.get("PEER_NAME") or None
        self.is_name_explicit = name is not None

    @cached_property
    def home(self) -> str:
        """The path of the home, the private directory that holds keys and databases.

        A home of an earlier release is migrated first.

        Raises:
            HumanNeededError: The migration has to wait for the user, or a restricted turn calls.
            UsageError: No default location can be determined.
            HomeError: The home cannot be used.
        """
        if os.environ.get(RESTRICTED_VARIABLE):
            refuse_restricted_action()
        home = self.locate_home()
        paths.check_owner(home)
        paths.refuse_old_home(home)
        if paths.list_outdated_peers(home):
            from peer.service.migration.home import migrate_home  # A home needs this only once.

            for report in migrate_home(home):
                self._show_migration(report)
        return home

    def locate_home(self) -> str:
        """Return the path of the home without opening it, or raise `UsageError`."""
        home = paths.expand_user_path(self._home) if self._home else paths.get_default_home()
        return os.path.abspath(home)  # Git and agents run in other directories.

    def _show_migration(self, report: str) -> None:
        """Show the report on a migrated peer. By default, only its status refers to that."""

    def identity(self) -> tuple[str, Identity]:
        """Return the directory and identity of the single matching peer.

        Raises:
            NotFoundError: No peer matches.
            UsageError: Several peers match.
            HumanNeededError: The caller is an outsider's turn, and the peer is not its agent.
        """
        folder, identity = self._select_one("peers", self.name)
        if turn_path := get_turn_path():
            _refuse_other_peer(turn_path, folder)
        return folder, identity

    def identities(self, errors: list[HomeError]) -> Identities:
        """Return the directory and identity of every matching peer.

        Args:
            errors: Receives one error for each damaged identity.

        Raises:
            NotFoundError: No peer matches and none is damaged.
        """
        matches = self._find_matches("peers", self.name, errors)
        return matches if matches or errors else [self._select_one("peers", self.name)]

    def steward(self) -> tuple[str, Identity]:
        """Return the directory and identity of the single matching steward key.

        PEER_NAME is ignored, because it names a peer.
        """
        return self._select_one("stewards", self.name if self.is_name_explicit else None)

    def steward_mailbox(self) -> tuple[str, Identity] | None:
        """Return the mailbox peer of the matching steward, or None if it is not in this home."""
        _, steward = self.steward()
        peers = self._find_matches("peers", steward.name)
        steward_id = (steward.address, steward.network)
        return next(
            (entry for entry in peers if (entry[1].address, entry[1].network) == steward_id), None
        )

    def find_network_identity(self) -> tuple[IdentityRole, str, Identity]:
        """Return any identity of the single matching network, preferring a steward.

        Returns:
            The identity's role ("stewards" or "peers"), its directory and the identity.
        """
        roles: tuple[IdentityRole, IdentityRole] = ("stewards", "peers")
        name = self.name if self.is_name_explicit else None
        matches = [(role, *entry) for role in roles for entry in self._find_matches(role, name)]
        matches = [entry for entry in matches if not entry[2].for_link] or matches
        if len({identity.network for _, _, identity in matches}) == 1:
            return matches[0]
        return ("peers", *self._select_one("peers", name))

    def find_visitor_identity(self) -> Identity | None:
        """Return a keyless identity for reading a shared folder that this home has not joined.

        Returns:
            None if no folder was named or a peer was. Also None if an identity of this home matches
            the folder, so that its pinned root applies.

        Raises:
            ShareError: The folder cannot be read or holds no network.
        """
        if self.network is None or self.is_name_explicit:
            return None
        roles: tuple[IdentityRole, IdentityRole] = ("peers", "stewards")
        known = [entry[1] for role in roles for entry in paths.list_identities(self.home, role)]
        if any(identity.uses_share(self.network) for identity in known):
            return None
        network, cluster = _fetch_marker_ids(self.network)
        if any(identity.network == network for identity in known) and any(
            self._find_matches(role, None) for role in roles
        ):
            return None
        share = paths.normalize_share_path(self.network)
        return paths.Identity(name="reader", cluster=cluster, network=network, share=share, key="")

    def _select_one(self, role: IdentityRole, name: str | None) -> tuple[str, Identity]:
        """Return the single match, or raise an error that explains how to select one."""
        matches = candidates = self._find_matches(role, name)
        if role == "peers" and name is None and len(matches) > 1:
            candidates = [entry for entry in matches if not entry[1].for_link] or matches
            candidates = [
                entry for entry in candidates if not find_host_folder(entry[0])
            ] or candidates
            matches = self._filter_steward_peers(candidates) or candidates
        if (
            len(matches) > 1
            and len({(identity.name, identity.share) for _, identity in matches}) == 1
        ):
            # This path has held several networks, so select the one that is there now.
            network, _ = _read_marker_ids(matches[0][1].share)
            matches = [entry for entry in matches if entry[1].network == network] or matches
        if len({folder for folder, _ in matches}) == 1:  # A steward's own cluster is listed first.
            return matches[0]
        if not (matches or name or self.network or self._has_identities()):
            role = "peers"  # Setup creates both, and a new user knows nothing of stewards.
        noun = "steward's key" if role == "stewards" else "peer"
        if not matches:
            subject = f"{noun} {name}" if name else noun
            if self.network:
                subject += f" for {self.network}"
            raise NotFoundError(f"no {subject} in {self.home}; {self._suggest_remedy(role, name)}")
        if len(names := sorted({identity.name for _, identity in matches})) > 1:
            names = sorted({identity.name for _, identity in candidates})
            raise UsageError(f"several {noun}s match; select one with --as: {', '.join(names)}")
        if len(addresses := sorted({identity.address for _, identity in matches})) > 1:
            raise UsageError(
                f"{names[0]} is in several clusters; select one with --as: {', '.join(addresses)}"
            )
        shares = ", ".join(identity.share for _, identity in matches)
        raise UsageError(f"{names[0]} is in several networks; select one with --network: {shares}")

    def _has_identities(self) -> bool:
        roles: tuple[IdentityRole, ...] = ("peers", "stewards")
        return any(paths.list_identities(self.home, role) for role in roles)

    def _suggest_remedy(self, role: IdentityRole, name: str | None) -> str:
        """Return the advice to show when no identity matches."""
        if role == "stewards":
            return (
                "ask a steward to run this command, select the steward's home with --home,"
                " restore your key from a backup with `peer steward restore DIR`, or create"
                " another steward key with `peer steward create DIR --name NAME`"
            )
        if name or self.network:
            return "create one with `peer join DIR --name NAME`"
        if paths.list_identities(self.home, "stewards", errors=[]):
            return "this home has only a steward's key: add a peer with `peer join DIR --name NAME`"
        return "run `peer setup`, or the command that `peer member invite` printed elsewhere"

    def _filter_steward_peers(self, candidates: Identities) -> Identities:
        """Keep the peers of the stewards whose keys are in this home."""
        stewards = {
            (identity.address, identity.network)
            for _, identity in paths.list_identities(self.home, "stewards")
        }
        return [entry for entry in candidates if (entry[1].address, entry[1].network) in stewards]

    def _find_matches(
        self, role: IdentityRole, name: str | None, errors: list[HomeError] | None = None
    ) -> Identities:
        matches = paths.list_identities(self.home, role, name and name.partition("@")[0], errors)
        if role == "stewards":
            matches = [
                (folder, identity)
                for folder, steward in matches
                for identity in self._expand_steward_clusters(steward)
            ]
        if self.network is not None:
            matches = self._filter_by_share(role, matches, self.network)
        return [
            (folder, identity)
            for folder, identity in matches
            if name in (None, identity.name, identity.address)
        ]

    def _expand_steward_clusters(self, steward: Identity) -> list[Identity]:
        """Return one copy of a steward's identity per local cluster, its own cluster first."""
        peers = [identity for _, identity in paths.list_identities(self.home, "peers", errors=[])]
        shares = {
            identity.cluster: identity.share
            for identity in peers
            if identity.network == steward.network
        }
        shares.pop(steward.cluster, None)
        return [
            steward,
            *(replace(steward, cluster=cluster, share=share) for cluster, share in shares.items()),
        ]

    def _filter_by_share(self, role: IdentityRole, candidates: Identities, path: str) -> Identities:
        """Keep the candidates that use the shared folder at `path`, even if it has moved there."""
        matches = [
            (folder, identity) for folder, identity in candidates if identity.uses_share(path)
        ]
        if matches:
            return matches
        roles: tuple[IdentityRole, IdentityRole] = ("peers", "stewards")
        all_identities = [
            identity
            for any_role in roles
            for _, identity in paths.list_identities(self.home, any_role)
        ]
        if any(identity.uses_share(path) for identity in all_identities):
            return []
        network, cluster = _read_marker_ids(path) if all_identities else (None, "")
        if network is None or network not in {identity.network for identity in all_identities}:
            from peer.platform.shell import quote_argument

            _refuse_old_folder(path)
            raise WrongShareError(
                f"no peer in {self.home} uses the shared folder {path}; check --network, or run "
                f"`peer join {quote_argument(path)} --name NAME`. Non-members can use "
                "`peer network show`"
            )
        # The shared folder has moved. Use the new path for this invocation only.
        return [
            (folder, replace(identity, share=paths.normalize_share_path(path), cluster=cluster))
            for folder, identity in candidates
            if identity.network == network and (identity.cluster == cluster or role == "stewards")
        ]


def _refuse_old_folder(path: str) -> None:
    """Raise `WrongShareError` for a directory of version 0.3 or older. No server is contacted."""
    from peer.home.shared_folder import fetch_marker
    from peer.home.storage.paths import is_url
    from peer.trust.governance.verify_documents import refuse_old_marker

    try:
        marker = b"" if is_url(path) else fetch_marker(path)
    except ShareError, UsageError:
        return
    refuse_old_marker(marker)


def _read_marker_ids(path: str) -> tuple[str | None, str]:
    """Return the network id and cluster in a folder's marker, or (None, "") if it is invalid."""
    try:
        return _fetch_marker_ids(path)
    except ShareError, UsageError:  # UsageError means that the path is not a folder.
        return None, ""


def _fetch_marker_ids(path: str) -> tuple[str, str]:
    """Return the network id and cluster in a folder's marker, or raise ShareError."""
    from peer.home.shared_folder import fetch_marker
    from peer.trust.governance.verify_documents import verify_network_marker

    cluster, root = verify_network_marker(fetch_marker(path), None)
    return root.hash, cluster
