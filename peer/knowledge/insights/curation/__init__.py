"""Help readers and authors to keep insights correct (CURATE-1 to CURATE-4).

`staleness` and `comparison` find reasons to doubt an insight, which `caveats` puts into words.
`similar` searches for insights on the same subject. `activity` reports whether an insight has
helped, and `editing` publishes a new version.

Hooks import the first four, so those must not load pydantic, click or numpy.
"""
