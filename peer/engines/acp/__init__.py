"""The driver for agents that speak the Agent Client Protocol (ACP).

`AcpEngine` starts this package as a program, outside the sandbox. The driver starts the agent,
reads prompts and notes from stdin, and prints one `EngineEvent` per line. Everything that the agent
sends is untrusted. The driver offers it neither files nor a terminal, and opens no path for it.

Messages are read with `json_fields`, because the SDK's models reject a whole message for
one unknown value, which could hide a tool call or the end of a turn.

The worker imports `engine` and `permissions`, which do not load the SDK.
"""
