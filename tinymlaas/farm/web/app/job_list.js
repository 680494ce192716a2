// The list of the tenant's jobs, with its filter and its pages.

import { addressOf, MAX_COMPARED } from "./address.js";
import { get } from "./api.js";
import { $, badge, cell, element, fill, fillRows, text } from "./dom.js";
import { costCells, percent } from "./figures.js";
import { hint } from "./hints.js";
import { stateOf } from "./job.js";
import { displayName, title } from "./names.js";

const PAGE = 10;
const UNFINISHED = "queued,planning,compiling";
const MAX_LISTED = 200; // the API's limit; it has no pages of unfinished jobs
const REFRESH_MS = 3000;
const marked = new Set(); // the ids of the jobs to compare, from any page
let filter = [];
let cursors = []; // of the pages from the second to the one that is shown
let next = null;
let turn = 0; // rises with each request, so that a late answer is dropped
let timer;

function duration(seconds) {
  const whole = Math.round(seconds);
  if (seconds < 9.95) return `${seconds.toFixed(1)} s`;
  if (whole < 60) return `${whole} s`;
  if (whole < 3600) return `${Math.floor(whole / 60)} min ${whole % 60} s`;
  return `${Math.floor(whole / 3600)} h ${Math.floor((whole % 3600) / 60)} min`;
}

function markBox(job) {
  const box = Object.assign(element("input"), { type: "checkbox", value: job.job_id, checked: marked.has(job.job_id) });
  box.ariaLabel = `Compare ${displayName(job.name)} on ${job.board}`;
  return box;
}

export function compareMarkedJobs() {
  if (marked.size < 2 || marked.size > MAX_COMPARED) throw new Error(`Mark 2 to ${MAX_COMPARED} jobs in the list to compare them.`);
  location.hash = addressOf([...marked]);
  marked.clear();
  for (const box of $("jobs").querySelectorAll("input")) box.checked = false;
}

function row(job) {
  const link = element("a", "", ...title(job.name, job.board, Boolean(job.labels?.tests)));
  link.href = addressOf([job.job_id]);
  const labels = Object.entries(job.labels ?? {}).map((pair) => pair.join("="));
  const head = element("th", "", markBox(job), link);
  if (labels.length) head.append(element("small", "", text(labels.join(", "))));
  if (job.state === "done" && job.reason) {
    const reason = element("small", "over", hint(job.reason));
    reason.dataset.job = job.job_id;
    head.append(reason);
  } else if (job.reason && job.reason !== job.state) {
    head.append(element("small", "", text(hint(job.reason).textContent))); // it may be cut off, so its advice is no link
  }
  head.scope = "row";
  const time = job.time && new Date(job.time).toLocaleString(undefined, { dateStyle: "short", timeStyle: "short" });
  const ended = time ? Object.assign(element("time", "", time), { dateTime: job.time }) : "–";
  // Earlier versions recorded no duration.
  const took = !time ? `${duration(job.seconds)} so far` : job.seconds ? `took ${duration(job.seconds)}` : "";
  const figures = [...costCells(job.figures), cell("accuracy", "number", percent(job.figures?.accuracy))];
  return element("tr", "", head, cell("state", "", badge(stateOf(job.state, job.is_training))), ...figures, cell("ended", "ended", ended, element("small", "", took)));
}

function drawRows(rows) {
  fillRows($("jobs"), rows);
  $("job-table").hidden = $("job-actions").hidden = !rows.length;
}

function draw(page, limit) {
  drawRows([...page.jobs, ...page.ended].map(row));
  next = page.next ?? null;
  const notes = [...(page.notes ?? [])];
  if (page.jobs.length === limit) {
    notes.push(`Only ${limit} unfinished jobs are listed${limit < MAX_LISTED ? "; the state “unfinished” lists more" : ""}.`);
  }
  $("filter").hidden &&= $("job-table").hidden && !next; // until there is something to filter
  if ($("job-table").hidden) notes.push(next ? "None on this page; older jobs may match." : filter.length ? "No job matches." : "None yet. Run an example, or send a model of your own.");
  fill($("jobs-about"), notes.join(" "));
  $("pages").hidden = !next && !cursors.length;
  // Not `disabled`, which would lose the keyboard's focus.
  $("newer").ariaDisabled = String(!cursors.length);
  $("older").ariaDisabled = String(!next);
  fill($("page-number"), `Page ${cursors.length + 1}`);
}

// Shows the page that the last of `wanted` leads to, and keeps it current while jobs are unfinished.
export async function listJobs(wanted = cursors) {
  const mine = ++turn;
  clearTimeout(timer);
  const limit = filter.some(([, value]) => value === UNFINISHED) ? MAX_LISTED : PAGE;
  const query = new URLSearchParams([["limit", limit], ...filter, ...wanted.slice(-1).map((each) => ["cursor", each])]);
  let again;
  try {
    const page = await get(`jobs?${query}`);
    if (mine !== turn) return;
    cursors = wanted;
    draw(page, limit);
    again = page.jobs.length;
  } catch (error) {
    if (mine !== turn) return;
    drawRows([]);
    $("pages").hidden = true;
    fill($("jobs-about"), text(`The jobs cannot be listed: ${error.message}`));
    again = error.retryable;
  }
  if (again) timer = setTimeout(() => listJobs(wanted), REFRESH_MS);
}

export const listLatestJobs = () => listJobs((cursors = []));

// The days are the user's own, and the last one is included.
function condition([name, value]) {
  if (name !== "since" && name !== "until") return [name, value.trim()];
  const start = new Date(`${value}T00:00`);
  if (name === "until") start.setDate(start.getDate() + 1);
  return [name, start.toISOString()];
}

function applyFilter(event) {
  event.preventDefault();
  filter = [...new FormData($("filter"))].filter(([, value]) => value.trim()).map(condition);
  listLatestJobs();
}

$("jobs").onchange = ({ target }) => (target.checked ? marked.add(target.value) : marked.delete(target.value));
$("filter").onsubmit = applyFilter;
$("filter-state").onchange = () => $("filter").requestSubmit();
$("newer").onclick = () => cursors.length && listJobs(cursors.slice(0, -1));
$("older").onclick = () => next && listJobs([...cursors, next]);
