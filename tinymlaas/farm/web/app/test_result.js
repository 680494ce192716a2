// Words the result of a trained module's test, for the training's page and for the test's own.

import { element, text } from "./dom.js";
import { gapLines, percent } from "./figures.js";

// For each kind of model: the field of its training, the metric of an evaluation, and their name.
const REGRESSION = ["r2", "r2", "R²"];
const CLASSIFIER = ["accuracy", "accuracy", "accuracy"];
const DETECTOR = ["false_alarms", "false-alarms", "false alarms"];
const ENDS = { rejected: "The test was rejected.", cancelled: "The test was cancelled." };

export const isAnomalyDetector = (training) => training?.design.outputs === 1 && !training.regression && !training.stream;
export const normalClassOf = (training) => training.normal ?? training.only_class ?? "normal";

function tile({ value, low, high }, ...words) {
  const interval = element("small", "", `${percent(low)} to ${percent(high)}, with 95% confidence`);
  return element("li", "", element("span", "figure", percent(value)), " ", ...words, interval);
}

// Returns the test's figures, each as its metric and its name, and the one that the `training` has stated.
// Without a `training`, which the farm may have deleted, the metrics tell the kind of model.
function findFigures(evaluation, training) {
  const metrics = evaluation?.labelled ? [...(evaluation.task_metrics ?? []), ...evaluation.metrics] : [];
  const find = (name) => metrics.find((each) => each.name === name && each.part == null);
  const trainedKind = training && (training.regression ? REGRESSION : isAnomalyDetector(training) ? DETECTOR : CLASSIFIER);
  const kind = trainedKind ?? [DETECTOR, REGRESSION].find(([, name]) => find(name)) ?? CLASSIFIER;
  const [field, metricName, name] = kind;
  const metric = find(metricName);
  const anomalies = kind === DETECTOR && metrics.find((each) => each.name === "recall" && each.number === 1 && each.samples);
  const stated = metric && training?.[field];
  const isWorse = stated && (kind === DETECTOR ? metric.module.low > stated.high : metric.module.high < stated.low);
  return { figures: [[metric, name], [anomalies, "anomalies found"]].filter(([each]) => each), stated, isWorse };
}

function explainMissingFigure(training) {
  if (!training) return "There is no figure: the recordings have no labels.";
  if (training.regression) return `There is no figure: the module needs differing values in the column “${training.regression}”.`;
  const classes = isAnomalyDetector(training) ? [normalClassOf(training)] : training.classes;
  return `There is no figure: the module needs recordings that are labelled ${classes.map((name) => `“${name}”`).join(", ")}.`;
}

// Returns a sentence on an ended test, its tiles, and its notes that are not also the training's.
// `trained` is the job of its training, and `fileName` names its recordings.
export function describeTest(test, trained, fileName) {
  const notes = (test.notes ?? []).filter((line) => !trained?.notes?.includes(line));
  if (test.chosen == null) return { summary: ENDS[test.status] ?? "The test was broken off.", tiles: [], notes };
  const { evaluation } = test.candidates[test.chosen];
  const { figures, stated, isWorse } = findFigures(evaluation, trained?.training);
  if (!figures.length) return { summary: explainMissingFigure(trained?.training), tiles: [], notes };
  const tiles = figures.map(([metric, name]) => tile(metric.module, `${name} on ${metric.samples.toLocaleString("en")} samples of `, text(fileName)));
  const gaps = gapLines(evaluation);
  tiles[0].append(...gaps);
  if (isWorse) tiles[0].append(element("small", "doubt", "worse than stated: check their units, and if these are right, add such recordings to the training"));
  if (stated) tiles.unshift(tile(stated, `${figures[0][1]}, as stated by the training`));
  const list = figures.map(([metric, name]) => `${percent(metric.module.value)} ${name}`).join(" and ");
  const coverage = gaps.length ? ` (${gaps.map((line) => line.textContent).join("; ")})` : "";
  return { summary: `The test gave ${list}${coverage}${isWorse ? ", which is worse than the training has stated" : ""}.`, tiles, notes };
}
