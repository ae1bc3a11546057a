"""Health monitoring: liveness, self-checks, alerts, the doctor and the log.

This package detects and reports problems. It repairs nothing unless the user asks the doctor to
apply its safe fixes.
"""
