"""The pydantic models of `agent.toml`: `agent`, with its `connection` and `rule` tables.

They check all that does not depend on the machine, and yield the records of `config`. Their
docstrings and fields are the text of `docs/reference/agent.md`. pydantic is slow to import, so
other modules import them only inside the function that checks a file.
"""
