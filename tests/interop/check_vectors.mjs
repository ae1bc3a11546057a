// Recompute vectors.json with encryption.mjs. The exit code is 1 if a value differs.
import assert from "node:assert/strict";
import crypto from "node:crypto";
import fs from "node:fs";
import * as encryption from "./encryption.mjs";

const { input, output } = JSON.parse(fs.readFileSync(new URL("vectors.json", import.meta.url)));
const contextOf = (path) => encryption.buildContext(input.network, input.cluster, path);
const [author, reader] = input.seeds.map((seed) => encryption.deriveKeyPair(Buffer.from(seed, "hex")));
const keys = {
  cluster: encryption.makeClusterKey(Buffer.from(input.cluster_secret, "hex")),
  pairwise: encryption.derivePairwiseKey(reader, author.publicKey),
};

assert.deepEqual([author, reader].map(({ publicKey }) => publicKey.toString("base64url")), output.encryption_keys);
assert.equal(keys.cluster.id.toString("hex"), output.cluster_key_id);
assert.equal(keys.pairwise.secret.toString("hex"), output.pairwise_secret);
assert.deepEqual(encryption.openBox(reader, contextOf("cluster_key.boxes"), encryption.fromBase64(output.box)), keys.cluster);
assert.equal(encryption.encryptField(keys.cluster, contextOf(input.field.path), JSON.stringify(input.field.value)), output.field);
input.files.forEach(({ key, path, size }, at) => {
  const plaintext = Buffer.alloc(size, "a");
  const file = encryption.encryptFile(keys[key], contextOf(path), plaintext);
  const sha256 = crypto.createHash("sha256").update(file).digest("hex");
  assert.deepEqual({ start: file.subarray(0, 128).toString("hex"), sha256 }, output.files[at]);
  assert.deepEqual(encryption.decryptFile(keys[key], contextOf(path), file), plaintext);
  assert.equal(encryption.decryptFile(keys[key], contextOf(path), file.subarray(0, -17)), undefined);
});
