// Calls the HTTP API with the tenant's token.

const TOKEN = "tinymlaas-token";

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

export async function call(path, options = {}) {
  if (!/^[!-~]+$/.test(token.get() ?? "")) throw new ApiError(401, ["that is not a token"], false);
  // hints.js turns the flags in messages into links to the form's fields.
  const headers = { Authorization: `Bearer ${token.get()}`, "Tinymlaas-Spelling": "flags" };
  let answer;
  try {
    answer = await fetch(`../v1/${path}`, { ...options, headers });
  } catch {
    throw new ApiError(0, ["the farm cannot be reached"], true);
  }
  if (answer.ok) return answer;
  // A proxy in front of the farm does not answer in JSON.
  const said = await answer.json().catch(() => ({}));
  const reasons = said.reasons ?? [`the server answered ${answer.status} ${answer.statusText}`];
  throw new ApiError(answer.status, reasons, said.retryable ?? answer.status >= 500);
}

export const get = async (path) => (await call(path)).json();

// A link cannot carry the token, so the file is fetched first.
export async function download(path, name = "") {
  const answer = await call(path);
  const link = document.createElement("a");
  link.download = /filename="([^"]+)"/.exec(answer.headers.get("Content-Disposition"))?.[1] ?? name;
  link.href = URL.createObjectURL(await answer.blob());
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
