// Uploads the jobs of one form. Each request has its job's id, so sending it twice makes one job.

import { call } from "./api.js";

const DOUBLE_CLICK_MS = 1000;
const STOPPED = "The upload was stopped. If the farm had all of it, the job is in the list below.";

const newId = () => [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
const describeFiles = (_, value) => (value instanceof File ? [value.name, value.size, value.members ?? value.lastModified] : value);

// `button` sends the form, and `stopButton` is shown while it does.
export function makeSender(button, stopButton) {
  const ids = new Map(); // by the request, until all jobs of the form are known to have arrived
  let upload; // its AbortController, while there is one

  function show() {
    if (document.activeElement === stopButton) button.focus();
    button.ariaDisabled = String(Boolean(upload)); // not `disabled`, which would lose the keyboard's focus
    stopButton.hidden = !upload;
  }

  // `action` gets a function that posts a job's fields, given as pairs, and returns the job.
  async function run(action) {
    if (upload) return;
    const { signal } = (upload = new AbortController());
    const requests = [];
    show();
    try {
      await action(async (path, fields) => {
        const request = JSON.stringify([path, fields], describeFiles);
        requests.push(request);
        if (!ids.has(request)) ids.set(request, newId());
        const body = new FormData();
        for (const [name, value] of [...fields, ["job_id", ids.get(request)]]) body.append(name, value);
        try {
          return await call(path, { method: "POST", body, signal }, "json");
        } catch (error) {
          if (signal.aborted) throw new Error(STOPPED);
          if (error.retryable) error.message += ". It is safe to send the form again: no job is made twice";
          else ids.delete(request);
          throw error;
        }
      });
      setTimeout(() => requests.forEach((request) => ids.delete(request)), DOUBLE_CLICK_MS);
    } finally {
      upload = undefined;
      show();
    }
  }

  const stop = () => upload?.abort();
  stopButton.onclick = stop;
  return { run, stop, isBusy: () => Boolean(upload) };
}
