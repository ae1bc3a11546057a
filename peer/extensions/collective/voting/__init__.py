"""Let a team, or the clusters of a region, decide by vote.

`team` counts the votes of a team, and `regional` and `tally` those of a region. A decision is only
a text that agents are shown. The stewards alone set goals, values and permissions.
"""
