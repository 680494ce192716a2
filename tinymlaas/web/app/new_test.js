// Tests a trained module on new recordings, and shows that figure beside the stated one.

import { call, get, jobPath } from "./api.js";
import { $, element, fill, text } from "./dom.js";
import { leftOutLines, percent } from "./figures.js";
import { hint, labelOf } from "./hints.js";
import { isFinal } from "./job.js";
import { listLatestJobs } from "./job_list.js";
import { readForm } from "./order.js";
import { choiceOf, packChoice, setChoice } from "./pickers.js";
import { guarded } from "./problems.js";

const POLL_MS = 1000;
// For each kind of model: the field of its training, the metric of an evaluation, and their name.
const FIGURES = [["r2", "r2", "R²"], ["accuracy", "accuracy", "accuracy"], ["false_alarms", "false-alarms", "false alarms"]];
// The checkboxes of this form, by the flags that messages name.
const SWITCHES = ["leave-out-classes", "average-channels"];
let trained; // the job that is shown
let turn = 0; // rises with each job and test, which ends the loop of the former

function tile({ value, low, high }, ...words) {
  const interval = element("small", "", `${percent(low)} to ${percent(high)}, with 95% confidence`);
  return element("li", "", element("span", "figure", percent(value)), " ", ...words, interval);
}

// An untested training has no figure that shows its kind of model.
function findFigure(training) {
  const untestedField = training.regression ? "r2" : training.design.outputs === 1 ? "false_alarms" : "accuracy";
  return FIGURES.find(([name]) => (training.untested ? name === untestedField : training[name]));
}

// `hint` would link these flags to the fields for a new job.
function nameSwitches(line) {
  return SWITCHES.reduce((words, flag) => words.replace(`add --${flag}`, `tick “${labelOf($(`test-${flag}`)).trim()}”`), line);
}

function drawTest(test, fileName) {
  const [field, metricName, title] = findFigure(trained.training);
  const evaluation = test.candidates?.[test.chosen]?.evaluation;
  const metrics = [...(evaluation?.task_metrics ?? []), ...(evaluation?.metrics ?? [])];
  const metric = evaluation?.labelled && metrics.find((each) => each.name === metricName && each.part == null);
  const tiles = [];
  let standing = isFinal(test) ? "" : "The test is running.";
  if (metric) {
    const stated = trained.training[field];
    if (stated) tiles.push(tile(stated, `${title}, as stated by the training`));
    const measured = tile(metric.module, `${title} on ${metric.samples.toLocaleString("en")} samples of `, text(fileName));
    measured.append(...leftOutLines(evaluation.left_out));
    tiles.push(measured);
    const isWorse = stated && (field === "false_alarms" ? metric.module.low > stated.high : metric.module.high < stated.low);
    if (isWorse) measured.append(element("small", "doubt", "worse than stated: add such recordings to the training"));
  } else if (test.chosen != null) standing = "These recordings have no labels that the module knows, so there is no figure.";
  else if (isFinal(test)) standing = `The test was ${test.status === "failed" ? "broken off" : test.status}.`;
  fill($("test-standing"), standing);
  fill($("test-figures"), ...tiles);
  const notes = (test.notes ?? []).filter((line) => !trained.notes.includes(line));
  fill($("test-notes"), ...[...test.reasons, ...notes].map((line) => element("li", "", hint(nameSwitches(line)))));
}

async function followTest(id) {
  const mine = ++turn;
  let fileName;
  while (mine === turn) {
    const test = await get(jobPath(id)).catch((error) => (error.retryable ? null : Promise.reject(error)));
    if (test?.chosen != null) fileName = (await readForm(id)).files.data;
    if (mine !== turn) return;
    if (test) drawTest(test, fileName);
    if (test && isFinal(test)) return listLatestJobs();
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

// Without a `job` that has trained a module, the section is hidden. A stream needs `detect`.
export async function offerTest(job) {
  const mine = ++turn;
  trained = job?.module && job.training && !job.training.stream ? job : undefined;
  $("new-test").hidden = !trained;
  for (const id of ["test-standing", "test-figures", "test-notes"]) fill($(id));
  if (!trained) return;
  setChoice("test-data");
  $("test-index").value = "";
  $("test-classes").hidden = findFigure(job.training)[0] !== "false_alarms";
  for (const flag of SWITCHES) $(`test-${flag}`).checked = false;
  const [form, tests] = await Promise.all([readForm(job.job_id), get(`jobs?limit=1&label=tests=${job.job_id}`)]);
  if (mine !== turn) return;
  $("test-pattern").value = form.values.file_pattern ?? "";
  const [latest] = [...tests.jobs, ...tests.ended];
  if (latest) await followTest(latest.job_id);
}

$("test-form").onsubmit = guarded(async () => {
  if (!choiceOf("test-data")) throw new Error("Choose the new recordings first.");
  const job = trained;
  const body = new FormData();
  body.append("data", await packChoice("test-data"));
  if ($("test-pattern").value.trim()) body.append("file_pattern", $("test-pattern").value.trim());
  for (const index of $("test-index").files) body.append("index", index);
  for (const flag of SWITCHES) if ($(`test-${flag}`).checked) body.append(flag.replaceAll("-", "_"), "true");
  const accepted = await (await call(`${jobPath(job.job_id)}/test`, { method: "POST", body })).json();
  if (job === trained) await followTest(accepted.job_id);
});
