"""Agent programs. Each one in the catalog has a subpackage with all of its code.

They build on `interface`, `connect` and `acp`. `api` is the built-in agent for model APIs, and
`selection` chooses among the engines.
"""
