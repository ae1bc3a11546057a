"""The autonomous week: five peers pursue one goal for seven simulated days, without commands.

`project` is the work and its hidden facts, `agents` the scripted agents, `engine` their connection
to the real worker, `run` the set-up and the clock, `score` the measurements and `demo` the
output of `peer demo --week`.
"""
