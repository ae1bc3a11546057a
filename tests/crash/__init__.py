"""Crash tests with real processes: `python -m tests.crash` (`make crash`).

A *scene* is a prepared network state with operations to run in it. A *method* injects a failure
into an operation: SIGKILL at a random time, at each shared-folder call or at each system call; a
call that fails, falsely succeeds or writes too little; or a power cut of a whole machine.
Fault-free recovery rounds follow, and `ledger` then verifies the homes independently of the code
under test.
"""
