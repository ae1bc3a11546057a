"""Choose the insights that enter an agent's prompt unrequested (INJECT-1, INJECT-2, INJECT-4).

A caller describes a `situation`. `candidates` finds the insights that it triggers, `selector` fits
them into the conversation's budgets, and `formatting` writes the text.

Hooks import this package, so it must not load pydantic, click or numpy.
"""
