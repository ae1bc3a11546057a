"""Find the insights that concern a file or an error.

An insight's *triggers* are the globs and errors that its author declared, the paths that its text
cites and the errors that it quotes. Each reader derives and indexes them itself. A match only
proposes an insight: `peer.coding.lessons.selection` decides whether it is shown.

- `paths` and `errors` normalise and match patterns. Neither uses regular expressions.
- `probe` compares one tool call with the indexed patterns.
- `derivation` lists the triggers of an insight.
- `lookup` maintains and searches the index.

The fast hook imports the first three, so they must not import `re` or `typing`.
"""
