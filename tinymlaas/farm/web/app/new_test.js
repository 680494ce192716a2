// Tests a trained module on new recordings, and shows that figure beside the stated one.

import { get, jobPath } from "./api.js";
import { $, element, fill, text } from "./dom.js";
import { gapLines, percent } from "./figures.js";
import { hint } from "./hints.js";
import { isAnomalyDetector, isFinal } from "./job.js";
import { listLatestJobs } from "./job_list.js";
import { readForm } from "./order.js";
import { choiceOf, packChoice, setChoice } from "./pickers.js";
import { guarded } from "./problems.js";
import { makeSender } from "./sender.js";

const POLL_MS = 1000;
// For each kind of model: the field of its training, the metric of an evaluation, and their name.
const REGRESSION = ["r2", "r2", "R²"];
const CLASSIFIER = ["accuracy", "accuracy", "accuracy"];
const DETECTOR = ["false_alarms", "false-alarms", "false alarms"];
const form = $("test-form");
const sender = makeSender($("test-send"), $("test-stop"));
let trained; // the job that is shown
let turn = 0; // rises with each job and test, which ends the loop of the former

const controls = () => [...form.querySelectorAll("input[name]")];
const findFigure = (training) => (training.regression ? REGRESSION : isAnomalyDetector(training) ? DETECTOR : CLASSIFIER);

function tile({ value, low, high }, ...words) {
  const interval = element("small", "", `${percent(low)} to ${percent(high)}, with 95% confidence`);
  return element("li", "", element("span", "figure", percent(value)), " ", ...words, interval);
}

function show(standing = "", tiles = [], lines = []) {
  fill($("test-standing"), text(standing));
  fill($("test-figures"), ...tiles);
  fill($("test-notes"), ...lines.map((line) => element("li", "", hint(line, { form, isRefusal: true }))));
}

// Ends the loop of the former test, and takes its result from the screen.
function forgetTest() {
  show();
  return ++turn;
}

function drawFigures(evaluation, fileName) {
  const [field, metricName, title] = findFigure(trained.training);
  const metrics = evaluation?.labelled ? [...(evaluation.task_metrics ?? []), ...evaluation.metrics] : [];
  const measure = (metric, what) => tile(metric.module, `${what} on ${metric.samples.toLocaleString("en")} samples of `, text(fileName));
  const metric = metrics.find((each) => each.name === metricName && each.part == null);
  const anomalies = isAnomalyDetector(trained.training) && metrics.find((each) => each.name === "recall" && each.number === 1 && each.samples);
  const stated = trained.training[field];
  const tiles = [metric && measure(metric, title), anomalies && measure(anomalies, "anomalies found")].filter(Boolean);
  tiles[0]?.append(...gapLines(evaluation));
  if (!metric || !stated) return tiles;
  const isWorse = field === "false_alarms" ? metric.module.low > stated.high : metric.module.high < stated.low;
  if (isWorse) tiles[0].append(element("small", "doubt", "worse than stated: add such recordings to the training"));
  return [tile(stated, `${title}, as stated by the training`), ...tiles];
}

function explainMissingFigure({ regression, classes }) {
  if (regression) return `There is no figure: the module needs differing values in the column “${regression}”.`;
  return `There is no figure: the module needs recordings that are labelled ${classes.map((name) => `“${name}”`).join(", ")}.`;
}

function drawTest(test, fileName) {
  const tiles = drawFigures(test.candidates?.[test.chosen]?.evaluation, fileName);
  let standing = "";
  if (!isFinal(test)) standing = "The test is running.";
  else if (test.chosen == null) standing = `The test was ${test.status === "failed" ? "broken off" : test.status}.`;
  else if (!tiles.length) standing = explainMissingFigure(trained.training);
  const notes = (test.notes ?? []).filter((line) => !trained.notes.includes(line));
  show(standing, tiles, [...test.reasons, ...notes]);
}

async function followTest(id, mine) {
  while (mine === turn) {
    try {
      const test = await get(jobPath(id));
      const fileName = test.chosen != null && (await readForm(id)).files.data;
      if (mine !== turn) return;
      drawTest(test, fileName);
      if (isFinal(test)) return listLatestJobs();
    } catch (error) {
      if (!error.retryable) throw error;
      if (mine === turn) show(`${error.message}. The test is not lost; this page keeps trying.`);
    }
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

// Without a `job` that has trained a module, the section is hidden. A stream needs `detect`.
export async function offerTest(job) {
  const mine = forgetTest();
  trained = job?.module && job.training && !job.training.stream ? job : undefined;
  $("new-test").hidden = !trained;
  if (!trained) return;
  form.reset();
  setChoice("test-data");
  $("test-classes").hidden = !isAnomalyDetector(job.training);
  const [{ values }, tests] = await Promise.all([readForm(job.job_id), get(`jobs?limit=1&label=tests=${job.job_id}`)]);
  if (job !== trained) return;
  $("test-pattern").value ||= values.file_pattern ?? "";
  const [latest] = [...tests.jobs, ...tests.ended];
  if (latest) await followTest(latest.job_id, mine);
}

async function collectFields() {
  if (!choiceOf("test-data")) throw new Error("Choose the new recordings first.");
  const valueOf = ({ type, checked, files, value }) => ({ checkbox: checked && "true", file: files?.[0] })[type] ?? value.trim();
  const fields = controls().map((control) => [control.name, valueOf(control)]);
  return [["data", await packChoice("test-data")], ...fields.filter(([, value]) => value)];
}

form.onsubmit = guarded(async () => {
  if (sender.isBusy()) return;
  const mine = forgetTest();
  const path = `${jobPath(trained.job_id)}/test`;
  let accepted;
  try {
    await sender.run(async (post) => (accepted = await post(path, await collectFields())));
    await followTest(accepted.job_id, mine);
  } catch (error) {
    if (error.status === 401) throw error;
    if (mine === turn) show("There is no figure.", [], [error.message]);
  }
});
$("test-data").addEventListener("choice", forgetTest);
