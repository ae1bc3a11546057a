"""Ask ordinary sessions for lessons, once the user has agreed with the setting `memory.learn`.

A lesson is an agent's words, so it is not a convention. No extra model runs.
"""

REQUEST_PREFIX = "peer: is there a lesson for your team?"
