// Shows what has gone wrong, at the top of the page.

import { $, fill } from "./dom.js";
import { hint } from "./hints.js";

export const say = (words) => fill($("problem"), ...(words ? [hint(words, { isRefusal: true })] : []));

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
