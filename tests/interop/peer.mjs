// A small peer, written from SPEC.md and sample_network/ alone. Node 20 or newer, no packages.
//
//   node peer.mjs HOME join FOLDER NAME ROOT   ask to be admitted; ROOT is the root's fingerprint
//   node peer.mjs HOME send TO TEXT [RE]       keep a note for a member or `all`, then tick
//   node peer.mjs HOME tick                    read, receipt, deliver, beat
//
// Each prints one JSON document. It shows that the specification is enough, and is not for real work:
// one process at a time; no attachments, encryption, expiry, erasure, repair, votes, links or tasks;
// it checks only the forms that it uses, and neither misses nor puts back steward documents.
// It stops where stewards delegate or set a policy, and takes a pause for a halt.
import crypto from "node:crypto";
import fs from "node:fs";
import path from "node:path";

const KIB = 1024;
let home; // all that this peer knows: one JSON file

class Refused extends Error {}

function must(holds, rule) {
  if (!holds) throw new Refused(rule);
}

// ---- Bytes and signatures (sections 2 to 4)

const sha256 = (bytes) => crypto.createHash("sha256").update(bytes).digest("hex");
const isObject = (value) => value !== null && typeof value === "object" && !Array.isArray(value);
const hasExactly = (value, names) => isObject(value) && `${Object.keys(value).sort()}` === `${names.sort()}`;
const isSeq = (value) => Number.isInteger(value) && value >= 1;
const isId = (value) => typeof value === "string" && /^[a-z2-7]{26}$/.test(value);
const random = () => base32(crypto.randomBytes(16).toString("hex"));

/** The first 26 characters: ids, epochs, salts and fingerprints. */
function base32(hex) {
  const bits = [...hex].map((digit) => parseInt(digit, 16).toString(2).padStart(4, "0")).join("");
  const fives = bits.padEnd(130, "0").match(/.{5}/g).slice(0, 26);
  return fives.map((five) => "abcdefghijklmnopqrstuvwxyz234567"[parseInt(five, 2)]).join("");
}

function canonical(value, depth = 1) {
  if (typeof value === "number") must(Number.isSafeInteger(value), "CANON-2");
  if (typeof value === "string") must(!/\p{Surrogate}/u.test(value), "CANON-1");
  if (value === null || typeof value !== "object") return JSON.stringify(value);
  must(depth <= 16, "CANON-5");
  if (Array.isArray(value)) return `[${value.map((entry) => canonical(entry, depth + 1))}]`;
  const keys = Object.keys(value).filter((key) => value[key] !== undefined).sort();
  must(keys.every((key) => /^[\x00-\x7f]*$/.test(key)), "CANON-4");
  return `{${keys.map((key) => `${JSON.stringify(key)}:${canonical(value[key], depth + 1)}`)}}`;
}

function parse(bytes) {
  let value;
  try {
    value = JSON.parse(bytes);
  } catch {
    throw new Refused("CANON-1");
  }
  must(bytes.equals(Buffer.from(canonical(value))), "CANON-6");
  return value;
}

function decode(text, length) {
  const bytes = Buffer.from(typeof text === "string" ? text : "", "base64url");
  must(bytes.length === length && bytes.toString("base64url") === text, "CANON-7");
  return bytes;
}

function pae(signed) {
  const body = canonical(signed);
  return Buffer.from(`DSSEv1 ${signed.type.length} ${signed.type} ${Buffer.byteLength(body)} ${body}`);
}

const hashOf = (document) => sha256(pae(document.signed));

/** OpenSSL keeps SIG-5 by itself, but not these two. */
function checkPoint(bytes) {
  const p = 2n ** 255n - 19n;
  const y = BigInt(`0x${Buffer.from(bytes).reverse().toString("hex")}`) % 2n ** 255n;
  must(y < p, "SIG-3");
  must((y * (y * y - 1n) * (121665n * y ** 4n - 243332n * y * y + 121666n)) % p !== 0n, "SIG-4");
}

/** The keys that signed a document; every signature has to verify. */
function signers(document, type, ...beside) {
  must(hasExactly(document, ["signatures", "signed", ...beside]) && isObject(document.signed), "ENV-2");
  const { signatures, signed } = document;
  must(Array.isArray(signatures) && signatures.length >= 1 && signatures.length <= 64, "ENV-4");
  must(signed.type === `soma/${type}/1`, "ENV-7");
  return signatures.map((entry, at) => {
    must(hasExactly(entry, ["key", "sig"]), "ENV-5");
    const sig = decode(entry.sig, 64);
    [decode(entry.key, 32), sig.subarray(0, 32)].forEach(checkPoint);
    must(at === 0 || signatures[at - 1].key < entry.key, "ENV-6");
    const key = { format: "jwk", key: { kty: "OKP", crv: "Ed25519", x: entry.key } };
    must(crypto.verify(null, pae(signed), key, sig), "ENV-8");
    return entry.key;
  });
}

function sign(type, members) {
  const signed = { type: `soma/${type}/1`, network: home.network, key: home.key, at: Date.now(), ...members };
  const sig = crypto.sign(null, pae(signed), { format: "jwk", key: home.secret }).toString("base64url");
  return { signatures: [{ key: home.key, sig }], signed };
}

// ---- The shared folder (section 14)

const stat = (file) => fs.lstatSync(file, { throwIfNoEntry: false });
const list = (folder) => (stat(shared(folder))?.isDirectory() ? fs.readdirSync(shared(folder)).sort() : []);
const address = (name) => (name === "all" ? name : `${name}@${home.cluster}`);
const mine = (file) => `peers/${home.name}/${file}`;
const save = () => write(path.join(process.argv[2], "home.json"), JSON.stringify(home), 0o600);

function shared(file) {
  return file.split("/").reduce((above, name) => {
    must(!stat(path.join(above, name))?.isSymbolicLink(), "SHARE-2");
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

function place(file, document) {
  if (file.startsWith(mine(""))) fs.mkdirSync(path.dirname(shared(file)), { recursive: true });
  write(shared(file), canonical(document), 0o644);
}

/** Hands the document in a file, if there is one, to `take`; notes the rule that it breaks. */
function look(file, limit, take) {
  try {
    const found = stat(shared(file));
    if (!found) return;
    must(found.isFile() && found.size <= limit, "ENV-1");
    take(parse(fs.readFileSync(shared(file))));
  } catch (error) {
    if (error instanceof Refused) home.refused[file] = error.message;
    else if (error.code !== "ENOENT") throw error;
  }
}

// ---- Who belongs, and who stops (section 13)

const covers = (scope, other) => ["*", other].includes(scope) || [".", "@"].some((c) => other.endsWith(c + scope));
const scopeOf = ({ signed }) => signed.scope ?? signed.cluster ?? "*";
const roster = () => inForce("roster").find((document) => scopeOf(document) === home.cluster);
const members = () => roster()?.signed.members ?? [];

function stateOf(name, key) {
  const revoked = held("revocation").some(({ signed }) => signed.key === key && covers(signed.scope, address(name)));
  if (revoked) return "compromised"; // AUTH-19
  const entry = members().find((member) => member.name === name)?.keys.find((held) => held.key === key);
  return entry && (entry.state ?? "active");
}

function checkAuthority(document, type, roots) {
  const keys = signers(document, type, "head");
  const { signed, head } = document;
  const scope = scopeOf(document);
  must(typeof scope === "string", "AUTH-1");
  const grants = roots.map((root) => root.signed.roles.filter((r) => r.role === type && covers(r.scope ?? "*", scope)));
  must(keys.every((key) => grants.flat().some((role) => role.keys.includes(key))), "AUTH-4");
  const needed = (role) => (type === "order" && signed.order !== "resume" ? 1 : (role.threshold ?? 1));
  const enough = (role) => role.keys.filter((key) => keys.includes(key)).length >= needed(role);
  must(grants.every((roles) => roles.some(enough)), "AUTH-16");
  const hash = hashOf(document);
  must(signed.network === home.network || hash === home.network, "AUTH-2");
  must(`${signers(head, "head")}` === `${keys}`, "AUTH-6");
  const named = { network: home.network, of: signed.type, scope, number: signed.version ?? 0, hash };
  must(Object.entries(named).every(([name, value]) => head.signed[name] === value), "AUTH-6");
}

function takeRoot(root) {
  const keys = signers(root, "root", "head");
  const before = home.roots.at(-1);
  if (home.roots.some((known) => hashOf(known) === hashOf(root))) return;
  must(before.signed.stewards.some(({ key }) => keys.includes(key)), "ROOT-9");
  must(root.signed.version === before.signed.version + 1, "ROOT-7");
  must(root.signed.prev === hashOf(before), "ROOT-8");
  checkAuthority(root, "root", [before, root]);
  home.roots.push(root);
}

function readStewards() {
  const take = (file, type, hash) =>
    look(file, 1024 * KIB, (document) => {
      if (type === "root") return takeRoot(document);
      if (document?.signed?.type === "soma/decision/1") return;
      checkAuthority(document, type, home.roots.slice(-1));
      must(hashOf(document).startsWith(hash), "AUTH-13");
      home.documents[hashOf(document)] = document; // AUTH-7
    });
  const form = /^(?:([1-9]\d*)\.)?(root|charter|roster|delegation|revocation)\.([0-9a-f]{8,16})\.json$/;
  const names = list("charter").map((name) => form.exec(name)).filter(Boolean);
  names.sort((a, b) => (b[2] === "root") - (a[2] === "root") || a[1] - b[1]);
  for (const [name, , type, hash] of names) take(`charter/${name}`, type, hash);
  for (const name of list("orders")) {
    if (/^[0-9a-f]{16}\.json$/.test(name)) take(`orders/${name}`, "order", name.slice(0, 16));
  }
  const ruled = inForce("charter").some(({ signed }) => signed.policy?.length || signed.budgets?.length);
  must(!ruled && !held("delegation").length, "the stewards ask more than this peer can do");
}

const held = (type) => Object.values(home.documents).filter(({ signed }) => signed.type === `soma/${type}/1`);

/** For each scope the highest number, then the lowest hash (AUTH-17). */
function inForce(type) {
  const bestLast = held(type).sort((a, b) => a.signed.version - b.signed.version || (hashOf(a) < hashOf(b) ? 1 : -1));
  return [...new Map(bestLast.map((document) => [scopeOf(document), document])).values()];
}

function halts() {
  const resumes = held("order").map(({ signed }) => signed).filter(({ order }) => order === "resume");
  const lifted = (halt) => resumes.some((r) => r.lifts?.includes(hashOf(halt)) && covers(r.scope, scopeOf(halt)));
  return held("order").filter((order) => order.signed.order !== "resume" && !lifted(order));
}

// ---- Reading (sections 7 to 11)

/** What a member signed in a heartbeat or receipt; their rules have the same numbers. */
function statement(document, type, rules, name, where) {
  const keys = signers(document, type);
  const { signed } = document;
  must(Object.entries({ network: home.network, ...where }).every(([k, v]) => signed[k] === v), `${rules}-2`);
  must(`${keys}` === signed.key, `${rules}-3`);
  must(stateOf(name, signed.key) === "active", `${rules}-4`);
  return signed;
}

function takeHeartbeat(name, document) {
  const beat = statement(document, "heartbeat", "HB", name, { author: address(name) });
  const last = home.heard[beat.author];
  if (last?.earlier_epochs?.includes(beat.epoch) || (last?.epoch === beat.epoch && last.seq >= beat.seq)) return;
  home.heard[beat.author] = beat;
}

function takeReceipt(name, document) {
  const receipt = statement(document, "receipt", "RCPT", name, { reader: address(name), author: address(home.name) });
  const { reader, reader_epoch: epoch, n } = receipt;
  const last = home.receipts[reader];
  if (last?.over?.includes(epoch) || (last?.epoch === epoch && last.n >= n)) return;
  const line = receipt.streams?.find((s) => s.key === home.key && s.epoch === home.epoch && s.audience === reader);
  const { received = 0, have = [], head } = line ?? {};
  const pages = home.sent[reader] ?? [];
  must(received <= pages.length && have.every(([, high]) => high <= pages.length), "RCPT-10");
  must(received === 0 || head === hashOf(pages[received - 1]), "RCPT-10");
  home.receipts[reader] = { epoch, n, over: receipt.earlier_epochs, received, have };
}

function checkPage(page, where) {
  const keys = signers(page, "page", "items");
  const { network, author, key, epoch, audience, seq, prev, floor = 1, items } = page.signed;
  must(isId(epoch) && isSeq(seq) && isSeq(floor) && Array.isArray(items), "PAGE-1");
  must(network === home.network, "PAGE-2");
  must((prev == null) === (seq === 1) && floor <= seq, "PAGE-3");
  must(`${keys}` === key, "PAGE-4");
  must(Array.isArray(page.items) && page.items.length === items.length, "PAGE-5");
  must(new Set(items).size === items.length, "PAGE-6");
  must(!page.items.includes(null), "PAGE-7");
  must(page.items.every((item, at) => sha256(canonical(item)) === items[at]), "PAGE-8");
  must(author === address(where.author) && audience === address(where.to), "PAGE-10");
  must(`${epoch.slice(0, 8)}.${seq}` === where.position, "PAGE-10");
  must(stateOf(where.author, key), "PAGE-11");
  must(stateOf(where.author, key) !== "compromised", "PAGE-12");
  must(!page.items.some((item) => item.attachments?.length), "ATT-2");
}

function store(page) {
  const { author, key, epoch, audience, seq, prev, floor = 1 } = page.signed;
  const fresh = { author, key, epoch, audience, pages: {}, received: 0, processed: 0 };
  const stream = (home.streams[[author, key, epoch, audience]] ??= fresh);
  const { [seq - 1]: before, [seq]: same, [seq + 1]: after } = stream.pages;
  if (same && hashOf(same) !== hashOf(page)) stream.frozen ??= "STREAM-1";
  if ((before && hashOf(before) !== prev) || (after && after.signed.prev !== hashOf(page))) stream.frozen ??= "STREAM-2";
  must(!stream.frozen, stream.frozen);
  stream.pages[seq] = page;
  stream.received = Math.max(stream.received, floor - 1);
  while (stream.pages[stream.received + 1]) stream.received++;
}

/** Takes the pages of a folder. Only in an inbox do their names begin with the author. */
function readPages(folder, to, owner) {
  for (const name of list(folder)) {
    const [, author, position] = /^(?:([a-z0-9-]{1,32})\.)?([a-z2-7]{8}\.[1-9]\d{0,15})\.page$/.exec(name) ?? [];
    if (!position || Boolean(author) === Boolean(owner)) continue;
    look(`${folder}/${name}`, 512 * KIB, (page) => {
      checkPage(page, { author: author ?? owner, to, position });
      store(page);
      if (owner) return;
      save();
      fs.rmSync(shared(`${folder}/${name}`), { force: true });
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

// ---- Writing (sections 10, 11 and 15)

function writeReceipt(name) {
  const [reader, author] = [address(home.name), address(name)];
  const streams = Object.values(home.streams)
    .filter((stream) => stream.author === author && stream.audience === reader)
    .map(({ key, epoch, audience, received, processed, pages }) => {
      return { key, epoch, audience, received, processed, head: pages[received] && hashOf(pages[received]) };
    });
  const receipt = sign("receipt", { reader, reader_epoch: home.epoch, n: ++home.n, author, streams });
  save(); // RCPT-12
  place(mine(`receipts/${home.cluster}/${name}.json`), receipt);
}

function uncovered(audience) {
  const { received = 0, have = [] } = home.receipts[audience] ?? {};
  const open = ({ signed: { seq } }) => seq > received && !have.some(([low, high]) => low <= seq && seq <= high);
  return (home.sent[audience] ?? []).filter(open);
}

function deliver(to) {
  for (const page of uncovered(address(to)).slice(0, to === "all" ? Infinity : 16)) {
    const name = `${home.epoch.slice(0, 8)}.${page.signed.seq}.page`;
    const file = to === "all" ? mine(`outbox/feed/${name}`) : `peers/${to}/inbox/${home.name}.${name}`;
    if (to !== "all" && !stat(path.dirname(shared(file)))) return; // until its owner makes it anew
    if (stat(shared(file))?.size !== Buffer.byteLength(canonical(page))) place(file, page);
  }
}

function beat(halted) {
  const newest = home.sent.all?.at(-1);
  const documents = [home.roots.at(-1), ...inForce("charter"), roster(), ...halts(), ...home.roots.slice(1, -1)];
  const heartbeat = sign("heartbeat", {
    author: address(home.name),
    epoch: home.epoch,
    seq: ++home.ticks,
    tick: home.ticks,
    next_beat_ms: 6 * 3600 * 1000,
    lifecycle: halted ? "paused" : "idle",
    halted,
    feed: newest && { epoch: home.epoch, seq: newest.signed.seq, hash: hashOf(newest) },
    heads: documents.slice(0, 64).map(({ head }) => head),
  });
  save(); // HB-6
  place(mine("heartbeat.json"), heartbeat);
}

// ---- Commands

function readMarker(folder) {
  const { cluster, root } = parse(fs.readFileSync(path.join(folder, "NETWORK.json")));
  must(/^[a-z0-9-]+(\.[a-z0-9-]+)*$/.test(cluster), "NAME-5");
  return { cluster, root, network: hashOf(root) };
}

function makeInbox() {
  fs.mkdirSync(shared(mine("inbox")), { recursive: true });
  fs.chmodSync(shared(mine("inbox")), 0o1777);
}

function join(folder, name, fingerprint) {
  const { cluster, root, network } = readMarker(folder);
  must(base32(network) === fingerprint.toLowerCase().replaceAll("-", ""), "ROOT-2");
  must(/^[a-z0-9-]{1,32}$/.test(name), "NAME-1");
  const secret = crypto.generateKeyPairSync("ed25519", { privateKeyEncoding: { format: "jwk" } }).privateKey;
  home = { folder: path.resolve(folder), name, cluster, network, secret, key: secret.x, roots: [root] };
  Object.assign(home, { epoch: random(), ticks: 0, n: 0 });
  for (const table of ["documents", "heard", "receipts", "streams", "items", "sent"]) home[table] = {};
  checkAuthority(root, "root", [root]);
  fs.mkdirSync(process.argv[2], { mode: 0o700 });
  save();
  makeInbox();
  place(mine("card.json"), sign("card", { name, cluster }));
  return { fingerprint: base32(sha256(decode(home.key, 32))) };
}

function wake() {
  home = { ...JSON.parse(fs.readFileSync(path.join(process.argv[2], "home.json"))), refused: {} };
  const { cluster, network } = readMarker(home.folder);
  must(cluster === home.cluster && network === home.network, "ROOT-5");
  readStewards();
  save();
  must(stateOf(home.name, home.key) === "active", "TICK-7");
}

function send(to, text, re) {
  wake();
  const keys = members().find(({ name }) => name === to)?.keys ?? [];
  must(to === "all" || keys.some(({ key }) => stateOf(to, key) === "active"), "SEND-5");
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
  wake();
  makeInbox();
  const others = members().map(({ name }) => name).filter((name) => name !== home.name);
  readPages(mine("inbox"), home.name);
  for (const name of others) {
    look(`peers/${name}/heartbeat.json`, 64 * KIB, (document) => takeHeartbeat(name, document));
    look(`peers/${name}/receipts/${home.cluster}/${home.name}.json`, 64 * KIB, (document) => takeReceipt(name, document));
    readPages(`peers/${name}/outbox/feed`, "all", name);
    const flagged = home.heard[address(name)]?.mail?.includes(home.name);
    if (flagged) readPages(`peers/${name}/outbox/mail/${home.name}`, home.name, name);
  }
  const halted = halts().some((halt) => covers(scopeOf(halt), address(home.name)));
  if (!halted) Object.values(home.streams).forEach(processItems);
  others.forEach(writeReceipt);
  if (!halted) ["all", ...others].forEach(deliver);
  beat(halted);
  const unreceipted = others.flatMap((name) => uncovered(address(name))).length;
  return { halted, heard: Object.keys(home.heard), items: Object.values(home.items), unreceipted, refused: home.refused };
}

try {
  const [command, ...words] = process.argv.slice(3);
  process.umask(0o022); // SHARE-12
  console.log(JSON.stringify({ join, send, tick }[command](...words)));
} catch (error) {
  if (!(error instanceof Refused)) throw error;
  console.log(JSON.stringify({ error: error.message }));
  process.exitCode = 1;
}
