"""A reset leaves exactly the chosen state, whatever a thief signed between honest documents."""

from __future__ import annotations

from copy import deepcopy
from dataclasses import dataclass, field, replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from peer.core.local_peer import LocalPeer
from peer.governance.authorization import get_authorization
from peer.governance.refresh import refresh_documents
from peer.stewards.reset.evidence import ResetEvidence
from peer.stewards.reset.plan import ResetPlan, sign_reset
from soma_protocol import limits
from soma_protocol.governance.documents import Charter, Delegation, Member, MemberKey, Roster
from soma_protocol.governance.trust import StewardBody
from soma_protocol.signing import Signer
from tests.support.governance.stewards import Stewards, get_path_and_digest
from tests.support.network import CLUSTER, make_network
from tests.support.strategies import scaled_examples

pytestmark = pytest.mark.integration

KINDS = ("admit", "squad", "charter", "delegate", "revoke", "halt", "resume", "move")
# A step is a kind of document, its signer, and whether the user keeps it. Max's key gets stolen.
STEPS = st.tuples(st.sampled_from(KINDS), st.sampled_from(("kay", "max")), st.booleans())


@dataclass
class State:
    """The effects of steward documents, as an independent model tracks them."""

    roles: dict[str, tuple[str, ...]] = field(default_factory=dict)
    goal: str = "first"
    delegates: set[str] = field(default_factory=set)
    revoked: set[str] = field(default_factory=set)
    halts: set[str] = field(default_factory=set)
    share: str | None = None


def observe_state(peer: LocalPeer) -> State:
    """Return the state that a peer enforces."""
    auth = get_authorization(peer)
    assert auth.roster is not None
    return State(
        {member.name: member.roles for member in auth.roster.members if member.active},
        auth.policy.goals[0].text,
        {grant.scope for grant in auth.trust.grants if grant.depth and grant.scope != "*"},
        {key for key, _ in auth.trust.revoked},
        set(auth.all_halts),
        auth.roster.share,
    )


class History:
    """Builds documents that each include all earlier changes, and models only the chosen ones."""

    def __init__(self, stewards: Stewards) -> None:
        self.stewards = stewards
        self.members = {member.name: member for member in stewards.roster().members}
        self.expected = State(dict.fromkeys(self.members, ()))
        self.kept: set[str] = set()
        self.halts: list[str] = []
        self.count = 0

    def sign(self, kind: str, signer: str, *, keep: bool, is_withheld: bool = False) -> bytes:
        """Sign a document with a false date, and publish it unless it is withheld."""
        self.count += 1
        name = f"n{self.count}"
        state = self.expected if keep else deepcopy(self.expected)
        body = replace(self._build_body(kind, name, state), at=1)
        if kind == "move":
            signer = "max"
        if is_withheld and isinstance(body, Charter | Delegation | Roster):
            body = replace(body, version=limits.int_abs_max, prev="0" * 64)
        data = self.stewards.sign_to_bytes(body, signer)
        digest = get_path_and_digest(data)[1] if is_withheld else self.stewards.sign(body, signer)
        if kind == "halt":
            self.halts.append(digest)
            state.halts.add(digest)
        if keep:
            self.kept |= {digest[:16], f"{name}@{CLUSTER}"}
        return data

    def _build_body(self, kind: str, name: str, state: State) -> StewardBody:
        stewards = self.stewards
        key = Signer(name.encode().ljust(32)).key
        match kind:
            case "charter":
                state.goal = name
                return stewards.charter(name)
            case "delegate":
                state.delegates.add(name)
                return stewards.delegation(name, "eve")
            case "revoke":
                state.revoked.add(key)
                return stewards.revocation(key)
            case "halt":
                return stewards.order("halt")
            case "resume":
                state.halts.difference_update(self.halts[-1:])
                return stewards.order("resume", lifts=tuple(self.halts[-1:]))
            case "admit" | "squad":
                state.roles[name] = ("squad/dev",) if kind == "squad" else ()
                self.members[name] = Member(
                    name=name, keys=(MemberKey(key=key),), roles=state.roles[name]
                )
        members = tuple(member for _, member in sorted(self.members.items()))
        return stewards.roster(members=members, share="/thief" if kind == "move" else None)


@settings(max_examples=scaled_examples(30))
@given(
    st.lists(STEPS, max_size=4),
    st.lists(STEPS, min_size=2, max_size=10),
    st.lists(STEPS, max_size=4),
    st.booleans(),
)
def test_reset_leaves_exactly_the_chosen_state_on_old_and_new_peers(
    before: list[tuple[str, str, bool]],
    after: list[tuple[str, str, bool]],
    withheld: list[tuple[str, str, bool]],
    thief_deletes_files: bool,
) -> None:
    """AUTH-7, AUTH-19, AUTH-28, AUTH-29, AUTH-30."""
    network = make_network()
    stewards = Stewards(network)
    stewards.sign(stewards.delegation("*", "max"), "kay")
    stewards.sign(stewards.charter("first"), "kay")
    stewards.sign(stewards.roster(), "kay")
    history = History(stewards)

    def refresh(name: str) -> LocalPeer:
        network.clock.advance(2_000)
        refresh_documents(network.peers[name])
        return network.peers[name]

    files = [history.sign(kind, signer, keep=True) for kind, signer, _ in before]
    refresh("core")
    history.kept.clear()
    theft_ms = network.clock.wall_ms() + 1
    files += [history.sign(kind, signer, keep=keep) for kind, signer, keep in after]
    core = refresh("core")
    # Scout applies documents that the steward's home never sees.
    hidden = [
        history.sign(kind, signer, keep=False, is_withheld=True) for kind, signer, _ in withheld
    ]
    for data in hidden:
        stewards.publish(data)
    refresh("scout")
    for data in set(hidden + (files if thief_deletes_files else [])):
        network.memory.remove(get_path_and_digest(data)[0])

    kay = stewards.signing("kay")
    evidence = ResetEvidence(kay)
    evidence.add_home(core.home)
    stolen = stewards.keys["max"].key
    plan = ResetPlan(kay, evidence, {stolen}, theft_ms)
    root = sign_reset(kay, plan, {change.id for change in plan.changes} & history.kept)

    for data in hidden:
        stewards.publish(data)
    stewards.sign(stewards.order("halt", generation=root.generation), "max")
    network.add_peer("newcomer")
    history.expected.revoked.add(stolen)
    for name in ("newcomer", "scout", "core"):
        assert observe_state(refresh(name)) == history.expected, name
