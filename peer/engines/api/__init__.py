"""The built-in agent for model APIs: `python -m peer.engines.api JOB`.

It is a driver (see `peer.engines.interface.driver`). It reads prompts and notes from
stdin, one JSON string per line, and calls the model until the model requests no more tools. The
loop and the API key stay outside the sandbox. File and shell tools run inside it, in one process
per session.

- `engine`: the worker's side, which starts the driver.
- `agent`: the loop.
- `history`: the conversation and its crash-safe log.
- `context`: the part of it that is sent, which changes as rarely as possible.
- `client` and `rejections`: requests, errors, and adapting to a server that rejects a request.
- `interface` and `progress`: what each API provides, and the draft of a reply.
- `anthropic_api`, `openai_api` and `sdk`: those two makers, through their SDKs, loaded on demand.
- `chat_api`, `chat_stream` and `reply_text`: all other servers, and tool calls as text.
- `non_answers`: replies that only imitate a call or copy the prompt.
- `tools` and `guarded_tools`: the file and shell tools, with and without a sandbox.
- `tool_server`: the other tools, which the task or the turn serves.
- `tool_selection`: the tools that a turn is offered, and the way to the others.
"""
