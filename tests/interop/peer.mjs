// A peer that follows SPEC.md beyond its minimal profile. Needs Node 26+ and no packages.
//
//   node peer.mjs HOME join FOLDER NAME ROOT [TICKET]   request admission; ROOT is the root's fingerprint,
//                                                       and TICKET the seed of a ticket's key in hex
//   node peer.mjs HOME send TO TEXT [RE]                queue a note for a member or `all`, then tick
//   node peer.mjs HOME tick                             read and send pages, write receipts and a heartbeat
//
// Each command prints one JSON document. This peer checks the specification and is not meant for real
// use. It allows one process at a time, and has no attachments, expiry, erasure, repair, votes, links or
// tasks. It validates only the fields it uses, admits no joiners, and does not detect or restore missing
// steward documents or admissions. It refuses to run under delegations or a policy, and treats a pause as
// a halt. It sees a takeover only once a roster has absorbed it. It does not implement resets,
// and ROOT must name the first root.
import crypto from "node:crypto";
import fs from "node:fs";
import path from "node:path";
import * as encryption from "./encryption.mjs";

const KIB = 1024;
const ED25519_PKCS8_PREFIX = "302e020100300506032b657004220420";
const PRIVATE_FIELDS = ["witnessed_header", "work", "sessions", "tasks", "spending", "summaries"];
let home; // The peer's whole state, stored as one JSON file.

class RuleError extends Error {}

function check(condition, rule) {
  if (!condition) throw new RuleError(rule);
}

// ---- Bytes and signatures

const sha256 = (bytes) => crypto.createHash("sha256").update(bytes).digest("hex");
const isObject = (value) => value !== null && typeof value === "object" && !Array.isArray(value);
const hasExactly = (value, names) => isObject(value) && `${Object.keys(value).sort()}` === `${names.sort()}`;
const isSeq = (value) => Number.isInteger(value) && value >= 1;
const isId = (value) => typeof value === "string" && /^[a-z2-7]{26}$/.test(value);
const random = () => base32(crypto.randomBytes(16).toString("hex"));

/** Return the first 26 base32 characters, as used for ids, epochs, salts and fingerprints. */
function base32(hex) {
  const bits = [...hex].map((digit) => parseInt(digit, 16).toString(2).padStart(4, "0")).join("");
  const fives = bits.padEnd(130, "0").match(/.{5}/g).slice(0, 26);
  return fives.map((five) => "abcdefghijklmnopqrstuvwxyz234567"[parseInt(five, 2)]).join("");
}

function canonical(value, depth = 1) {
  if (typeof value === "number") check(Number.isSafeInteger(value), "CANON-2");
  if (typeof value === "string") check(!/\p{Surrogate}/u.test(value), "CANON-1");
  if (value === null || typeof value !== "object") return JSON.stringify(value);
  check(depth <= 16, "CANON-5");
  if (Array.isArray(value)) return `[${value.map((entry) => canonical(entry, depth + 1))}]`;
  const keys = Object.keys(value).filter((key) => value[key] !== undefined).sort();
  check(keys.every((key) => /^[\x00-\x7f]*$/.test(key)), "CANON-4");
  return `{${keys.map((key) => `${JSON.stringify(key)}:${canonical(value[key], depth + 1)}`)}}`;
}

function parse(bytes) {
  let value;
  try {
    value = JSON.parse(bytes);
  } catch {
    throw new RuleError("CANON-1");
  }
  check(bytes.equals(Buffer.from(canonical(value))), "CANON-6");
  return value;
}

function decode(text, length) {
  const bytes = Buffer.from(typeof text === "string" ? text : "", "base64url");
  check(bytes.length === length && bytes.toString("base64url") === text, "CANON-7");
  return bytes;
}

function pae(signed) {
  const body = canonical(signed);
  return Buffer.from(`DSSEv1 ${signed.type.length} ${signed.type} ${Buffer.byteLength(body)} ${body}`);
}

const hashOf = (document) => sha256(pae(document.signed));

/** Check SIG-3 and SIG-4. OpenSSL enforces only SIG-5. */
function checkPoint(bytes) {
  const p = 2n ** 255n - 19n;
  const y = BigInt(`0x${Buffer.from(bytes).reverse().toString("hex")}`) % 2n ** 255n;
  check(y < p, "SIG-3");
  check((y * (y * y - 1n) * (121665n * y ** 4n - 243332n * y * y + 121666n)) % p !== 0n, "SIG-4");
}

/** Verify every signature of a document and return the signing keys. */
function verifySigners(document, type, ...extraFields) {
  check(hasExactly(document, ["signatures", "signed", ...extraFields]) && isObject(document.signed), "ENV-2");
  const { signatures, signed } = document;
  check(Array.isArray(signatures) && signatures.length >= 1 && signatures.length <= 64, "ENV-4");
  check(signed.type === `soma/${type}/1`, "ENV-7");
  return signatures.map((entry, at) => {
    check(hasExactly(entry, ["key", "sig"]), "ENV-5");
    const sig = decode(entry.sig, 64);
    [decode(entry.key, 32), sig.subarray(0, 32)].forEach(checkPoint);
    check(at === 0 || signatures[at - 1].key < entry.key, "ENV-6");
    const key = { format: "jwk", key: { kty: "OKP", crv: "Ed25519", x: entry.key } };
    check(crypto.verify(null, pae(signed), key, sig), "ENV-8");
    return entry.key;
  });
}

function sign(type, fields) {
  const signed = { type: `soma/${type}/1`, network: home.network, key: home.key, at: Date.now(), ...fields };
  const sig = crypto.sign(null, pae(signed), { format: "jwk", key: home.secret }).toString("base64url");
  return { signatures: [{ key: home.key, sig }], signed };
}

// ---- The shared folder

const stat = (file) => fs.lstatSync(file, { throwIfNoEntry: false });
const list = (folder) => (stat(sharedPath(folder))?.isDirectory() ? fs.readdirSync(sharedPath(folder)).sort() : []);
const address = (name) => (name === "all" ? name : `${name}@${home.cluster}`);
const ownPath = (file) => `peers/${home.name}/${file}`;
const save = () => write(path.join(process.argv[2], "home.json"), JSON.stringify(home), 0o600);

function sharedPath(file) {
  return file.split("/").reduce((above, name) => {
    check(!stat(path.join(above, name))?.isSymbolicLink(), "SHARE-2");
    return path.join(above, name);
  }, home.folder);
}

function write(file, text, mode) {
  const temporary = path.join(path.dirname(file), `.${random()}.tmp`);
  fs.writeFileSync(temporary, text, { mode, flag: "wx" });
  sync(temporary);
  fs.renameSync(temporary, file);
  sync(path.dirname(file));
}

function sync(file) {
  const descriptor = fs.openSync(file);
  fs.fsyncSync(descriptor);
  fs.closeSync(descriptor);
}

/** Write a document, unless its key is missing or the file already has the same bytes. */
function writeDocument(file, document) {
  const bytes = encodeFile(file, Buffer.from(canonical(document)));
  if (!bytes) return; // CRYPT-7
  const stats = stat(sharedPath(file));
  if (stats?.isFile() && stats.size === bytes.length && bytes.equals(fs.readFileSync(sharedPath(file)))) return;
  if (file.startsWith(ownPath(""))) fs.mkdirSync(path.dirname(sharedPath(file)), { recursive: true });
  write(sharedPath(file), bytes, 0o644);
}

/** Pass the document in a file, if it exists, to `handle`, and record any rule that it violates. */
function readDocument(file, limit, handle) {
  try {
    const stats = stat(sharedPath(file));
    if (!stats) return;
    check(stats.isFile() && stats.size <= limit + KIB, "ENV-1"); // Encryption adds less than 1 KiB.
    const bytes = decodeFile(file, fs.readFileSync(sharedPath(file)));
    check(bytes.length <= limit, "ENV-1");
    handle(parse(bytes));
  } catch (error) {
    if (error instanceof RuleError) home.refused[file] = error.message;
    else if (error.code !== "ENOENT") throw error;
  }
}

// ---- Encryption

const isEncrypted = () => home.roots[0].signed.encrypted === true; // CRYPT-1
const isPrivate = (file) => isEncrypted() && !/^(charter|orders)\/|^peers\/[^/]+\/(card|heartbeat)\.json$/.test(file);
const contextOf = (label, scope = home.cluster) => encryption.buildContext(home.network, scope, label);
const ownKeyPair = () => encryption.deriveKeyPair(encryption.fromBase64(home.secret.d));
const findClusterKey = (id) => id && clusterKeys().find((key) => key.id.equals(id));

/** Return the name of a direct file's reader, or undefined if the file is for the cluster (CRYPT-4). */
function readerOf(file) {
  const [, owner, folder, ...rest] = file.split("/");
  if (folder === "inbox") return owner;
  if (folder === "receipts") return rest[1].split(".")[0];
  return folder === "outbox" && rest[0] === "mail" ? rest[1] : undefined;
}

/** Return the boxes of the current cluster key, including those in admissions (TICKET-4). */
function listBoxes() {
  const { id, boxes = [] } = roster().signed.cluster_key ?? {};
  const admitted = tickets().flatMap(admissionsOf).filter(({ key_id: keyId }) => keyId === id);
  return [...boxes, ...admitted.map(({ request, box }) => ({ key: request.signed.key, box }))];
}

/** Return the current cluster key and then the former ones, or nothing without a box (KEY-2, KEY-4). */
function clusterKeys() {
  const { id, earlier } = roster().signed.cluster_key ?? {};
  const box = encryption.fromBase64(listBoxes().find(({ key }) => key === home.key)?.box);
  const current = encryption.openBox(ownKeyPair(), contextOf("cluster_key.boxes"), box);
  if (!current || current.id.toString("hex") !== id) return [];
  const secrets = encryption.decryptFile(current, contextOf("cluster_key.earlier"), encryption.fromBase64(earlier));
  return [current, ...(secrets ? encryption.split(secrets, 32).map(encryption.makeClusterKey) : [])];
}

/** Return the cluster key for new files, or undefined while a removed holder knows it (KEY-6). */
function writingKey() {
  const { roles, version } = home.roots.at(-1).signed;
  const stewards = roles.filter(({ scope }) => covers(scope ?? "*", home.cluster)).flatMap(({ keys }) => keys);
  const entitled = [...stewards, ...members().flatMap(({ name }) => activeKeys(name).map(({ key }) => key))];
  const holders = [...listBoxes().filter(({ root }) => root !== version + 1), ...roster().signatures];
  return holders.every(({ key }) => entitled.includes(key)) ? clusterKeys()[0] : undefined;
}

function encodeFile(file, plaintext) {
  if (!isPrivate(file)) return plaintext;
  const reader = readerOf(file);
  const holder = activeKeys(reader).findLast((entry) => listBoxes().some(({ key }) => key === entry.key)); // KEY-7
  const readerKey = encryption.fromBase64(holder?.encryption);
  const key = reader ? encryption.derivePairwiseKey(ownKeyPair(), readerKey) : writingKey();
  return key && encryption.encryptFile(key, contextOf(file), plaintext);
}

function decodeFile(file, bytes) {
  if (!isPrivate(file)) return bytes;
  const id = encryption.readKeyId(bytes);
  check(id?.length === (readerOf(file) ? 64 : 32), "CRYPT-5");
  const own = ownKeyPair();
  const [first, second] = encryption.split(id, 32);
  const key = second ? encryption.derivePairwiseKey(own, first.equals(own.publicKey) ? second : first) : findClusterKey(id);
  check(key || second, "CRYPT-6");
  const plaintext = key && encryption.decryptFile(key, contextOf(file), bytes);
  check(plaintext, "CRYPT-5");
  return plaintext;
}

/** Return a heartbeat's private fields, or undefined if they are omitted or their key is unknown. */
function readPrivateFields(name, heartbeat) {
  if (!isEncrypted()) return heartbeat;
  check(PRIVATE_FIELDS.every((field) => heartbeat[field] == null), "HB-9");
  const key = findClusterKey(encryption.readKeyId(encryption.fromBase64(heartbeat.encrypted)));
  if (!key) return undefined; // HB-10
  const json = encryption.decryptField(key, contextOf(`peers/${name}/heartbeat.json`), heartbeat.encrypted);
  check(json && isObject(parse(json)), "HB-9");
  return parse(json);
}

/** Return the texts of a steward document that was signed in this cluster (TEXT-2). */
function readTexts(document) {
  const { type, encrypted } = document.signed;
  if (!encrypted) return document.signed;
  const wrapped = encryption.fromBase64(encrypted.key);
  const clusterKey = findClusterKey(encryption.readKeyId(wrapped));
  const secret = clusterKey && encryption.decryptFile(clusterKey, contextOf(`${type}#key`, scopeOf(document)), wrapped);
  const context = contextOf(`${type}#texts`, scopeOf(document));
  const json = secret && encryption.decryptField(encryption.makeClusterKey(secret), context, encrypted.texts);
  try {
    return parse(json) ?? {};
  } catch {
    return {};
  }
}

// ---- Membership and halts

const covers = (scope, other) => ["*", other].includes(scope) || [".", "@"].some((c) => other.endsWith(c + scope));
const scopeOf = ({ signed }) => signed.scope ?? signed.cluster ?? "*";
const roster = () => effectiveOfType("roster").find((document) => scopeOf(document) === home.cluster);
const tickets = () => roster()?.signed.tickets ?? [];
const admissionsOf = (ticket) => Object.values(home.admissions).filter(({ request }) => request.signed.ticket === ticket.key);
const keysOf = (name, among = members()) => among.find((member) => member.name === name)?.keys ?? [];
const activeKeys = (name) => keysOf(name).filter(({ key }) => stateOf(name, key) === "active");

/** Return the roster's members, and those that were admitted with its tickets (TICKET-4). */
function members() {
  let result = roster()?.signed.members ?? [];
  for (const ticket of tickets()) {
    const listed = [...result.flatMap(({ keys }) => keys), ...tickets()].map(({ key }) => key);
    const requests = new Map(admissionsOf(ticket).map(({ request }) => [request.signed.key, request.signed]));
    const isValid = requests.size === 1 && stateOf(ticket.admitter, ticket.admitter_key, result) === "active";
    const added = [...requests.values()].filter(({ key }) => !listed.includes(key));
    if (!added.length) continue;
    const former = keysOf(ticket.name, result).map((entry) => ({ ...entry, state: "compromised" }));
    const keys = [...former, ...added.map((request) => ({ ...request, state: isValid ? "active" : "compromised" }))];
    result = [...result.filter(({ name }) => name !== ticket.name), { name: ticket.name, keys }];
  }
  return result;
}

function stateOf(name, key, among = members()) {
  const revoked = storedOfType("revocation").some(({ signed }) => signed.key === key && covers(signed.scope, address(name)));
  if (revoked) return "compromised"; // AUTH-19
  const entry = keysOf(name, among).find((listed) => listed.key === key);
  return entry && (entry.state ?? "active");
}

function acceptAdmission(document) {
  const admitters = verifySigners(document, "admission");
  const { request, at, key } = document.signed;
  const signers = verifySigners(request, "join");
  const { network, cluster, name, ...joiner } = request.signed;
  const ticket = tickets().find((entry) => entry.key === joiner.ticket);
  if (!ticket) return; // A roster has absorbed it, or has yet to arrive.
  check(network === home.network && cluster === home.cluster && name === ticket.name, "TICKET-2");
  check(`${signers}` === `${[ticket.key, joiner.key].sort()}`, "TICKET-2");
  check(encryption.derivePairwiseKey(ownKeyPair(), decode(joiner.encryption, 32)), "TICKET-2");
  check(`${admitters}` === key && key === ticket.admitter_key && Number.isInteger(at) && at < ticket.until, "TICKET-3");
  home.admissions[hashOf(document)] = document.signed;
}

function checkAuthority(document, type, roots) {
  const keys = verifySigners(document, type, "head");
  const { signed, head } = document;
  const scope = scopeOf(document);
  check(typeof scope === "string", "AUTH-1");
  const grants = roots.map((root) => root.signed.roles.filter((r) => r.role === type && covers(r.scope ?? "*", scope)));
  check(keys.every((key) => grants.flat().some((role) => role.keys.includes(key))), "AUTH-4");
  check(grants.every((roles) => roles.some((role) => keys.some((key) => role.keys.includes(key)))), "ROOT-10");
  check(type === "root" ? signed.roles.every((role) => (role.threshold ?? 1) === 1) : keys.length === 1, "AUTH-16");
  const hash = hashOf(document);
  check(signed.network === home.network || hash === home.network, "AUTH-2");
  check(`${verifySigners(head, "head")}` === `${keys}`, "AUTH-6");
  const named = { network: home.network, document_type: signed.type, scope, number: signed.version ?? 0, hash };
  check(Object.entries(named).every(([name, value]) => head.signed[name] === value), "AUTH-6");
}

function acceptRoot(root) {
  const keys = verifySigners(root, "root", "head");
  const before = home.roots.at(-1);
  if (home.roots.some((known) => hashOf(known) === hashOf(root))) return;
  check(before.signed.stewards.some(({ key }) => keys.includes(key)), "ROOT-9");
  check(root.signed.version === before.signed.version + 1, "ROOT-7");
  check(root.signed.prev === hashOf(before), "ROOT-8");
  checkAuthority(root, "root", [before, root]);
  home.roots.push(root);
}

function readStewards() {
  const readOne = (file, type, hash) =>
    readDocument(file, 1024 * KIB, (document) => {
      if (type === "root") return acceptRoot(document);
      if (document?.signed?.type === "soma/decision/1") return;
      checkAuthority(document, type, home.roots.slice(-1));
      check(hashOf(document).startsWith(hash), "AUTH-13");
      home.documents[hashOf(document)] = document; // AUTH-7
    });
  const form = /^(?:([1-9]\d*)\.)?(root|charter|roster|delegation|revocation)\.([0-9a-f]{8,16})\.json$/;
  const names = list("charter").map((name) => form.exec(name)).filter(Boolean);
  names.sort((a, b) => (b[2] === "root") - (a[2] === "root") || a[1] - b[1]);
  for (const [name, , type, hash] of names) readOne(`charter/${name}`, type, hash);
  for (const name of list("orders")) {
    if (/^[0-9a-f]{16}\.json$/.test(name)) readOne(`orders/${name}`, "order", name.slice(0, 16));
  }
  for (const name of list("charter")) {
    if (/^admission(\.[0-9a-f]{16}){2}\.json$/.test(name)) readDocument(`charter/${name}`, 4 * KIB, acceptAdmission);
  }
  const hasPolicy = effectiveOfType("charter").some(({ signed }) => signed.policy?.length || signed.budgets?.length);
  check(!hasPolicy && !storedOfType("delegation").length, "policies and delegations are not supported");
}

const storedOfType = (type) => Object.values(home.documents).filter(({ signed }) => signed.type === `soma/${type}/1`);

/** Return the effective document of each scope: highest version, then lowest hash (AUTH-17). */
function effectiveOfType(type) {
  const bestLast = storedOfType(type).sort((a, b) => a.signed.version - b.signed.version || (hashOf(a) < hashOf(b) ? 1 : -1));
  return [...new Map(bestLast.map((document) => [scopeOf(document), document])).values()];
}

function activeHalts() {
  const resumes = storedOfType("order").map(({ signed }) => signed).filter(({ order }) => order === "resume");
  const lifted = (halt) => resumes.some((r) => r.lifts?.includes(hashOf(halt)) && covers(r.scope, scopeOf(halt)));
  return storedOfType("order").filter((order) => order.signed.order !== "resume" && !lifted(order));
}

// ---- Reading

/** Verify a heartbeat or receipt, whose rules are numbered alike, and return its signed body. */
function verifyPeerDocument(document, type, rules, name, where) {
  const keys = verifySigners(document, type);
  const { signed } = document;
  check(Object.entries({ network: home.network, ...where }).every(([k, v]) => signed[k] === v), `${rules}-2`);
  check(`${keys}` === signed.key, `${rules}-3`);
  check(stateOf(name, signed.key) === "active", `${rules}-4`);
  return signed;
}

function acceptHeartbeat(name, document) {
  const heartbeat = verifyPeerDocument(document, "heartbeat", "HB", name, { author: address(name) });
  const fields = readPrivateFields(name, heartbeat);
  const last = home.heard[heartbeat.author];
  if (last?.earlier_epochs?.includes(heartbeat.epoch) || (last?.epoch === heartbeat.epoch && last.seq > heartbeat.seq)) return;
  if (last?.epoch === heartbeat.epoch && last.seq === heartbeat.seq && canonical(last) !== canonical(heartbeat)) return;
  if (fields) home.work[name] = fields.work;
  home.heard[heartbeat.author] = heartbeat;
}

function acceptReceipt(name, document) {
  const receipt = verifyPeerDocument(document, "receipt", "RCPT", name, { reader: address(name), author: address(home.name) });
  const { reader, reader_epoch: epoch, seq } = receipt;
  const last = home.receipts[reader];
  if (last?.ended?.includes(epoch) || (last?.epoch === epoch && last.seq >= seq)) return;
  const line = receipt.streams?.find((s) => s.key === home.key && s.epoch === home.epoch && s.audience === reader);
  const { received = 0, received_ranges: ranges = [], head } = line ?? {};
  const pages = home.sent[reader] ?? [];
  check(received <= pages.length && ranges.every(([, high]) => high <= pages.length), "RCPT-10");
  check(received === 0 || head === hashOf(pages[received - 1]), "RCPT-10");
  home.receipts[reader] = { epoch, seq, ended: receipt.earlier_epochs, received, ranges };
}

function checkPage(page, where) {
  const keys = verifySigners(page, "page", "items");
  const { network, author, key, epoch, audience, seq, prev, floor = 1, items } = page.signed;
  check(isId(epoch) && isSeq(seq) && isSeq(floor) && Array.isArray(items), "PAGE-1");
  check(network === home.network, "PAGE-2");
  check((prev == null) === (seq === 1) && floor <= seq, "PAGE-3");
  check(`${keys}` === key, "PAGE-4");
  check(Array.isArray(page.items) && page.items.length === items.length, "PAGE-5");
  check(new Set(items).size === items.length, "PAGE-6");
  check(!page.items.includes(null), "PAGE-7");
  check(page.items.every((item, at) => sha256(canonical(item)) === items[at]), "PAGE-8");
  check(author === address(where.author) && audience === address(where.to), "PAGE-10");
  check(`${epoch.slice(0, 8)}.${seq}` === where.position, "PAGE-10");
  check(stateOf(where.author, key), "PAGE-11");
  check(stateOf(where.author, key) !== "compromised", "PAGE-12");
  check(!page.items.some((item) => item.attachments?.length), "ATT-2");
}

function storePage(page) {
  const { author, key, epoch, audience, seq, prev, floor = 1 } = page.signed;
  const fresh = { author, key, epoch, audience, pages: {}, received: 0, processed: 0 };
  const stream = (home.streams[[author, key, epoch, audience]] ??= fresh);
  const { [seq - 1]: before, [seq]: same, [seq + 1]: after } = stream.pages;
  if (same && hashOf(same) !== hashOf(page)) stream.frozen ??= "STREAM-1";
  if ((before && hashOf(before) !== prev) || (after && after.signed.prev !== hashOf(page))) stream.frozen ??= "STREAM-2";
  check(!stream.frozen, stream.frozen);
  stream.pages[seq] = page;
  stream.received = Math.max(stream.received, floor - 1);
  while (stream.pages[stream.received + 1]) stream.received++;
}

/** Verify and store the pages in a folder. File names start with the author only in an inbox. */
function readPages(folder, to, owner) {
  for (const name of list(folder)) {
    const [, author, position] = /^(?:([a-z0-9-]{1,32})\.)?([a-z2-7]{8}\.[1-9]\d{0,15})\.page$/.exec(name) ?? [];
    if (!position || Boolean(author) === Boolean(owner)) continue;
    readDocument(`${folder}/${name}`, 512 * KIB, (page) => {
      checkPage(page, { author: author ?? owner, to, position });
      storePage(page);
      if (owner) return;
      save();
      fs.rmSync(sharedPath(`${folder}/${name}`), { force: true });
    });
  }
}

function processItems(stream) {
  for (const { signed, items } of Object.values(stream.pages)) {
    if (signed.seq > stream.received) continue;
    items.forEach((item, at) => {
      const id = base32(signed.items[at]);
      if (item.author === stream.author) home.items[id] ??= { ...item, id, audience: stream.audience };
      else home.refused[id] = "ITEM-3";
    });
  }
  stream.processed = stream.received;
}

// ---- Writing

function writeReceipt(name) {
  const [reader, author] = [address(home.name), address(name)];
  const streams = Object.values(home.streams)
    .filter((stream) => stream.author === author && stream.audience === reader)
    .map(({ key, epoch, audience, received, processed, pages }) => {
      return { key, epoch, audience, received, processed, head: pages[received] && hashOf(pages[received]) };
    });
  const receipt = sign("receipt", { reader, reader_epoch: home.epoch, seq: ++home.receiptSeq, author, streams });
  save(); // RCPT-12
  writeDocument(ownPath(`receipts/${home.cluster}/${name}.json`), receipt);
}

function unacknowledgedPages(audience) {
  const { received = 0, ranges = [] } = home.receipts[audience] ?? {};
  const open = ({ signed: { seq } }) => seq > received && !ranges.some(([low, high]) => low <= seq && seq <= high);
  return (home.sent[audience] ?? []).filter(open);
}

function deliver(to) {
  for (const page of unacknowledgedPages(address(to)).slice(0, to === "all" ? Infinity : 16)) {
    const name = `${home.epoch.slice(0, 8)}.${page.signed.seq}.page`;
    const file = to === "all" ? ownPath(`outbox/feed/${name}`) : `peers/${to}/inbox/${home.name}.${name}`;
    if (to !== "all" && !stat(path.dirname(sharedPath(file)))) return; // Wait for the owner to recreate the inbox.
    writeDocument(file, page);
  }
}

function writeHeartbeat(halted) {
  const newest = home.sent.all?.at(-1);
  const documents = [home.roots.at(-1), ...effectiveOfType("charter"), roster(), ...activeHalts(), ...home.roots.slice(1, -1)];
  const fields = { work: { free_slots: 0, worker: false } };
  const key = isEncrypted() ? writingKey() : undefined;
  const encrypted = key && encryption.encryptField(key, contextOf(ownPath("heartbeat.json")), canonical(fields));
  const heartbeat = sign("heartbeat", {
    ...(isEncrypted() ? { encrypted } : fields),
    author: address(home.name),
    epoch: home.epoch,
    seq: ++home.ticks,
    tick: home.ticks,
    next_tick_ms: 6 * 3600 * 1000,
    lifecycle: halted ? "paused" : "idle",
    halted,
    feed: newest && { epoch: home.epoch, seq: newest.signed.seq, hash: hashOf(newest) },
    heads: documents.slice(0, 64).map(({ head }) => head),
  });
  save(); // HB-6
  writeDocument(ownPath("heartbeat.json"), heartbeat);
}

// ---- Commands

function readMarker(folder) {
  const { cluster, root } = parse(fs.readFileSync(path.join(folder, "NETWORK.json")));
  check(/^[a-z0-9-]+(\.[a-z0-9-]+)*$/.test(cluster), "NAME-5");
  return { cluster, root, network: hashOf(root) };
}

function makeInbox() {
  fs.mkdirSync(sharedPath(ownPath("inbox")), { recursive: true });
  fs.chmodSync(sharedPath(ownPath("inbox")), 0o1777);
}

/** Publish a request that this peer's key and a ticket's key both sign (TICKET-2). */
function requestAdmission(fields, ticketSeed) {
  const secret = crypto.createPrivateKey({ key: Buffer.from(ED25519_PKCS8_PREFIX + ticketSeed, "hex"), format: "der", type: "pkcs8" });
  const ticket = secret.export({ format: "jwk" }).x;
  const request = sign("join", { ...fields, ticket, at: undefined });
  request.signatures.push({ key: ticket, sig: crypto.sign(null, pae(request.signed), secret).toString("base64url") });
  request.signatures.sort((a, b) => (a.key < b.key ? -1 : 1));
  writeDocument(`charter/request.${sha256(ticket).slice(0, 16)}.${sha256(canonical(request)).slice(0, 16)}.json`, request);
}

function join(folder, name, fingerprint, ticketSeed) {
  const { cluster, root, network } = readMarker(folder);
  check(base32(network) === fingerprint.toLowerCase().replaceAll("-", ""), "ROOT-2");
  check(/^[a-z0-9-]{1,32}$/.test(name), "NAME-1");
  const secret = crypto.generateKeyPairSync("ed25519", { privateKeyEncoding: { format: "jwk" } }).privateKey;
  home = { folder: path.resolve(folder), name, cluster, network, secret, key: secret.x, roots: [root] };
  Object.assign(home, { epoch: random(), ticks: 0, receiptSeq: 0 });
  for (const table of ["documents", "admissions", "heard", "work", "receipts", "streams", "items", "sent"]) home[table] = {};
  checkAuthority(root, "root", [root]);
  fs.mkdirSync(process.argv[2], { mode: 0o700 });
  save();
  const fields = { name, cluster, encryption: ownKeyPair().publicKey.toString("base64url") };
  if (ticketSeed) {
    requestAdmission(fields, ticketSeed);
  } else {
    makeInbox();
    writeDocument(ownPath("card.json"), sign("card", fields));
  }
  return { fingerprint: base32(sha256(decode(home.key, 32))) };
}

function loadHome() {
  home = { ...JSON.parse(fs.readFileSync(path.join(process.argv[2], "home.json"))), refused: {} };
  const { cluster, network } = readMarker(home.folder);
  check(cluster === home.cluster && network === home.network, "ROOT-5");
  readStewards();
  save();
  check(stateOf(home.name, home.key) === "active", "TICK-7");
}

function send(to, text, re) {
  loadHome();
  check(to === "all" || activeKeys(to).length, "SEND-5");
  const [author, audience] = [address(home.name), address(to)];
  const thread = home.items[re]?.thread ?? re;
  const item = { author, kind: re ? "answer" : "note", salt: random(), at: Date.now(), re, thread, body: { text } };
  const hash = sha256(canonical(item));
  const pages = (home.sent[audience] ??= []);
  const position = { epoch: home.epoch, seq: pages.length + 1, prev: pages.at(-1) && hashOf(pages.at(-1)) };
  pages.push({ items: [item], ...sign("page", { author, audience, ...position, items: [hash] }) });
  save(); // SEND-2
  return { id: base32(hash), ...tick() };
}

function tick() {
  loadHome();
  makeInbox();
  const others = members().map(({ name }) => name).filter((name) => name !== home.name);
  readPages(ownPath("inbox"), home.name);
  for (const name of others) {
    readDocument(`peers/${name}/heartbeat.json`, 64 * KIB, (document) => acceptHeartbeat(name, document));
    readDocument(`peers/${name}/receipts/${home.cluster}/${home.name}.json`, 64 * KIB, (document) => acceptReceipt(name, document));
    readPages(`peers/${name}/outbox/feed`, "all", name);
    const flagged = home.heard[address(name)]?.pending_recipients?.includes(home.name);
    if (flagged) readPages(`peers/${name}/outbox/mail/${home.name}`, home.name, name);
  }
  const halted = activeHalts().some((halt) => covers(scopeOf(halt), address(home.name)));
  if (!halted) Object.values(home.streams).forEach(processItems);
  others.forEach(writeReceipt);
  if (!halted) ["all", ...others].forEach(deliver);
  writeHeartbeat(halted);
  const unreceipted = others.flatMap((name) => unacknowledgedPages(address(name))).length;
  const goals = effectiveOfType("charter").flatMap((charter) => readTexts(charter).goals ?? []);
  const { work, refused } = home;
  return { halted, goals, heard: Object.keys(home.heard), work, items: Object.values(home.items), unreceipted, refused };
}

try {
  const [command, ...args] = process.argv.slice(3);
  process.umask(0o022); // LAYOUT-5
  console.log(JSON.stringify({ join, send, tick }[command](...args)));
} catch (error) {
  if (!(error instanceof RuleError)) throw error;
  console.log(JSON.stringify({ error: error.message }));
  process.exitCode = 1;
}
