// Encrypted files, fields and boxes, as in SPEC.md. A key is `{ id, secret }`, both buffers.
// A function that cannot decrypt its input returns undefined.
import crypto from "node:crypto";

const MAGIC = Buffer.from("SOMA\x00\x01", "latin1");
const X25519_PKCS8_PREFIX = Buffer.from("302e020100300506032b656e04220420", "hex");
const CHUNK_BYTES = 65536;
const TAG_BYTES = 16;

const concat = (...parts) => Buffer.concat(parts.map((part) => Buffer.from(part)));
const hash = (bytes) => crypto.createHash("sha256").update(bytes).digest();
const hkdf = (secret, salt, info) => Buffer.from(crypto.hkdfSync("sha256", secret, salt, info, 32));

export const fromBase64 = (text) => Buffer.from(typeof text === "string" ? text : "", "base64url");
export const buildContext = (network, cluster, path) => Buffer.from(JSON.stringify({ cluster, network, path }));
export const makeClusterKey = (secret) => ({ id: hash(concat("soma/cluster-key-id/1", secret)), secret });

/** Cut bytes into pieces of a given size. Empty input gives one empty piece. */
export function split(bytes, size) {
  const length = Math.max(Math.ceil(bytes.length / size), 1);
  return Array.from({ length }, (_, at) => bytes.subarray(at * size, (at + 1) * size));
}

/** Derive a peer's X25519 key pair from the seed of its signing key (SEAL-1). */
export function deriveKeyPair(seed) {
  const der = concat(X25519_PKCS8_PREFIX, hkdf(seed, "", "soma/encryption-key/1"));
  const privateKey = crypto.createPrivateKey({ key: der, format: "der", type: "pkcs8" });
  return { privateKey, publicKey: fromBase64(privateKey.export({ format: "jwk" }).x) };
}

function exchange({ privateKey }, other) {
  try {
    const key = { kty: "OKP", crv: "X25519", x: other.toString("base64url") };
    return crypto.diffieHellman({ privateKey, publicKey: crypto.createPublicKey({ key, format: "jwk" }) });
  } catch {
    return undefined; // The other key is malformed or of small order.
  }
}

/** Derive the key that two members share (CRYPT-3). */
export function derivePairwiseKey(own, other) {
  const id = Buffer.concat([own.publicKey, other].sort(Buffer.compare));
  const shared = exchange(own, other);
  return shared && { id, secret: hkdf(shared, id, "soma/pairwise-key/1") };
}

function chunkNonce(index, count) {
  const nonce = Buffer.alloc(12);
  nonce.writeUInt32BE(index, 7);
  nonce[11] = Number(index === count - 1);
  return nonce;
}

function decryptChunk(key, nonce, chunk, associatedData = Buffer.alloc(0)) {
  try {
    const cipher = crypto.createDecipheriv("chacha20-poly1305", key, nonce, { authTagLength: TAG_BYTES });
    cipher.setAAD(associatedData).setAuthTag(chunk.subarray(-TAG_BYTES));
    return concat(cipher.update(chunk.subarray(0, -TAG_BYTES)), cipher.final());
  } catch {
    return undefined;
  }
}

/** Encrypt a file (CRYPT-2, SEAL-7). */
export function encryptFile({ id, secret }, context, plaintext) {
  const mac = crypto.createHmac("sha256", hkdf(secret, "", "soma/file-salt/1"));
  const salt = mac.update(hash(context)).update(plaintext).digest();
  const key = hkdf(secret, salt, concat("soma/file-key/1", context));
  const chunks = split(plaintext, CHUNK_BYTES).map((chunk, at, all) => {
    const cipher = crypto.createCipheriv("chacha20-poly1305", key, chunkNonce(at, all.length), { authTagLength: TAG_BYTES });
    return concat(cipher.update(chunk), cipher.final(), cipher.getAuthTag());
  });
  return concat(MAGIC, [id.length], id, salt, ...chunks);
}

export function readKeyId(bytes) {
  const start = MAGIC.length + 1;
  const length = bytes[MAGIC.length];
  const isComplete = [32, 64].includes(length) && bytes.length >= start + length + 32;
  return isComplete && MAGIC.equals(bytes.subarray(0, MAGIC.length)) ? bytes.subarray(start, start + length) : undefined;
}

export function decryptFile({ id, secret }, context, bytes) {
  if (!readKeyId(bytes)?.equals(id)) return undefined;
  const body = bytes.subarray(MAGIC.length + 1 + id.length);
  const key = hkdf(secret, body.subarray(0, 32), concat("soma/file-key/1", context));
  const chunks = split(body.subarray(32), CHUNK_BYTES + TAG_BYTES);
  const plaintexts = chunks.map((chunk, at) => decryptChunk(key, chunkNonce(at, chunks.length), chunk));
  return plaintexts.every(Boolean) ? Buffer.concat(plaintexts) : undefined;
}

/** Pad and encrypt canonical JSON (FIELD-1). */
export function encryptField(key, context, json) {
  const padded = Buffer.alloc(Math.ceil(Buffer.byteLength(json) / 1024) * 1024, " ");
  padded.write(json);
  return encryptFile(key, context, padded).toString("base64url");
}

export function decryptField(key, context, text) {
  const padded = decryptFile(key, context, fromBase64(text));
  return padded?.subarray(0, padded.findLastIndex((byte) => byte !== 0x20) + 1);
}

/** Open a box of the cluster key (KEY-2). The caller compares the key's id with the stated one. */
export function openBox(own, context, box) {
  const ephemeral = box.subarray(0, 32);
  const shared = exchange(own, ephemeral);
  if (!shared) return undefined;
  const key = hkdf(shared, concat(ephemeral, own.publicKey), "soma/box-key/1");
  const secret = decryptChunk(key, Buffer.alloc(12), box.subarray(32), context);
  return secret && makeClusterKey(secret);
}
