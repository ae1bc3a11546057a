"""Sign the stewards' part of a link that `status.create_link` has requested.

A link has one bridge in each cluster. A steward of each cluster admits that bridge and pins the
other cluster's root, in one roster.
"""

from __future__ import annotations

from peer.trust.governance.link_codes import LinkCode
from peer.trust.stewards.admission import (
    LinkRequest,
    add_linked_root,
    admit_peer,
    fetch_applicant_card,
    sign_next_roster,
)
from peer.trust.stewards.describe import format_key_fingerprint
from peer.trust.stewards.signing import SigningSession, get_roster_and_draft
from soma_protocol.errors import HumanNeededError, NotFoundError
from soma_protocol.governance.documents import Roster


def admit_bridge(signing: SigningSession, code: LinkCode, *, endorsement: bool | None) -> None:
    """Admit the bridge that a code names, and pin the root of its source. Idempotent.

    Args:
        signing: The session of a steward of `code.cluster`.
        code: The bridge's request.
        endorsement: Whether the link requires endorsements, or None to leave that unchanged.

    Raises:
        HumanNeededError: The code is mistyped, the bridge's key or the local root is another, or
            the roster pins another root for its source.
        NotFoundError: The bridge's request to join has not arrived in the shared folder.
    """
    try:
        key = fetch_applicant_card(signing, code.bridge).key
    except NotFoundError as error:
        raise NotFoundError(
            f"the shared folder of {code.cluster} has no valid request of the bridge {code.bridge}",
            "try again once the folder has synced, or have `peer network link add DIR` repeated",
        ) from error
    if code.digest != code.compute_digest(key, signing.load_catalog().trust.hash):
        raise HumanNeededError(
            f"the code does not match the key of {code.bridge} or the root of {code.cluster}",
            "copy it again from `peer network link` on the bridge's machine. If it still fails, "
            "the shared folder was tampered with, and the other side must remove the link",
        )

    def attempt() -> tuple[Roster, bool]:
        _, draft = get_roster_and_draft(signing, signing.load_catalog())
        if draft.get_linked_root(code.source) not in (None, code.source_root):
            raise HumanNeededError(
                f"the code names another root than that of the existing link with {code.source}, "
                "so its sender could pose as that cluster",
                f"if a steward of {code.source} confirms the code, first run `peer network link "
                f"remove {code.source}`",
            )
        return admit_peer(
            signing,
            code.bridge,
            format_key_fingerprint(key),
            reuse=False,
            confirm=lambda _: False,
            link=LinkRequest(code.source, code.source_root, endorsement),
        )

    signing.retry_on_conflict(attempt)


def set_endorsement(signing: SigningSession, cluster: str, *, is_required: bool) -> None:
    """Sign whether a linked cluster's insights reach agents only after an endorsement.

    Raises:
        NotFoundError: The roster has no such link.
    """

    def attempt() -> tuple[None, bool]:
        current, draft = get_roster_and_draft(signing, signing.load_catalog())
        root = draft.get_linked_root(cluster)
        if root is None:
            raise NotFoundError(
                f"{draft.cluster} has no link with {cluster}", "list them with `peer network link`"
            )
        linked = add_linked_root(draft, cluster, root, is_required)
        assert isinstance(current.body, Roster)
        is_changed = linked != current.body.linked
        if is_changed:
            sign_next_roster(signing, current, draft, linked=linked)
        return None, is_changed

    signing.retry_on_conflict(attempt)
