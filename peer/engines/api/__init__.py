"""The built-in agent for model APIs: `python -m peer.engines.api JOB`.

It is a driver (see `peer.engines.interface.driver`). It reads prompts and notes from
stdin, one JSON string per line, and calls the model until the model requests no more tools. The
loop and the API key stay outside the sandbox. File and shell tools run inside it, in one process
per session.

- `engine`: the worker's side, which starts the driver.
- `agent`: the loop.
- `history`: the conversation, its crash-safe log, and trimming it to the model's context.
- `client`: requests, errors, and adapting to a server that rejects part of a request.
- `formats` and `reply_text`: the two wire formats, and tool calls as text.
- `streams`: replies that arrive in pieces.
- `tools` and `guarded_tools`: the file and shell tools, with and without a sandbox.
- `tool_server`: the other tools, which the task or the turn serves.
- `tool_selection`: the tools that a turn is offered at first, and loading the others.
"""
