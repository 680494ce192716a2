// Draws a job.

import { addressOf } from "./address.js";
import { boardNamed, factsOf } from "./boards.js";
import { drawDataSet } from "./data_set.js";
import { $, badge, cell, element, fill, text } from "./dom.js";
import { bytes, costCells, gapLines, leftOutLines, percent, shareOfBoard, time } from "./figures.js";
import { hint, labelOf } from "./hints.js";
import { title } from "./names.js";
import { describeTest, isAnomalyDetector } from "./test_result.js";

const ROUNDING = 1e-4; // as in tinymlaas/contract/results/report.py
const WORKING = "to finish a step of this job";
// How a figure is known, where the bare word would not say it.
const LEVELS = { modelled: "modelled and not measured", linked: "as linked for this board", simulated: "in a simulator" };
const DETECTOR = "This is an anomaly detector, which has learnt from one class only what is normal. ";
const TOO_LARGE = ["misses-board", "too-large"];
// A farm shares its work among tenants, so its messages call samples by their field, and not by their name.
const ABOUT_SAMPLES = /^(data|calibration): /;
const NOT_APPLICABLE = ["other-format", "needs-int8"];

export const isFinal = (job) => !["queued", "planning", "compiling"].includes(job.status);
// A farm calls the state of a job that trains its model `planning`.
export const stateOf = (state, isTraining) => (isTraining && state === "planning" ? "training" : state);
export const boardOf = (race) => race.device ?? boardNamed(race.board);
export const accuracyOf = (job) => job.training?.accuracy?.value ?? job.candidates[job.chosen]?.accuracy;
const textsOf = (coded, code) => (coded?.codes ?? []).filter((each) => each.code === code).map((each) => each.text);

// A cancelled job's only reason repeats its state, and an estimate in kB repeats the bytes that a board lacks.
export function reasonsOf(job) {
  const repeats = [job.status, ...(textsOf(job, "misses-board").length ? textsOf(job, "estimated-too-large") : [])];
  return job.reasons.filter((line) => !repeats.includes(line));
}

function verdict(report) {
  if (NOT_APPLICABLE.includes(report.reason_code)) return "n/a";
  const own = report.status === "built" && report.own_arithmetic;
  if (own) return own.loss ? "evaluated" : "undecided";
  const equal = report.bit_exact || (report.max_rel_error ?? 1) <= ROUNDING;
  return report.status === "verified" && !equal ? "near" : report.status;
}

function row({ name, status, running, report }, board, chosen, withAccuracy, reports) {
  const head = element("th", "", text(name));
  head.scope = "row";
  if (chosen) head.append(" ", element("span", "tag", "chosen"));
  const why = report && (report.won || report.lost || report.reasons.join("; "));
  if (why) head.append(element("small", report.flash_bytes && report.status === "verified" ? "ranking" : "", hint(why)));
  const state = report ? verdict(report) : (status ?? (running ? "running" : "waiting"));
  const cells = [
    cell("result", "", badge(state)),
    ...costCells(report, board, reports),
    ...(withAccuracy ? [cell("accuracy", "number", percent(report?.accuracy))] : []),
  ];
  return element("tr", chosen ? "chosen" : "", head, ...cells);
}

// How far to trust the time, and that of the first call.
function timeRemarks({ milliseconds, time_error: error, first_call: first }) {
  if (milliseconds == null || !error) return [];
  const signed = (share) => `${share < 0 ? "" : "+"}${Math.round(100 * share)}%`;
  const span = [...new Set([error.low, error.high])].map(signed).join(" to ");
  const only = error.arithmetic.length === 1 ? ` for ${error.arithmetic[0]}` : "";
  const chips = error.chips?.length ? ` (${error.chips.join(", ")})` : "";
  const unknown = error.memory_left_out
    ? "Waits for this board's memory are left out, so a chip may be slower."
    : `Such estimates${error.floats_untested ? " for floats" : ""} were never compared with a real chip.`;
  const lines = [error.compared ? `On real chips${chips}, such estimates of time${only} were off by ${span}.` : unknown];
  if (first) lines.push(`The first inference takes ${time(first.milliseconds)}, with empty caches.`);
  return lines.map((line) => element("small", "", line));
}

function figures(report, board, training, doubts) {
  const tile = (figure, what, level, ...more) =>
    element("li", "", element("span", "figure", figure), ` ${what}${level ? `, ${LEVELS[level] ?? level}` : ""}`, ...more);
  const memory = (kind, name) => {
    const part = shareOfBoard(report, board, kind);
    const more = part == null ? [] : [element("small", "", `${percent(part)} of the board's ${name}`)];
    return tile(bytes(report[`${kind}_bytes`]), name, report.size_level, ...more);
  };
  const tiles = [tile(time(report.milliseconds), "per inference", report.cycle_level, ...timeRemarks(report)), memory("flash", "flash"), memory("ram", "RAM")];
  const heldOut = ({ value, low, high }, what) => {
    const made = tile(percent(value), what, "on data kept out of training", element("small", "", `${percent(low)} to ${percent(high)}, with 95% confidence`));
    if (training.known_groups) made.append(element("small", "", `${percent(training.known_groups.value)} for people or groups that were in the training`));
    made.append(...leftOutLines(training.left_out), ...doubts.map((doubt) => element("small", "doubt", text(doubt))));
    return made;
  };
  if (training?.untested) tiles.push(tile("–", "accuracy, not measured", "", ...leftOutLines(training.left_out)));
  else if (training?.stream) {
    const alarms = training.stream.false_alarms_per_hour;
    tiles.push(heldOut(training.stream.found, "events found"));
    if (alarms) tiles.push(tile(alarms.value.toFixed(1), "false alarms an hour", "", element("small", "", `at most ${alarms.high.toFixed(1)}`)));
  } else if (training?.r2) tiles.push(heldOut(training.r2, "R²"));
  else if (training?.accuracy) tiles.push(heldOut(training.accuracy, "accuracy"));
  else if (training?.false_alarms) tiles.push(heldOut(training.false_alarms, "false alarms"));
  else if (report.accuracy != null) tiles.push(tile(percent(report.accuracy), "accuracy on your samples", report.level, ...gapLines(report.evaluation)));
  return tiles;
}

// Says how the model would fit, and what to change in the form for that.
function describeWay({ board, options = {}, int8, flash_bytes: flash, ram_bytes: ram, milliseconds, tight }) {
  const changes = [
    board && `set --board to “${board}”`,
    ...Object.entries(options).map(([name, value]) => `set --option to “${name}=${value}”`),
    int8 && "give --calibration for int8",
  ];
  const costs = [`${bytes(flash)} of flash`, `${bytes(ram)} of RAM`, milliseconds != null && time(milliseconds)];
  return `It ${tight ? "may just fit" : "fits"} if you ${changes.filter(Boolean).join(" and ")}: ${costs.filter(Boolean).join(", ")} (estimated).`;
}

function progress(job, race) {
  if (job.chosen != null) return `${isAnomalyDetector(job.training) ? DETECTOR : ""}${race.headline ?? "The model was compiled."}`;
  if (job.codes?.some((each) => TOO_LARGE.includes(each.code))) return "The model does not fit the board.";
  if (job.status === "rejected" && textsOf(job, "over-limit").length) return "The model misses a limit that you have set.";
  if (isFinal(job)) return "There is no module.";
  const causes = job.waits_for.filter((each) => !each.endsWith(WORKING));
  const parts = causes.map((each) => `waiting for ${each}`);
  if (job.position) parts.push(`${job.position} before it`);
  if (job.candidates_total) parts.push(`${job.candidates_done} of ${job.candidates_total} builds are finished`);
  else if (job.stage) parts.push(job.line?.endsWith(job.stage) ? job.line : job.stage);
  parts.push(...textsOf(job, "not-yet-verified"));
  return parts.join("; ");
}

// A test's page has only its figures. The module and its costs are those of the training.
function drawTest(job, race, { trainingId, trained, fileName }) {
  const { summary, tiles, notes } = isFinal(job) ? describeTest(job, trained, fileName) : { tiles: [], notes: [] };
  const advise = (line) => hint(line, { form: $("test-form"), isRefusal: true });
  fill($("standing"), badge(job.status), " ", text(summary ?? progress(job, race)));
  fill($("figures"), ...tiles);
  fill($("reasons"), ...reasonsOf(job).map((line) => element("p", "", advise(line))));
  fill($("ways"));
  fill($("notes"), ...notes.map((line) => element("li", "", advise(line))));
  $("to-training").href = addressOf([trainingId]);
  $("race").hidden = $("downloads").hidden = $("verify").hidden = true;
}

// Returns the parts of a reason. One about samples gets the name of their file, from the job's `files`.
function describeReason(line, files) {
  const [subject, field] = ABOUT_SAMPLES.exec(line) ?? [];
  if (!files[field]) return [hint(line)];
  const problem = line.slice(subject.length).replace(/\.$/, "");
  return [text(files[field]), ": ", hint(`${problem}. If the file is for another model, replace it under --${field}.`)];
}

function drawFiles(files, isTraining) {
  const labelOfFile = (field) => (field === "model" ? (isTraining ? "Recordings" : "Model") : labelOf($(field)));
  const parts = Object.entries(files).flatMap(([field, name], index) => [index ? " · " : "", `${labelOfFile(field)}: `, text(name)]);
  fill($("job-files"), ...parts);
}

function drawModule(job, race, files) {
  const chosen = job.candidates[job.chosen];
  const board = boardOf(race);
  const standings = race.candidates;
  fill($("standing"), badge(stateOf(job.status, race.is_training)), " ", text(progress(job, race)));
  const doubts = race.doubts ?? [race.doubt ?? job.training?.doubt].filter(Boolean);
  fill($("figures"), ...(chosen ? figures(chosen, board, job.training, doubts) : []));
  // It is not too late to cancel a training that gives another kind of model than was meant. And these may be why it has failed.
  const hasFailed = job.status === "rejected";
  const warnings = isFinal(job) && !hasFailed ? [] : textsOf(job.data_set, "one-class");
  fill($("reasons"), ...[...warnings, ...reasonsOf(job)].map((line) => element("p", "", ...describeReason(line, files))));
  fill($("ways"), ...(job.ways ?? []).map((way) => element("li", "", hint(describeWay(way), { isOneStep: true }))));
  const [skipped] = textsOf(job, "did-not-race");
  const notes = job.notes.filter((line) => (line !== skipped || !chosen) && !job.data_set?.notes.includes(line));
  fill($("notes"), ...notes.map((line) => element("li", "", hint(line))));
  fill($("skipped"), chosen && skipped ? hint(skipped) : "");
  const reports = standings.map((each) => each.report);
  const withAccuracy = reports.some((each) => each?.accuracy != null);
  const rows = standings.map((each, index) => row(each, board, index === job.chosen, withAccuracy, reports));
  if (chosen) rows.unshift(...rows.splice(job.chosen, 1));
  fill($("candidates"), ...rows);
  $("accuracy-column").hidden = !withAccuracy;
  $("race").hidden = !standings.length;
  $("downloads").hidden = $("verify").hidden = !job.module;
}

// `race` is the answer of /candidates. `test` is set if the job tests a trained module.
// `rolesJob` is the training whose roles of columns were changed for this one.
export function draw({ job, race, form, test, rolesJob }) {
  Object.assign($("job").dataset, { job: test?.trainingId ?? job.job_id, test: test ? job.job_id : "" });
  fill($("job-title"), ...(race.name ? title(race.name, race.board, Boolean(test)) : ["Job"]));
  document.title = `${$("job-title").textContent}: ${stateOf(job.status, race.is_training)} · tinymlaas`;
  fill($("job-id"), job.job_id);
  fill($("job-board"), race.device ? `, for ${factsOf(race.device)}` : "");
  $("job-training").hidden = !test?.trained;
  const files = form?.files ?? {};
  drawFiles(test ? {} : files, race.is_training); // a test's figure names its file
  if (test) drawTest(job, race, test);
  else drawModule(job, race, files);
  drawDataSet(rolesJob ?? job, Boolean(rolesJob));
  $("standing").classList.toggle("headline", isFinal(job));
  $("progress").hidden = $("cancel").hidden = isFinal(job);
  const percentDone = job.percent ?? /^(\d+)%/.exec(job.stage)?.[1]; // a training has it in its stage
  if (job.candidates_total) Object.assign($("progress"), { max: job.candidates_total, value: job.candidates_done });
  else if (percentDone != null) Object.assign($("progress"), { max: 100, value: percentDone });
  else $("progress").removeAttribute("value");
  $("repeat").hidden = !isFinal(job) || !race.name || Boolean(test && !test.trained);
  $("report").hidden = !job.candidates.length;
  $("log").hidden = !job.log;
  $("reading").hidden = $("report").hidden && $("log").hidden;
}
