"""Choose the insights that enter an agent's prompt unrequested (INJECT-1 to INJECT-5).

A caller describes a `situation`. `candidates` finds the insights that it triggers, `selector` fits
them into the conversation's budgets, and `formatting` writes the text.

Hooks import this package, so it must not load pydantic, click or numpy.
"""
