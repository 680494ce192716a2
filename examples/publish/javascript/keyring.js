// Read a farm's keyring, and say which keys may sign modules now. It follows rotation and revocation.
// The format is in tinymlaas/contract/schemas/keyring.schema.json, the rules in docs/reference/signatures.md.

import { createHash, createPublicKey, verify } from 'node:crypto';

const KEYRING = 'application/vnd.tinymlaas.keyring.v1+json';

export const sha256 = (data) => createHash('sha256').update(data).digest('hex');
export const fingerprint = (publicKey) => sha256(publicKey.export({ type: 'spki', format: 'der' }));
const payloadOf = (envelope) => Buffer.from(envelope.payload, 'base64');

// Return the JSON in a DSSE envelope of this type, or null unless `publicKey` has signed it.
export function opened(envelope, type, publicKey) {
  const payload = payloadOf(envelope);
  const signed = Buffer.concat([Buffer.from(`DSSEv1 ${type.length} ${type} ${payload.length} `), payload]);
  const valid = ({ sig }) => verify('sha256', signed, publicKey, Buffer.from(sig, 'base64'));
  return envelope.payloadType === type && envelope.signatures.some(valid) ? JSON.parse(payload) : null;
}

// Return the keys that are valid now, and how many of them must have signed a module.
// With `root`, the fingerprint that `tinymlaas keys list` shows, the text may come from anywhere.
export function readKeyring(text, root, now = Date.now()) {
  const envelope = JSON.parse(text);
  if (envelope.payloadType !== KEYRING) throw new Error('this is not a keyring');
  const rootKey = createPublicKey(JSON.parse(payloadOf(envelope)).root);
  if (root && fingerprint(rootKey) !== root.replace(/^sha256:/, '')) throw new Error('the keyring has another root');
  const keyring = opened(envelope, KEYRING, rootKey);
  if (!keyring) throw new Error('the keyring is not signed by its root');
  if (keyring.format !== 1) throw new Error(`the keyring has format ${keyring.format}, which is not known here`);
  const ended = (time) => Boolean(time) && now >= Date.parse(time);
  const keys = keyring.keys
    .filter((key) => ['active', 'retiring'].includes(key.status) && now >= Date.parse(key.not_before))
    .filter((key) => !ended(key.overlap_end) && !ended(key.not_after))
    .filter((key) => !key.builders.includes('urn:tinymlaas:builder:prepare:v1')) // it signs only stored results
    .map((key) => ({ publicKey: createPublicKey(key.public_key), builders: key.builders }));
  return { keys, threshold: keyring.threshold };
}
