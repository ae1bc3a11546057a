"""Run a task's agent with its own interactive interface, instead of in the background.

`run` supervises the program, `screen` relays its pseudo-terminal to a viewer
(`peer.tasks.viewer`), `keyboard` types the few keys that the worker ever sends, and `interface` is
the contract that `claude`, `codex` and `acp` implement.
"""
