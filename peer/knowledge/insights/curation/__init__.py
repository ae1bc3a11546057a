"""Help readers and authors to keep insights correct (INJECT-4).

`caveats` words the doubts about one, `activity` reports an insight's origin, `usage` whether it was
shown and has helped, and `editing` and `replacing` make new versions. Hooks import `caveats`, so it
must not load pydantic, click or numpy.
"""
