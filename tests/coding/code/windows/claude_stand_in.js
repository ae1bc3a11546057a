#!/usr/bin/env node
// A stand-in for `claude --print` that submits its own arguments through the task's MCP server.
const { spawn } = require("node:child_process");
const { createInterface } = require("node:readline");

const argv = process.argv.slice(2);
const { command, args, env } = JSON.parse(argv[argv.indexOf("--mcp-config") + 1]).mcpServers.peer;
const server = spawn(command, args, { env: { ...process.env, ...env } });
const send = (message) => server.stdin.write(`${JSON.stringify({ jsonrpc: "2.0", ...message })}\n`);

createInterface(server.stdout).on("line", (line) => {
  if (JSON.parse(line).id === 1) {
    const params = { name: "finish", arguments: { text: JSON.stringify(argv) } };
    send({ method: "notifications/initialized" });
    send({ id: 2, method: "tools/call", params });
  } else {
    console.log(JSON.stringify({ type: "result", subtype: "success", result: line }));
    server.stdin.end();
  }
});
const clientInfo = { name: "stand-in", version: "1" };
send({ id: 1, method: "initialize", params: { protocolVersion: "2025-06-18", capabilities: {}, clientInfo } });
