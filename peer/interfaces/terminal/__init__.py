"""The conversation in a terminal, for `peer chat` and for extensions.

view       `Conversation`, which a source implements, and the loops for a terminal and a pipe.
agent      The conversation with an agent.
editor     The input line, and the status around it.
rendering  Markdown, steps and approvals as lines, in which untrusted text stays behind a margin.

The libraries that these modules use are slow to load, so a command imports them only when it runs.
"""
