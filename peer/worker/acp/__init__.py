"""The driver for agents that speak the Agent Client Protocol (ACP).

`AcpEngine` starts this package as a program, outside the sandbox. The driver starts the agent,
reads prompts and notes from stdin, and prints one `EngineEvent` per line. Everything that the agent
sends is untrusted. The driver offers it neither files nor a terminal, and opens no path for it.

The worker imports only `permissions` and its dependencies, which do not load the SDK.
"""
