"""An agent's search in its own past: its mail, journal, summaries and Markdown files.

passages   Split a text into the pieces that are ranked and shown.
store      The full-text index, which can be rebuilt from those sources at any time.
indexing   Bring the index up to date.
search     Find passages, and decide who may see them.
retention  Forget what is older than the owner's limit, if there is one.
"""
