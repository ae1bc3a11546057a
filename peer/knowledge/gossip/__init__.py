"""Gossip: forwarding of knowledge and direct messages between clusters.

A *bridge* is a pair of identities in one home that are members of two different clusters, or of
a cluster and a link folder. It copies signed pages from one to the other inside `Relay` items, so
every receiver can verify the original author's signature.

- `forward` gossips published knowledge and its erasures, within a budget. `selection` orders it.
- `matching` finds the insights that go down a hierarchy for a question.
- `routing` forwards direct messages hop by hop.
- `ingest` accepts the items that a bridge has forwarded.
- `bridges` creates a direct link, and `link_folder` one through a folder between two owners.
- `link_lifecycle` completes and ends links, and `status` reports their state.
"""
