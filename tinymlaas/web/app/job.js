// Draws a job. Whatever comes from the farm is added as text, never as markup.

const ROUNDING = 1e-4; // as in tinymlaas/contract/report.py
const NOT_APPLICABLE = ["other-format", "needs-int8"];
const COLUMNS = ["result", "time", "flash", "RAM", "why"];

export const $ = (id) => document.getElementById(id);
export const isFinal = (job) => !["queued", "planning", "compiling"].includes(job.status);

export function element(name, className, ...children) {
  const made = document.createElement(name);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

export const text = (words) => element("bdi", "", words);
export const badge = (word) => element("span", `badge ${word}`, word);
const bytes = (count) => (count == null ? "–" : `${count.toLocaleString("en")} B`);
const time = (ms) => (ms == null ? "–" : `${Number(ms.toPrecision(3)).toLocaleString("en", { maximumFractionDigits: 6 })} ms`);

// A screen reader reads a live region again whenever it is written to.
export function fill(target, ...children) {
  const next = target.cloneNode();
  next.append(...children);
  if (!next.isEqualNode(target)) target.replaceChildren(...next.childNodes);
}

function verdict(report) {
  if (NOT_APPLICABLE.includes(report.reason_code)) return "n/a";
  const equal = report.bit_exact || (report.max_rel_error ?? 1) <= ROUNDING;
  return report.status === "verified" && !equal ? "near" : report.status;
}

function row(standing, report, chosen) {
  const name = element("th", "", text(standing.name));
  name.scope = "row";
  if (chosen) name.append(" ", element("span", "tag", "chosen"));
  const state = report ? verdict(report) : (standing.status ?? (standing.running ? "running" : "waiting"));
  const cells = [
    element("td", "", badge(state)),
    ...[time(report?.milliseconds), bytes(report?.flash_bytes), bytes(report?.ram_bytes)].map((figure) => element("td", "number", figure)),
    element("td", "why", text(report ? report.won || report.lost || report.reasons.join("; ") : "")),
  ];
  cells.forEach((cell, column) => (cell.dataset.name = COLUMNS[column]));
  return element("tr", chosen ? "chosen" : "", name, ...cells);
}

function figures(report) {
  const tile = (figure, what, level) => element("li", "", element("span", "figure", figure), ` ${what}${level ? `, ${level}` : ""}`);
  const tiles = [
    tile(time(report.milliseconds), "per inference", report.cycle_level),
    tile(bytes(report.flash_bytes), "flash", report.size_level),
    tile(bytes(report.ram_bytes), "RAM", report.size_level),
  ];
  if (report.accuracy != null) tiles.push(tile(`${(100 * report.accuracy).toFixed(1)}%`, "accuracy", report.level));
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

export function draw(job, standings) {
  const chosen = job.candidates[job.chosen];
  fill($("standing"), badge(job.status), " ", text(progress(job, standings)));
  $("progress").hidden = $("cancel").hidden = isFinal(job);
  if (job.candidates_total) Object.assign($("progress"), { max: job.candidates_total, value: job.candidates_done });
  else $("progress").removeAttribute("value");
  fill($("figures"), ...(chosen ? figures(chosen) : []));
  fill($("notes"), ...[...job.reasons, ...(job.notes ?? [])].map((line) => element("li", "", text(line))));
  const rows = standings.map((each, index) => row(each, job.candidates[index], index === job.chosen));
  if (chosen) rows.unshift(...rows.splice(job.chosen, 1));
  fill($("candidates"), ...rows);
  $("race").hidden = !standings.length;
  $("downloads").hidden = !job.module;
  $("report").hidden = !job.candidates.length;
  $("log").hidden = !job.log;
  $("reading").hidden = $("report").hidden && $("log").hidden;
}
