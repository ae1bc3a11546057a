"""Where stewards say that the shared folder is now, for whoever still looks at the old place."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from peer.core.clock import Entropy
from peer.core.shared_folder import call_with_timeout, open_share
from peer.governance.verify_documents import open_marker
from peer.storage.paths import Identity, is_nats_url, list_identities, save_identity
from soma_protocol.errors import ShareError, ShareUnavailableError, UsageError
from soma_protocol.governance.documents import Roster
from soma_registry import steward_documents
from soma_registry.interface import Share


class NewLocation(NamedTuple):
    """An identity as it is in the new place, and the shared folder there."""

    identity: Identity
    share: Share


def find_new_location(
    identity: Identity, roster: Roster | None, entropy: Entropy
) -> NewLocation | None:
    """The new place of an identity's share; None where there is none, or it is there already.

    ShareUnavailableError where this machine cannot use it.
    """
    to = roster.share if roster else None
    if to is None or to in (identity.followed, identity.share):
        return None
    try:
        share = open_share(to, identity.name, entropy)
        marker = call_with_timeout(partial(steward_documents.fetch_marker, share))
        open_marker(marker, identity.network, identity.cluster)
    except (ShareError, UsageError) as error:
        why, _, mend = str(error).partition("; ")
        if not (is_nats_url(to) and mend):
            mend = f"run `peer join DIR --name {identity.name}` with its path on this machine"
        raise ShareUnavailableError(
            f"the shared folder was moved to {to}, which cannot be used here ({why}); {mend}"
        ) from error
    return NewLocation(identity.with_share(to, to), share)


def relocate_stewards(home: str, previous: Identity, new_path: str) -> None:
    """The stewards of a home who worked where `before` did look in the new place from now on."""
    for _, steward in list_identities(home, "stewards", errors=[]):
        if (steward.network, steward.share) == (previous.network, previous.share):
            save_identity(home, "stewards", steward.with_share(new_path, new_path))
