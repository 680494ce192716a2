// Shows what has gone wrong, at the top of the page.

import { $, fill } from "./dom.js";
import { hint } from "./hints.js";

const FIRST_RETRY_MS = 500;
const MAX_RETRY_MS = 5000;

export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
export const say = (words) => fill($("problem"), ...(words ? [hint(words, { isRefusal: true })] : []));

// Returns the result of `request`, which is repeated for as long as its errors may pass.
export async function keepTrying(request) {
  let notice;
  for (let ms = FIRST_RETRY_MS; ; ms = Math.min(2 * ms, MAX_RETRY_MS)) {
    try {
      const result = await request();
      if ($("problem").textContent === notice) say("");
      return result;
    } catch (error) {
      if (!error.retryable) throw error;
      say(`${error.message}. This page keeps trying.`);
      notice = $("problem").textContent;
    }
    await pause(ms);
  }
}

// Returns a handler of events that shows the errors of `action`.
export const guarded = (action) => async (event) => {
  if (event?.type === "submit") event.preventDefault();
  say("");
  try {
    await action(event);
  } catch (error) {
    if (error.status === 401) dispatchEvent(new Event("unauthorised"));
    say(error.message);
    $("problem").scrollIntoView({ block: "nearest" });
  }
};
