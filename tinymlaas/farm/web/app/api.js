// Calls the HTTP API with the tenant's token.

// Farms at different paths of one host share the storage, and must not get each other's tokens.
const TOKEN = `tinymlaas-token ${location.pathname}`;
const ANSWER_MS = 60_000; // a connection that a proxy has dropped may say nothing

export class ApiError extends Error {
  constructor(status, reasons, retryable) {
    super(reasons.join("; "));
    this.status = status;
    this.retryable = retryable;
  }
}

export const token = {
  get: () => sessionStorage.getItem(TOKEN),
  set: (value) => sessionStorage.setItem(TOKEN, value),
  forget: () => sessionStorage.removeItem(TOKEN),
};

export const jobPath = (id) => `jobs/${encodeURIComponent(id)}`;

const unreachable = () => new ApiError(0, ["the farm cannot be reached"], true);

function proxyReason({ status }) {
  if (status !== 413) return `the proxy in front of the farm answered ${status}`;
  return "the proxy in front of the farm refuses an upload of this size (413): ask its operator to raise the limit, in nginx client_max_body_size";
}

// Returns the answer, or its body as "json" or "text" if that is given as `format`.
export async function call(path, options = {}, format = undefined) {
  if (token.get() === null) throw new ApiError(401, ["Sign in first."], false);
  if (!/^[!-~]+$/.test(token.get())) throw new ApiError(401, ["that is not a token"], false);
  // hints.js turns the flags in messages into links to the form's fields.
  const headers = { Authorization: `Bearer ${token.get()}`, "Tinymlaas-Spelling": "flags" };
  let answer;
  try {
    answer = await fetch(`../v1/${path}`, { ...options, headers });
  } catch {
    throw unreachable();
  }
  if (answer.ok) return format ? answer[format]().catch(() => Promise.reject(unreachable())) : answer; // it may be cut off
  // A proxy in front of the farm does not answer in JSON.
  const said = await answer.json().catch(() => ({}));
  const reasons = said.reasons ?? [proxyReason(answer)];
  throw new ApiError(answer.status, reasons, said.retryable ?? (answer.status >= 500 || answer.status === 429));
}

export const get = (path, format = "json") => call(path, { signal: AbortSignal.timeout(ANSWER_MS) }, format);

// A link cannot carry the token, so the file is fetched first. `rename` gets the farm's name for it.
export async function download(path, rename = (name) => name) {
  const answer = await call(path);
  const content = await answer.blob().catch(() => Promise.reject(new Error("The download was cut off. Press its button again.")));
  const link = document.createElement("a");
  link.download = rename(/filename="([^"]+)"/.exec(answer.headers.get("Content-Disposition"))?.[1] ?? "");
  link.href = URL.createObjectURL(content);
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
