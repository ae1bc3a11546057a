// This plugin connects opencode to a peer. `peer connect opencode --remove` deletes it.
//
// The plugin decides nothing about messages. It adds the MCP server to the configuration in memory,
// translates opencode's events into calls of `peer hook`, and starts a turn when the MCP server
// asks for one.
//
// One opencode window is one session of the peer. What opencode itself calls a session is called a
// conversation here.

import { spawn } from "node:child_process"
import { randomUUID } from "node:crypto"
import { createServer } from "node:net"
import { isMainThread } from "node:worker_threads"

const SETTINGS = {}

const HOOK_TIMEOUT_MS = 20_000
const REQUEST_TIMEOUT_MS = 20_000
const MAX_REQUEST_CHARS = 65_536
// No person reads and answers a permission prompt this quickly.
const AUTOMATIC_REPLY_MS = 250

/** Run `peer hook` and return its parsed output. Rejects if the hook fails in any way. */
function runHook(event, payload) {
  const [program, ...options] = SETTINGS.command
  return new Promise((resolve, reject) => {
    const child = spawn(program, [...options, "hook", event, ...SETTINGS.identity], {
      env: { ...process.env, ...SETTINGS.variables },
      timeout: HOOK_TIMEOUT_MS,
      killSignal: "SIGKILL",
      windowsHide: true,
    })
    let output = ""
    let errors = ""
    child.stdout.setEncoding("utf8").on("data", (text) => (output += text))
    child.stderr.setEncoding("utf8").on("data", (text) => (errors += text))
    child.on("error", reject)
    child.on("close", (code, signal) => {
      if (code === 0) resolve(output)
      else reject(new Error(errors.trim() || `the hook ended with ${signal ?? code}`))
    })
    child.stdin.on("error", () => {}) // The exit code already reports a hook that did not read.
    child.stdin.end(JSON.stringify({ hook_event_name: event, ...payload }))
  }).then((output) => (output.trim() ? JSON.parse(output) : {}))
}

/** Return the data of a response from opencode's client, which reports errors as values. */
async function unwrap(request) {
  const { data, error } = await request
  if (error) throw new Error(`opencode refused the call: ${error.name ?? "unknown error"}`)
  return data
}

/** Return whether a name matches one of opencode's patterns, which may contain `*` and `?`. */
function matchesPattern(name, pattern) {
  const escaped = pattern.replace(/[.+^${}()|[\]\\]/g, "\\$&")
  return new RegExp(`^${escaped.replaceAll("*", ".*").replaceAll("?", ".")}$`).test(name)
}

/** Return whether permission rules let an agent leave the project without asking. */
function allowsAnyDirectory(rules) {
  const rule = rules.findLast(
    ({ permission, pattern }) =>
      matchesPattern("external_directory", permission) && /^(\/|~\/)?\*+$/.test(pattern),
  )
  return rule === undefined || rule.action === "allow"
}

/** Return whether a conversation is the user's, rather than a subagent's or a script's. */
function isInteractive(conversation) {
  // `opencode run --attach` forbids questions, because nobody could answer them.
  const forbidsQuestions = conversation.permission?.some(
    (rule) => rule.permission === "question" && rule.action === "deny",
  )
  return !conversation.parentID && !forbidsQuestions
}

/** The state of one opencode window. */
class Window {
  id = randomUUID()
  /** The conversation, agent and model of the latest prompt. A wake-up continues with them. */
  target = {}
  /** For each conversation with a running turn, the hook to run when it ends. */
  turnEndEvents = new Map()
  runningConversations = new Set()
  briefedConversations = new Set()
  contextByCall = new Map()
  permissionRequestTimes = new Map()
  approvesAutomatically = false
  hasStartOptions = false
  turnHooks = Promise.resolve()

  constructor(directory) {
    this.directory = directory
  }

  /** Adopt the client of a newly loaded configuration. */
  attach(client) {
    this.client = client
    this.agents = undefined
  }

  /** Whether one of the user's conversations is running. A prompt does not always start a turn. */
  get isBusy() {
    return [...this.turnEndEvents.keys()].some((id) => this.runningConversations.has(id))
  }

  buildPayload(fields) {
    return { program: "opencode", session_id: this.id, cwd: this.directory, ...fields }
  }

  /** Run a hook whose failure must not stop the agent. These run in order, so the state is true. */
  runTurnHook(event, fields = {}) {
    this.turnHooks = this.turnHooks.then(async () => {
      try {
        const output = await runHook(event, this.buildPayload(fields))
        this.showToast(output.systemMessage)
        return output
      } catch {
        this.showToast(`peer: the ${event} hook failed. ${SETTINGS.advice}`)
        return {}
      }
    })
    return this.turnHooks
  }

  showToast(message) {
    if (message) this.client.tui.showToast({ body: { message, variant: "info" } }).catch(() => {})
  }

  buildToolPayload({ tool, sessionID }, args) {
    const subagent = this.turnEndEvents.has(sessionID) ? {} : { agent_id: sessionID }
    const call = { conversation_id: sessionID, tool_name: tool, tool_input: args }
    return this.buildPayload({ ...subagent, ...call })
  }

  /** Throw if the tool call must not run, including when that cannot be determined. */
  async checkToolCall({ tool, sessionID, callID }, args) {
    const payload = this.buildToolPayload({ tool, sessionID }, args)
    let output
    try {
      output = await runHook("PreToolUse", payload)
    } catch (error) {
      throw new Error(
        "peer: cannot check whether this agent is halted, so the tool call is blocked. " +
          `${SETTINGS.advice}\n${error.message}`,
      )
    }
    this.showToast(output.systemMessage)
    const decision = output.hookSpecificOutput ?? {}
    if (decision.permissionDecision === "deny") throw new Error(decision.permissionDecisionReason)
    if (decision.additionalContext) this.contextByCall.set(callID, decision.additionalContext)
  }

  /** Add warnings and insights to a tool call's result, the only place that the model reads. */
  async appendContext(call, result) {
    const sections = [this.contextByCall.get(call.callID)]
    this.contextByCall.delete(call.callID)
    if (typeof result?.output !== "string") return
    if (call.tool === "bash") {
      const payload = this.buildToolPayload(call, call.args)
      payload.tool_response = { output: result.output, exit_code: result.metadata?.exit }
      const output = await runHook("PostToolUse", payload).catch(() => ({}))
      sections.push(output.hookSpecificOutput?.additionalContext)
    }
    result.output = [result.output, ...sections.filter(Boolean)].join("\n\n")
  }

  /** Report a prompt, and add the briefing, relevant insights and any reminder to it. */
  async startTurn({ message, parts }) {
    const id = message.sessionID
    const conversation = await unwrap(this.client.session.get({ path: { id } }))
    if (!isInteractive(conversation)) return
    this.target = { id, agent: message.agent, model: message.model }
    const prompt = parts.find((part) => part.type === "text" && !part.synthetic)?.text ?? ""
    const outputs = []
    // A wake-up brings only its own causes, so the briefing waits for the user's prompt.
    if (!this.briefedConversations.has(id) && prompt !== this.latestNotice) {
      this.briefedConversations.add(id)
      const fields = { source: "startup", conversation_id: id }
      outputs.push(await this.runTurnHook("SessionStart", fields))
    }
    this.turnEndEvents.set(id, "Stop")
    outputs.push(await this.runTurnHook("UserPromptSubmit", { prompt, conversation_id: id }))
    const text = outputs
      .flatMap((output) => output.hookSpecificOutput?.additionalContext ?? [])
      .join("\n\n")
    if (text && parts.length > 0) {
      const ids = { id: `${parts.at(-1).id}p`, messageID: message.id, sessionID: id }
      parts.push({ ...ids, type: "text", text, synthetic: true })
    }
  }

  /** Report the end of the window's last running turn. */
  async endTurn(id) {
    const event = this.turnEndEvents.get(id)
    this.runningConversations.delete(id)
    if (!this.turnEndEvents.delete(id) || this.isBusy) return
    this.contextByCall.clear()
    // The agents are normally cached, so this hook stays ahead of the next prompt's.
    const bypasses = await this.bypassesPrompts().catch(() => true)
    const output = await this.runTurnHook(event, { stop_hook_active: false, bypasses })
    // The hook asks for another turn only if the MCP server cannot reach this plugin.
    if (output.decision === "block" && !isMainThread) await this.wake(output.reason)
  }

  async handleEvent({ type, properties }) {
    switch (type) {
      case "session.status":
        if (properties.status.type === "idle") return this.endTurn(properties.sessionID)
        return this.runningConversations.add(properties.sessionID)
      case "session.error":
        if (!this.turnEndEvents.has(properties.sessionID)) return
        return this.turnEndEvents.set(properties.sessionID, "StopFailure")
      case "session.compacted":
        return this.briefedConversations.delete(properties.sessionID)
      case "session.created":
        if (isInteractive(properties.info)) this.target = { ...this.target, id: properties.info.id }
        return
      case "session.deleted":
        if (this.target.id === properties.info.id) this.target = { ...this.target, id: undefined }
        return this.endTurn(properties.info.id)
      case "permission.asked":
        return this.permissionRequestTimes.set(properties.id, performance.now())
      case "permission.replied":
        return this.recordPermissionReply(properties)
    }
  }

  /** Infer the "auto-approve" switch of the command palette, which plugins cannot read. */
  recordPermissionReply({ requestID, reply }) {
    const delayMs = performance.now() - this.permissionRequestTimes.get(requestID)
    this.permissionRequestTimes.delete(requestID)
    this.approvesAutomatically = reply === "once" && delayMs < AUTOMATIC_REPLY_MS
  }

  /** Before the first prompt, derive the target from the options that opencode was started with. */
  async applyStartOptions(options) {
    if (this.hasStartOptions) return
    let id = this.target.id ?? options.session ?? undefined
    if (!id && options.resumes) {
      const conversations = await unwrap(this.client.session.list())
      conversations.sort((first, second) => second.time.updated - first.time.updated)
      id = conversations.find((conversation) => !conversation.parentID)?.id
    }
    const messages = id ? await unwrap(this.client.session.messages({ path: { id } })) : []
    const prompt = messages.findLast(({ info }) => info.role === "user")?.info
    const [providerID, ...modelName] = options.model?.split("/") ?? []
    const model = providerID ? { providerID, modelID: modelName.join("/") } : prompt?.model
    this.target = { id, agent: options.agent ?? prompt?.agent, model, ...this.target }
    this.hasStartOptions = true
  }

  /** Return whether a turn that started now would run without opencode's permission prompts. */
  async bypassesPrompts() {
    const agents = (this.agents ??= await unwrap(this.client.app.agents()))
    const target = this.target
    // opencode lists its default agent first.
    const agent = target.agent ? agents.find(({ name }) => name === target.agent) : agents[0]
    return this.approvesAutomatically || allowsAnyDirectory(agent.permission)
  }

  /** Start a turn with a notice, and show it, because the turn may need the user's permission. */
  async wake(notice) {
    this.latestNotice = notice
    const target = this.target
    const id = target.id ?? (await unwrap(this.client.session.create({ body: {} }))).id
    const selection = { type: "tui.session.select", properties: { sessionID: id } }
    await unwrap(this.client.tui.publish({ body: selection }))
    const { agent, model } = target
    const body = { agent, model, variant: model?.variant, parts: [{ type: "text", text: notice }] }
    await unwrap(this.client.session.promptAsync({ path: { id }, body }))
  }
}

/**
 * Answer the MCP server's requests, each one line of JSON, on the loopback interface.
 *
 * Only the MCP server is given the token. The agent's shell is not.
 */
async function serveRequests(window) {
  const token = randomUUID()
  async function answer(line) {
    const request = JSON.parse(line)
    if (request.token !== token) throw new Error("the token is wrong")
    await window.applyStartOptions(request.options)
    if (request.notice === undefined) {
      return { bypasses: await window.bypassesPrompts(), busy: window.isBusy }
    }
    await window.wake(request.notice)
    return {}
  }
  const server = createServer((socket) => {
    let line = ""
    socket.setTimeout(REQUEST_TIMEOUT_MS, () => socket.destroy())
    socket.on("error", () => {})
    socket.setEncoding("utf8").on("data", async (text) => {
      if (line.endsWith("\n")) return
      line += text
      if (line.length > MAX_REQUEST_CHARS) return socket.destroy()
      if (!line.endsWith("\n")) return
      const response = await answer(line).catch((error) => ({ error: error.message }))
      socket.end(`${JSON.stringify(response)}\n`)
    })
  })
  await new Promise((resolve, reject) => server.on("error", reject).listen(0, "127.0.0.1", resolve))
  server.unref()
  return { server, address: `${server.address().port} ${token}` }
}

/** Add the MCP server and the permission prompts to opencode's configuration. */
function configure(config, variables) {
  // An entry in opencode.json holds the user's own settings, such as `timeout` or `enabled`.
  const entry = config.mcp?.peer
  const isUnrelatedServer = entry?.type !== undefined && !entry.environment?.PEER_AGENT
  if (isUnrelatedServer) return
  const environment = { ...entry?.environment, ...SETTINGS.variables, ...variables }
  const command = [...SETTINGS.command, "mcp"]
  config.mcp = { ...config.mcp, peer: { ...entry, type: "local", command, environment } }
  // Without a rule, opencode runs any MCP tool. The last matching rule wins, so the user's win.
  const prompts = SETTINGS.promptedTools
    .filter((tool) => config.permission?.[tool] === undefined)
    .map((tool) => [tool, "ask"])
  config.permission = { ...Object.fromEntries(prompts), ...config.permission }
}

// opencode calls the plugin again whenever it reloads its configuration.
const windowsByDirectory = new Map()

export const PeerPlugin = async ({ client, directory }) => {
  const window = windowsByDirectory.get(directory) ?? new Window(directory)
  windowsByDirectory.set(directory, window)
  window.attach(client)
  // Only the terminal interface runs plugins in a worker thread; `opencode run` and servers do not.
  // An exception here would unload the plugin and its halt check, so it only disables wake-ups.
  const channel = isMainThread ? undefined : await serveRequests(window).catch(() => undefined)
  const variables = {
    PEER_OPENCODE_WINDOW: isMainThread ? "" : window.id,
    PEER_OPENCODE_CHANNEL: channel?.address ?? "",
  }
  return {
    config: async (config) => configure(config, variables),
    event: async ({ event }) => void (await window.handleEvent(event).catch(() => {})),
    dispose: async () => void channel?.server.close(),
    "shell.env": async (_, output) => void Object.assign(output.env, SETTINGS.variables),
    // An exception would discard the user's prompt.
    "chat.message": (_, output) => window.startTurn(output).catch(() => {}),
    "tool.execute.before": (input, output) => window.checkToolCall(input, output.args),
    "tool.execute.after": (input, output) => window.appendContext(input, output),
  }
}
