"""The changes that an agent proposes: to its instructions, to its `agent.toml`, or a new agent.

chat_limits  Decide whether a chat may approve a definition.
definitions  Check a proposed definition, describe its grants, and put it into effect.
lifecycle    Store a proposal, ask the owner, and apply the decision.

`peer.agents.workspace` has the checks of instructions, and the states of a proposal.
"""
