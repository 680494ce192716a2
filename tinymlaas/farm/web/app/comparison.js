// Draws several jobs side by side: one model on several boards, or a job and its repetition.

import { addressOf } from "./address.js";
import { factsOf } from "./boards.js";
import { $, badge, cell, element, fillRows, text } from "./dom.js";
import { costCells, percent } from "./figures.js";
import { hint, labelOf } from "./hints.js";
import { accuracyOf, boardOf, reasonsOf, stateOf } from "./job.js";
import { title } from "./names.js";

const IN_TITLE = ["name", "board", "device"];
const MAX_VALUE_CHARS = 40;

const settingsOf = ({ form }) => ({ ...form?.files, ...form?.values });

// Returns a text for each field of `view` in which the jobs differ.
function differences(view, views) {
  const all = views.filter((each) => each.form).map(settingsOf);
  const own = settingsOf(view);
  return [...new Set(all.flatMap(Object.keys))].flatMap((name) => {
    const control = $("order").querySelector(`[name="${CSS.escape(name)}"]`);
    if (!view.form || !control || IN_TITLE.includes(name) || all.every((each) => each[name] === own[name])) return [];
    const value = control.type === "checkbox" ? (own[name] ? "on" : "off") : (own[name] ?? control.options?.[0].value ?? "not set");
    return [`${name === "model" ? "File" : labelOf(control)}: ${value.length > MAX_VALUE_CHARS ? `${value.slice(0, MAX_VALUE_CHARS)}…` : value}`];
  });
}

// Each of `views` has a job, its race and its form. The job with the id `selected` is shown below.
export function drawComparison(views, selected) {
  const ids = views.map(({ job }) => job.job_id);
  const winners = views.map(({ job }) => job.candidates[job.chosen]);
  fillRows($("compared"), views.map((view, index) => {
    const { job, race, test } = view;
    const board = boardOf(race);
    const link = element("a", "", ...(race.name ? title(race.name, race.board, Boolean(test)) : [job.job_id]));
    link.href = addressOf(ids, job.job_id);
    if (job.job_id === selected) link.ariaCurrent = "true";
    const lines = [board && factsOf(board), ...differences(view, views)].filter(Boolean).map((line) => text(line));
    for (const line of reasonsOf(job).slice(0, 1)) {
      const reason = hint(line, test && { form: $("test-form") });
      Object.assign(reason.dataset, { job: test?.trainingId ?? job.job_id, test: test ? job.job_id : "" });
      lines.push(reason);
    }
    const head = element("th", "", link, ...lines.map((line) => element("small", "", line)));
    head.scope = "row";
    const accuracy = cell("accuracy", "number", percent(accuracyOf(job)));
    return element("tr", "", head, cell("state", "", badge(stateOf(job.status, race.is_training))), ...costCells(winners[index], board, winners), accuracy);
  }));
}
