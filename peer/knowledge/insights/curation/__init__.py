"""Help readers and authors to keep insights correct (INJECT-4).

`caveats` warns of removed paths, `activity` reports whether an insight has helped, and `editing`
and `replacing` make new versions. Hooks import `caveats`, so it must not load pydantic,
click or numpy.
"""
