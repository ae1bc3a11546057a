"""Record the connections that the proxy of `srt` refuses or cannot make.

A command's output need not name the host: the command may be silent, or have followed a redirect.
`srt` reports its decisions only as debugging output, on the stream that it shares with the command.
A script that Node loads first diverts them to a file, which the sandbox can neither read nor write.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

_LOG_FILE = "proxy.log"
# The message about a failed connection has no host name, so the request's context carries it.
_RECORDER = r"""
const request = new (require("node:async_hooks").AsyncLocalStorage)();
const server = require("node:http").Server.prototype;
const emit = server.emit;
server.emit = function (...event) { return request.run({}, () => emit.apply(this, event)); };
const recorded = new Set();
const printError = console.error;
function record(kind, target) {
  const line = `${kind} ${target}\n`;
  if (!target || recorded.has(line) || recorded.size >= 100) return;
  recorded.add(line);
  try { require("node:fs").appendFileSync(`${__dirname}/LOG_FILE`, line); } catch {}
}
console.error = console.warn = (text, ...rest) => {
  if (!String(text).startsWith("[SandboxDebug] ")) return printError(text, ...rest);
  const [, event, target] = /^\S+ ([^:]+): (\S{1,300})/.exec(text) ?? [];
  if (event === "No matching config rule, denying") record("host", target);
  else if (event === "Allowed by config rule") (request.getStore() ?? {}).target = target;
  else if (/^(CONNECT tunnel|Proxy request) failed$/.test(event)
      && !/ECONNRESET|EPIPE|hang up|after end/.test(text))
    record("unreachable", request.getStore()?.target);
};
""".replace("LOG_FILE", _LOG_FILE)
# The command inherits the environment of `srt`, and cannot load the script.
UNSET_RECORDER = "unset NODE_OPTIONS SRT_DEBUG\n"


def install_recorder(control: str) -> dict[str, str]:
    """Write the script next to a sandbox's control directory, and return the variables for `srt`.

    Raises:
        OSError: The script cannot be written.
    """
    script = Path(os.path.dirname(control), "recorder.cjs")
    script.write_text(_RECORDER, encoding="ascii")
    return {"SRT_DEBUG": "1", "NODE_OPTIONS": f"--require {json.dumps(str(script))}"}


def read_proxy_log(control: str) -> list[tuple[bool, str, str]]:
    """Return whether the proxy allowed each failed connection, with its host and port."""
    try:
        text = Path(os.path.dirname(control), _LOG_FILE).read_text("ascii", errors="replace")
    except OSError:
        return []
    connections = []
    for line in text.splitlines():
        kind, _, target = line.partition(" ")
        host, _, port = target.rpartition(":")
        connections.append((kind == "unreachable", host, port))
    return connections
