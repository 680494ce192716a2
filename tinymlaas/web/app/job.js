// Draws a job.

import { boardNamed, capacity } from "./boards.js";
import { $, badge, cell, element, fill, text } from "./dom.js";
import { drawEvaluation } from "./evaluation.js";
import { hint } from "./hints.js";

const ROUNDING = 1e-4; // as in tinymlaas/contract/results/report.py
const NOT_APPLICABLE = ["other-format", "needs-int8"];

export const isFinal = (job) => !["queued", "planning", "compiling"].includes(job.status);
export const boardOf = (race) => race.device ?? boardNamed(race.board);
export const title = (name, board) => [text(name), " on ", text(board ?? "its own board")];

const bytes = (count) => (count == null ? "–" : `${count.toLocaleString("en")} B`);
const time = (ms) => (ms == null ? "–" : `${Number(ms.toPrecision(3)).toLocaleString("en", { maximumFractionDigits: 6 })} ms`);
const percent = (part) => (part == null ? "–" : `${(100 * part).toFixed(1)}%`);

// Rounded up, so that a module which is a byte too large does not show as 100%.
function share(report, board, kind) {
  const used = report?.[`${kind}_bytes`];
  const total = capacity(board, kind);
  return used == null || !total ? null : Math.ceil((1000 * used) / total) / 1000;
}

function verdict(report) {
  if (NOT_APPLICABLE.includes(report.reason_code)) return "n/a";
  const own = report.status === "built" && report.own_arithmetic;
  if (own) return own.loss ? "evaluated" : "undecided";
  const equal = report.bit_exact || (report.max_rel_error ?? 1) <= ROUNDING;
  return report.status === "verified" && !equal ? "near" : report.status;
}

function memoryCell(column, report, board, kind) {
  const part = share(report, board, kind);
  const below = part == null ? [] : [" ", element("small", part > 1 ? "over" : "", percent(part))];
  return cell(column, "number", element("span", "", bytes(report?.[`${kind}_bytes`]), ...below));
}

function row({ name, status, running, report }, board, chosen, withAccuracy) {
  const head = element("th", "", text(name));
  head.scope = "row";
  if (chosen) head.append(" ", element("span", "tag", "chosen"));
  const state = report ? verdict(report) : (status ?? (running ? "running" : "waiting"));
  const cells = [
    cell("result", "", badge(state)),
    cell("time", "number", time(report?.milliseconds)),
    memoryCell("flash", report, board, "flash"),
    memoryCell("RAM", report, board, "ram"),
    ...(withAccuracy ? [cell("accuracy", "number", percent(report?.accuracy))] : []),
    cell("why", "why", hint(report ? report.won || report.lost || report.reasons.join("; ") : "")),
  ];
  return element("tr", chosen ? "chosen" : "", head, ...cells);
}

function figures(report, board) {
  const tile = (figure, what, level, ...more) =>
    element("li", "", element("span", "figure", figure), ` ${what}${level ? `, ${level}` : ""}`, ...more);
  const memory = (kind, name) => {
    const part = share(report, board, kind);
    const more = part == null ? [] : [element("small", "", `${percent(part)} of the board`)];
    return tile(bytes(report[`${kind}_bytes`]), name, report.size_level, ...more);
  };
  const tiles = [tile(time(report.milliseconds), "per inference", report.cycle_level), memory("flash", "flash"), memory("ram", "RAM")];
  if (report.accuracy != null) tiles.push(tile(percent(report.accuracy), "accuracy", report.level));
  return tiles;
}

function progress(job, standings) {
  if (job.chosen != null) return `${standings[job.chosen]?.name} was chosen: ${verdict(job.candidates[job.chosen])}`;
  if (isFinal(job)) return "there is no module";
  const parts = [...job.waits_for];
  if (job.position) parts.push(`${job.position} before it`);
  if (job.candidates_total) parts.push(`${job.candidates_done} of ${job.candidates_total} candidates are finished`);
  return parts.join("; ");
}

// `race` is the answer of /candidates.
export function draw(job, race) {
  const chosen = job.candidates[job.chosen];
  const board = boardOf(race);
  const standings = race.candidates;
  fill($("job-title"), ...(race.name ? title(race.name, race.board) : ["Job"]));
  document.title = `${$("job-title").textContent}: ${job.status} · tinymlaas`;
  fill($("job-id"), job.job_id);
  fill($("standing"), badge(job.status), " ", text(progress(job, standings)));
  $("progress").hidden = $("cancel").hidden = isFinal(job);
  if (job.candidates_total) Object.assign($("progress"), { max: job.candidates_total, value: job.candidates_done });
  else $("progress").removeAttribute("value");
  fill($("figures"), ...(chosen ? figures(chosen, board) : []));
  fill($("notes"), ...[...job.reasons, ...(job.notes ?? [])].map((line) => element("li", "", hint(line))));
  const withAccuracy = standings.some((each) => each.report?.accuracy != null);
  const rows = standings.map((each, index) => row(each, board, index === job.chosen, withAccuracy));
  if (chosen) rows.unshift(...rows.splice(job.chosen, 1));
  fill($("candidates"), ...rows);
  $("accuracy-column").hidden = !withAccuracy;
  drawEvaluation(job);
  $("race").hidden = !standings.length;
  $("downloads").hidden = $("verify").hidden = !job.module;
  $("report").hidden = !job.candidates.length;
  $("log").hidden = !job.log;
  $("reading").hidden = $("report").hidden && $("log").hidden;
}
