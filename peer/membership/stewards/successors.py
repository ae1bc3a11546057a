"""Sign again the documents that would lose their authority with a steward's key.

A document is valid only while its signer may sign it. A command that ends a steward's authority
therefore signs a *successor* of each document of that steward which is still needed. Successors are
published before the root or delegation that ends the authority, so an interrupted command leaves
the former state in effect.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from peer.home.shared_folder import call_with_timeout
from peer.membership.stewards.catalog import DocumentCatalog
from peer.membership.stewards.describe import format_title
from peer.membership.stewards.roster_keys import attach_cluster_key
from peer.membership.stewards.signing import MAX_VERSION, SigningSession
from peer.membership.stewards.texts import TextKeys
from peer.trust.governance.quotas import StewardQuota
from soma_protocol.errors import HumanNeededError, RuleError, ShareError, SomaError
from soma_protocol.governance.documents import (
    CHARTER,
    DECISION,
    ORDER,
    REVOCATION,
    ROSTER,
    Charter,
    Decision,
    Delegation,
    Order,
    Revocation,
    Roster,
)
from soma_protocol.governance.effective import is_authorized
from soma_protocol.governance.remote_roster import scope_overlaps, to_document_summary
from soma_protocol.governance.trust import StewardBody, Trust
from soma_protocol.governance.verify import StewardDocument, sign_document, verify_document
from soma_protocol.records import replace
from soma_protocol.signing import Signer

_RESET_REMEDY = "leave out the thief's entries with --drop NAME or --charter [SCOPE=]N"


class Cluster(NamedTuple):
    """A session on one cluster's shared folder, and the documents that it found."""

    signing: SigningSession
    catalog: DocumentCatalog


Clusters = Mapping[str, Cluster]


def read_clusters(signing: SigningSession) -> Clusters:
    """Read the steward's cluster, and every other reachable one that its home has joined."""
    clusters = {}
    for cluster in signing.list_other_clusters():
        with suppress(SomaError):
            session = signing.for_cluster(cluster)
            catalog = call_with_timeout(session.load_catalog, share=session.share)
            clusters[cluster] = Cluster(session, catalog)
    # This is read last, because another folder may have supplied a newer root.
    return {signing.identity.cluster: Cluster(signing, signing.load_readable_catalog()), **clusters}


def find_newest(clusters: Clusters, type_: str) -> dict[str, StewardDocument]:
    """Return the highest effective version of a document type in any of the clusters, by scope."""
    documents = [
        catalog.documents[digest]
        for _, catalog in clusters.values()
        for (other_type, _), digest in catalog.effective.newest.items()
        if other_type == type_
    ]
    documents.sort(key=lambda document: (document.scope, document.number))
    return {document.scope: document for document in documents}


def draft_successor[B: StewardBody](body: B, replaced: StewardDocument, now_ms: int) -> B:
    """Return a body as the next version of a document, or as a later copy if it has no versions."""
    if not isinstance(body, Charter | Roster | Delegation):
        return replace(body, at=max(now_ms, body.at + 1))  # The digest must differ.
    if replaced.number >= MAX_VERSION // 2:  # The former signer has used up the numbers.
        return replace(body, at=now_ms, version=1, prev=None)
    return replace(body, at=now_ms, version=replaced.number + 1, prev=replaced.hash)


def draft_lapsing_documents(clusters: Clusters, after: Trust, now_ms: int) -> list[StewardBody]:
    """Return the successors of the documents that are still needed, but invalid under `after`.

    Approvals and pauses lapse. So does the roster of a cluster that was not read, because the known
    version may be out of date.
    """
    trust = next(iter(clusters.values())).catalog.trust

    def lapses(document: StewardDocument) -> bool:
        summary = to_document_summary(document)
        return is_authorized(summary, trust) and not is_authorized(summary, after)

    rosters = [entry for entry in find_newest(clusters, ROSTER).values() if entry.scope in clusters]
    documents = list(filter(lapses, [*rosters, *find_newest(clusters, CHARTER).values()]))
    # One halt per scope is enough, and a flood must not gain the signature of a key without quota.
    distinct = {
        document.scope if document.hash in catalog.effective.halts else document.hash: document
        for _, catalog in clusters.values()
        for document in filter(lapses, _iter_lasting_documents(catalog))
    }
    quota = StewardQuota(trust)
    documents += [
        entry for entry in distinct.values() if quota.try_charge(entry.keys, len(entry.data))
    ]
    return [
        draft_successor(_apply_admissions(clusters, entry.body), entry, now_ms)
        for entry in documents
    ]


def _iter_lasting_documents(catalog: DocumentCatalog) -> Iterator[StewardDocument]:
    """Yield the halts in effect, broadest first, and then the resumes, revocations and denials."""
    halts = catalog.effective.halts
    for digest in sorted(halts, key=lambda digest: len(halts[digest].scope)):
        if halts[digest].order == "halt":
            yield catalog.documents[digest]
    for document in catalog.documents.iter_by_type(ORDER, REVOCATION, DECISION):
        match document.body:
            case Order(order="resume") | Revocation() | Decision(decision="deny"):
                yield document


def _apply_admissions(clusters: Clusters, body: StewardBody) -> StewardBody:
    """Return a roster with the peers that have used its tickets, and any other body unchanged."""
    if not isinstance(body, Roster):
        return body
    catalog = clusters[body.cluster].catalog
    return catalog.apply_admissions(catalog.trust.resolve_location(body))


def publish_successors(
    signing: SigningSession,
    clusters: Clusters,
    bodies: Iterable[StewardBody],
    trust: Trust,
    signer: Signer,
) -> None:
    """Sign documents, archive them, and write them to every shared folder that they concern.

    Args:
        signing: The steward's session.
        clusters: The result of `read_clusters`.
        bodies: The unsigned documents. Their texts are taken over as they are, encrypted or not.
        trust: The signing authority that the caller is about to put into effect.
        signer: The key that the steward will then have.

    Raises:
        HumanNeededError: That key may not sign one of the documents. Nothing was published.
    """
    own = clusters[signing.identity.cluster]
    signers = [signer, signing.unlock(), *filter(None, [signing.root_signer])]
    is_reset = trust.root.generation != own.catalog.trust.root.generation
    documents = []
    for draft in bodies:
        body = replace(draft, generation=trust.root.generation)
        if isinstance(body, Roster):
            catalog = clusters.get(body.cluster, own).catalog
            body = attach_cluster_key(
                body, catalog, signers, signing.entropy, trust=trust, rotate=is_reset
            )
        try:
            documents.append(verify_document(sign_document(body, trust.network, signer), trust))
        except RuleError as error:
            raise HumanNeededError(
                f"you cannot sign the {format_title(body)} again ({error.reason})",
                _RESET_REMEDY
                if is_reset
                else "ask a steward who has every role to run this command",
            ) from error
        except ValueError as error:
            raise HumanNeededError(
                f"you cannot sign the {format_title(body)} again ({error})",
                _RESET_REMEDY if is_reset else "sign a shorter version first",
            ) from error
    for document in documents:
        signing.archive.store(document)
    _publish_key_files(clusters, documents, TextKeys(own.catalog, signing.home, None, signers))
    signing.publish_if_reachable(documents)
    signing.copy_to_other_locations(documents)


def _publish_key_files(
    clusters: Clusters, documents: Sequence[StewardDocument], keys: TextKeys
) -> None:
    """Let each cluster read the successors' texts, which another cluster may have encrypted."""
    for name, (signing, catalog) in clusters.items():
        roster = catalog.get_effective(ROSTER, name)
        if roster and isinstance(roster.body, Roster) and signing.has_read_share:
            relevant = (entry for entry in documents if scope_overlaps(entry.scope, name))
            with suppress(ShareError):  # A document's effect never depends on its texts.
                keys.publish_key_files(relevant, roster.body, signing.share)
