// Loads the plugin as opencode does, with a client that records requests instead of sending them.
//
// Usage: node opencode_host.mjs PLUGIN (terminal | script). Each line of input is a JSON array of a
// hook's name and its arguments. Each line of output has the arguments after the call, the hook's
// error, and the client's requests so far.

import { readFileSync } from "node:fs"
import { createInterface } from "node:readline"
import { Worker, isMainThread, workerData } from "node:worker_threads"

const [pluginPath, mode] = isMainThread ? process.argv.slice(2) : workerData

if (isMainThread && mode === "terminal") {
  const options = { workerData: [pluginPath, mode], stdin: true }
  process.stdin.pipe(new Worker(new URL(import.meta.url), options).stdin)
} else {
  const requests = []
  const record = (name, data) => async (request) => {
    requests.push({ name, ...request })
    return { data }
  }
  const rule = (permission, action) => ({ permission, pattern: "*", action })
  const defaultRules = [rule("*", "allow"), rule("external_directory", "ask")]
  const agents = [
    { name: "build", permission: defaultRules },
    { name: "plan", permission: [...defaultRules, rule("edit", "deny")] },
    { name: "reckless", permission: [...defaultRules, rule("*", "allow")] },
  ]
  const conversations = {
    subagent: { parentID: "first" },
    attached: { permission: [rule("question", "deny")] },
  }
  const client = {
    app: { agents: async () => ({ data: agents }) },
    tui: { publish: record("select", true), showToast: record("toast", true) },
    session: {
      get: async ({ path }) => ({ data: conversations[path.id] ?? {} }),
      create: record("create", { id: "new" }),
      promptAsync: record("prompt"),
    },
  }
  const source = readFileSync(pluginPath).toString("base64")
  const { PeerPlugin } = await import(`data:text/javascript;base64,${source}`)
  const hooks = await PeerPlugin({ client, directory: process.cwd() })
  for await (const line of createInterface({ input: process.stdin })) {
    const [name, ...values] = JSON.parse(line)
    const error = await hooks[name](...values).catch((error) => error.message)
    console.log(JSON.stringify({ values, error: error ?? null, requests }))
  }
}
