"""Let a team decide by vote.

A decision is only a text that agents are shown. The stewards alone set goals, values and
permissions.
"""
