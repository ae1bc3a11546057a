"""Benchmarks that compare this project with baselines and check its performance targets.

`python -m benchmarks --list` lists them and `python -m benchmarks [NAME…]` runs them. Each module
defines `TARGETS`, `ROUNDS` and `run(rounds)`. Results depend on the machine, so a missed target is
printed but does not change the exit code.
"""
