// Draws a job's evaluation. Its choice and wording follow `evaluation` in reports/result_views.py and
// tinymlaas/evaluate/text.py; a test holds the page and the report to the same text.

import { $, element, fill, text } from "./dom.js";
import { hint } from "./hints.js";

const NAMES = {
  auc: "AUC", "false-alarms": "rate of false alarms",
  f1: "F1 score", iou: "IoU", map: "mAP", r2: "R²", mae: "MAE", cosine: "cosine similarity",
};
const TASKS = { "multi-label": "a score for each label", peaks: "a map whose peaks are objects", embedding: "an embedding" };
const UNCLEAR = {
  logits: ["logits or values, so both its classes and its error are checked", "logits"],
  score: ["scores or values, so its error is checked too", "multi-label"],
  values: ["values or logits, and its error is checked", "logits"],
};
const MEANINGS = {
  probabilities: "the probabilities of classes",
  logits: "the logits of classes",
  class: "the number of a class",
  score: "a score",
  values: "values with their own units",
  boxes: "boxes beside scores",
  reconstruction: "a reconstruction of the input",
};

const digits = (value, count) => String(Number(value.toPrecision(count)));
const points = (share) => digits(100 * share, 3);
const amount = (value) => (Math.abs(value) < 999 ? digits(value, 3) : Math.round(value).toLocaleString("en"));
const figure = (share, name) => {
  const [number, unit] = name === "mae" ? [amount, ""] : [points, "%"];
  return share ? `${number(share.value)}${unit} (${number(share.low)} to ${number(share.high)})` : "";
};
const quoted = (name) => ["'", text(name), "'"];

// Returns the evaluation that says most about the job's result, and what its subject is called.
function evaluationOf(job) {
  const chosen = job.candidates[job.chosen];
  const measured = chosen ?? job.candidates.find((each) => each.compression?.layers?.length);
  if (measured?.loss?.evaluation) return [measured.loss.evaluation, chosen ? "module" : "compressed, not chosen"];
  const { evaluation, activations } = job.quantisation ?? {};
  if (evaluation && chosen?.quantised) return [evaluation, activations];
  if (evaluation && job.candidates.some((each) => each.quantised && each.shortfalls)) return [evaluation, `${activations}, not chosen`];
  return [chosen?.evaluation, "module"];
}

function title({ name, part, output, threshold }, evaluation) {
  const words = [NAMES[name] ?? name];
  if (part != null && ["error", "r2", "mae"].includes(name)) words.push(/^\d+$/.test(part) ? ` of value ${part}` : ` of the ${part}`);
  else if (part != null) words.push(" of class ", ...quoted(part));
  else if (name === "error" && evaluation.metrics.some((each) => each.name === name && each.output === output && each.part)) {
    words.push(" of all values together");
  }
  if (evaluation.outputs.length > 1) words.push(" in output ", ...quoted(output));
  if (threshold != null) words.push(` at a threshold of ${digits(threshold, 4)}`);
  return words;
}

function described({ meaning, task, unclear }) {
  if (unclear) return [` may be ${UNCLEAR[meaning][0]} `, hint(`(--meaning ${UNCLEAR[meaning][1]} or --meaning values settles it).`)];
  const what = task === "binary" && meaning === "logits" ? "one logit, which is split at 0" : TASKS[task] ?? MEANINGS[meaning];
  return [` is ${what}${task === "segmentation" ? " at each position" : ""} `, hint("(--meaning says otherwise).")];
}

function footnotes(evaluation) {
  const lines = evaluation.outputs.filter((each) => !each.stated).slice(0, 5).map((each) =>
    ["Assumed: output ", ...quoted(each.output), ...described(each)]);
  if (!evaluation.labelled) lines.push(["Without labels, the original's answers count as right."]);
  if (evaluation.omitted) lines.push([`${evaluation.omitted.toLocaleString("en")} figures of better classes or values are left out.`]);
  return lines.map((words) => element("p", "more", ...words));
}

export function drawEvaluation(job) {
  const [evaluation, subject] = evaluationOf(job);
  const metrics = [...evaluation?.task_metrics ?? [], ...evaluation?.metrics ?? []].filter((each) => each.samples);
  $("evaluation").hidden = !metrics.length;
  if (!metrics.length) return;
  const columns = [
    ...(metrics.some((each) => each.original) ? [["original", (each) => figure(each.original, each.name)]] : []),
    [subject, (each) => figure(each.module, each.name)],
    ["samples", (each) => each.samples.toLocaleString("en")],
  ];
  const heading = (scope, className, ...words) => Object.assign(element("th", className, ...words), { scope });
  fill($("metric-columns"), heading("col", "", "metric"), ...columns.map(([name]) => heading("col", "number", name)));
  fill($("metrics"), ...metrics.map((metric) => {
    const cells = columns.map(([name, shown]) => {
      const cell = element("td", "number", shown(metric));
      cell.dataset.name = name;
      return cell;
    });
    return element("tr", "", heading("row", "", ...title(metric, evaluation)), ...cells);
  }));
  fill($("footnotes"), ...footnotes(evaluation));
}
