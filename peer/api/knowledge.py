"""`Peer.knowledge`, `why` and their kin: what this home knows, and why it believes that."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from peer.api.identity import PeerBase
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.knowledge.provenance import Claim, ClaimExplanation, Provenance


class KnowledgeApi(PeerBase):
    """What a peer knows, from its home alone."""

    def topics(self) -> dict[str, int]:
        """Every topic with the number of insights on it, those with most first."""
        return self._provenance.count_topics()

    def knowledge(self, topics: str | Iterable[str], *, limit: int = 50) -> list[Claim]:
        """What is claimed on one of these topics: what holds, and has most standing, first.

        What is expired, superseded or retracted stands last; contradictions stand side by side.
        """
        from peer.core.validation import validate_topics

        about = validate_topics([topics] if isinstance(topics, str) else topics)
        return self._provenance.list_claims(about, limit)

    def why(self, id: str) -> ClaimExplanation:
        """Where a belief comes from, with every word for and against it.

        `id` may be its beginning. NotFoundError for what is not known, UsageError where several
        fit, or where it is nothing that can be believed.
        """
        from peer.storage.paths import get_home_root, list_identities

        found = self._provenance.explain_claim(id)
        home = get_home_root(self.folder)
        mine = self.identity.cluster
        if all(one.cluster == mine for _, one in list_identities(home, "peers", errors=[])):
            return found
        from peer.gossip.status import list_forward_destinations

        return replace(found, carried=list_forward_destinations(home, mine, found.id))

    def muted(self) -> list[str]:
        """What is not shown: topics, full addresses, and `@` with a cluster."""
        from peer.knowledge.muting import list_muted

        return list_muted(self.home)

    def mute(self, target: str, *, remove: bool = False) -> tuple[str, bool]:
        """Do not show a topic, a peer or an `@cluster`, or show it again; (which, whether new).

        A word that is the name of a member means that peer.
        """
        from peer.core.validation import validate_topics
        from peer.governance.authorization import get_authorization
        from peer.knowledge.muting import set_muted
        from soma_protocol import names

        try:
            if target.startswith("@"):
                names.check_cluster(target[1:])
            elif "@" in target:
                names.Address.parse(target)
            elif get_authorization(self.context).find_member(target) is not None:
                target = self.context.full_address(target)
            else:
                validate_topics(target)
        except RuleError as error:
            raise UsageError(f"{error.reason}; name a topic, a peer or an @cluster") from error
        return target, set_muted(self.home, target, remove=remove)

    def graph(self, topics: str | Iterable[str] = (), *, limit: int = 200) -> dict[str, Any]:
        """The graph of what is known, of some topics or of all: nodes and typed edges."""
        from peer.core.validation import validate_topics
        from peer.knowledge.graph import build_graph

        about = validate_topics([topics] if isinstance(topics, str) else topics)
        return build_graph(self._provenance, about, limit)

    @property
    def _provenance(self) -> Provenance:
        from peer.core.clock import SystemClock
        from peer.knowledge.beliefs import Beliefs
        from peer.knowledge.provenance import Provenance

        return Provenance(Beliefs(self.home, self.address, SystemClock().wall_ms()))
