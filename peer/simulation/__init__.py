"""`peer simulate`: run the user's agents as real peers on a simulated clock.

`scenario` is the input and `scenario_file` reads it from TOML. `layout` resolves its names.
`network` builds the clusters in memory, `definitions` and `functions` give each agent its
configuration and its directory, and `run` decides which peer acts next, with the random numbers of
`rng`. `recorder` observes the peers, and
`results` and `report` are the output. With a budget, `engines` checks and pays for the real models,
and `engine_turn` runs each of their turns. `stand_ins` and `mailboxes` replace the services.
`machines` gives an agent a host and a standby, and `shares` lets one be cut off from the folder.
`expectation_rules` validates the expectations, and `expectations` checks them against `work`.
"""
