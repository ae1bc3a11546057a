"""Ask ordinary sessions for lessons, once the user has agreed with the setting `memory.learn`.

The same consent covers the agents' memory files, which `peer.knowledge.markdown.discovery` follows.
Both are an agent's words, so neither becomes a standing rule. No extra model runs.
"""

REQUEST_PREFIX = "peer: is there a lesson for your team?"
