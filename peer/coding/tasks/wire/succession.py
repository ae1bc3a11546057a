"""The signed order in which peers may coordinate a task, and the terms that they own.

Terms come in blocks of `TERMS_PER_BLOCK`. A submitter always begins the first term of a new block,
and the ranks of its succession own the block's terms in turn: rank r of n has the terms r, r + n,
r + 2n and so on. No term therefore has two owners, no election is needed, and a coordinator that
was replaced can coordinate again.
"""

from __future__ import annotations

from typing import Annotated

from peer.coding.tasks.wire.task_records import Commit
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import RuleError
from soma_protocol.records import record
from soma_protocol.signing import pre_auth_encode, verify_signature
from soma_protocol.wire import AddressText, AtMost, Between, Epoch, ItemId, Key, Signature

MAX_RANKS = 3
TERMS_PER_BLOCK = 2**16  # Enough for a failover every three minutes for four months.
MAX_TERM = 2**52
_SIGNED_TYPE = "soma/succession/1"


@record
class Rank:
    """A peer in a succession. In any other epoch it may have forgotten its term, and is skipped."""

    address: AddressText
    epoch: Epoch | None = None


Ranks = Annotated[tuple[Rank, ...], AtMost(MAX_RANKS)]


@record(kw_only=True)
class Succession:
    """The peers that coordinate a task in turn. All but the acting one are its *standbys*.

    Attributes:
        term: The term of the first coordinator.
        root: A commit of the user that every standby is sent.
        key: The submitter's key.
        signature: Its signature of `encode_signed_part`.
    """

    task: ItemId
    term: Annotated[int, Between(1, MAX_TERM - TERMS_PER_BLOCK)]
    ranks: Ranks
    root: Commit | None = None
    key: Key
    signature: Signature

    def find_owner(self, term: int) -> str | None:
        """Return the address of the only peer that may coordinate in a term, if there is one."""
        index = term - self.term
        if not self.ranks or not 0 <= index < TERMS_PER_BLOCK:
            return None
        return self.ranks[index % len(self.ranks)].address

    def find_next_term(self, address: str, term: int) -> int:
        """Return the first term after `term` that a peer owns, or 0 if there is none."""
        later = range(term + 1, term + 1 + len(self.ranks))
        return next((each for each in later if self.find_owner(each) == address), 0)

    def list_ranks(self, term: int) -> tuple[Rank, ...]:
        """Return the owner of one of these terms, followed by its standbys in their order."""
        index = (term - self.term) % len(self.ranks)
        return self.ranks[index:] + self.ranks[:index]

    def encode_signed_part(self, network: str, submitter: str) -> bytes:
        """Return the signed bytes, which bind the succession to one network and submitter."""
        fields = wire.dump(self) | {"network": network, "submitter": submitter}
        del fields["signature"]
        return pre_auth_encode(_SIGNED_TYPE, canonical.encode(fields))

    def has_valid_signature(self, network: str, submitter: str) -> bool:
        """Return whether `key` has signed it. The caller checks that the submitter owns `key`."""
        try:
            key = canonical.decode_base64(self.key, limits.key_bytes)
            signature = canonical.decode_base64(self.signature, limits.signature_bytes)
        except RuleError:
            return False
        return verify_signature(key, self.encode_signed_part(network, submitter), signature)


def start_next_block(last_term: int, unix_seconds: int) -> int:
    """Return a submitter's next term, which exceeds every term in the block of `last_term`.

    The block's number is at least the time. A home that was restored from a backup would otherwise
    give a term that it has forgotten to a second coordinator.
    """
    return max((last_term - 1) // TERMS_PER_BLOCK + 1, unix_seconds) * TERMS_PER_BLOCK + 1
