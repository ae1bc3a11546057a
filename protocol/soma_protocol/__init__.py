"""The network protocol as pure functions: wire types, validation and decision rules.

Nothing in this package reads a clock, a disk, the environment or a source of randomness, and
nothing logs. Time, keys, salts and nonces are arguments. SPEC.md states the same rules in prose,
and `RuleError` carries the id of the rule that an input breaks.

Storage and transport are in `soma_registry` and `peer`.
"""

# All times are in milliseconds, on the wire and in the code.
HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
