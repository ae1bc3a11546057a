"""The simulated week: five agents pursue one goal for seven days, without a command from the user.

`run` is a machine with agents on a simulated clock, `team` the five scripted agents and their
project, and `demo` the targets and the output of `peer demo --week`.
"""
