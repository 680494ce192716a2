// Signs in, and follows the jobs that the address names.

import { addressOf, MAX_COMPARED, readAddress } from "./address.js";
import "./advice.js";
import { call, download, get, jobPath, token } from "./api.js";
import { addBoard, listBoards } from "./boards.js";
import { drawCharts } from "./charts.js";
import { drawComparison } from "./comparison.js";
import { readRoles, shownDataSet } from "./data_set.js";
import { $, fill, text } from "./dom.js";
import "./dropped_samples.js";
import { runExample } from "./examples.js";
import { hint } from "./hints.js";
import { boardOf, draw, isFinal } from "./job.js";
import { compareMarkedJobs, listJobs, listLatestJobs } from "./job_list.js";
import { fillInTest, offerTest } from "./new_test.js";
import { clearForm, fillInJob, isSending, readForm, restoreForm, send } from "./order.js";
import { guarded, keepTrying, pause, say } from "./problems.js";

const POLL_MS = 700;
const MAX_POLL_MS = 4000; // a training takes minutes, so the pauses grow
const TITLE = document.title;
const EXPORT_TITLES = {
  arduino: "Arduino library", zephyr: "Zephyr module", "cmsis-pack": "CMSIS pack", "esp-idf": "ESP-IDF component",
  platformio: "PlatformIO library", cmake: "CMake library", stm32cubeide: "STM32CubeIDE sources",
  micropython: "MicroPython package", python: "Python package", tflm: "TFLite Micro replacement",
};
const TESTED_MODEL = "trained"; // the name of its file, as testing_routes.py sends it
let formats = [];
let shownBoard; // of the job whose exports are offered
let turn = 0; // rises when other jobs are to be shown, which ends the loop of the former

const shown = () => jobPath(readAddress().selected);
// Only the answer to a new job has the warnings about its options. They are kept by its id.
const warnings = new Map();

function signOut() {
  turn++;
  token.forget();
  $("desk").hidden = $("who").hidden = true;
  $("sign-in").hidden = false;
  $("token").focus();
}

// While the farm does not answer, the user can still sign out, or try another token.
async function loadCatalogues() {
  try {
    return await Promise.all([get("boards"), get("exports"), get("token")]);
  } catch (error) {
    $("who").hidden = !error.retryable;
    $("sign-in").hidden = error.retryable;
    throw error;
  }
}

async function signIn() {
  const [catalogue, exported, who] = await keepTrying(loadCatalogues);
  formats = exported.exports;
  listBoards(catalogue.boards);
  fill($("tenant"), "tenant ", text(who.tenant));
  $("desk").hidden = $("who").hidden = false;
  $("sign-in").hidden = true;
  $("order-title").focus({ preventScroll: true });
  await Promise.all([follow(), listLatestJobs(), listCompilers()]);
}

async function listCompilers() {
  const { compilers, missing_extras: missing = [] } = await keepTrying(() => get("compilers"));
  for (const note of document.querySelectorAll("[data-missing]")) note.hidden = !missing.includes(note.dataset.missing);
  const names = compilers.flatMap(({ pool, description }) => {
    const isInstalled = (kernels) => !description.unavailable?.[kernels];
    const usual = description?.kernels.filter(isInstalled);
    const libraries = [...(usual ?? []), ...(description?.abilities?.named_kernels ?? []).filter(isInstalled)];
    const hasUsualKernels = !description?.kernels.length || usual.length;
    return [...(hasUsualKernels ? [pool] : []), ...libraries.map((each) => `${pool}/${each}`)].map((name) => new Option(name));
  });
  $("compiler").length = 2; // inserting "auto" and "all" again would select the latter
  $("compiler").append(...names);
}

// A repeated job is shown beside the `earlier` one, and those that this was being compared with.
// `rolesOf` is the training whose roles of columns were changed for the new one.
function showNewJobs(accepted, earlier, rolesOf = undefined) {
  for (const job of accepted) warnings.set(job.job_id, job.notes ?? []);
  const { ids } = readAddress();
  const before = ids.includes(earlier) ? ids : [earlier].filter(Boolean);
  const added = accepted.map((job) => job.job_id);
  // Unlike a change of `location`, this fires no event that would later erase an error of the form.
  history.pushState({ rolesOf, changedIn: added[0] }, "", addressOf([...before, ...added].slice(-MAX_COMPARED), added[0]));
  guarded(follow)();
  listLatestJobs();
}

const isUnknownJob = (error) => [400, 404].includes(error.status); // 400: its id is malformed
// Returns undefined for a job that the farm no longer has.
const findJob = (id) => get(jobPath(id)).catch((error) => (isUnknownJob(error) ? undefined : Promise.reject(error)));

// Returns what the page shows of a trained module's test, or undefined for any other job.
async function loadTest({ labels }, form) {
  if (!labels?.tests || form?.files.model !== TESTED_MODEL) return undefined;
  return { trainingId: labels.tests, trained: await findJob(labels.tests), fileName: form.files.data };
}

// If changed roles have left a training without data, the earlier table lets the user choose again.
async function loadRolesJob(job) {
  const { rolesOf, changedIn } = history.state ?? {};
  return rolesOf && changedIn === job.job_id && job.status === "rejected" && !job.data_set ? findJob(rolesOf) : undefined;
}

async function loadView(id, known) {
  if (known && isFinal(known.job)) return known;
  const job = await get(jobPath(id)).catch((error) => Promise.reject(Object.assign(error, { jobId: id })));
  const race = await get(`${jobPath(id)}/candidates`);
  job.notes = [...(warnings.get(id) ?? []), ...(job.notes ?? [])];
  const form = known?.form ?? (race.name ? await readForm(id) : undefined);
  return { job, race, form, test: known?.test ?? (await loadTest(job, form)), rolesJob: await loadRolesJob(job) };
}

// A job whose report is gone is shown without charts.
async function loadReport() {
  try {
    return await get(`${shown()}/report?with_data=true`, "text");
  } catch (error) {
    if (error.retryable || error.status === 401) throw error;
    say(error.message);
    return "";
  }
}

async function follow() {
  const mine = ++turn;
  const { ids, selected } = readAddress();
  const isSameComparison = $("comparison").dataset.ids === ids.join();
  $("comparison").dataset.ids = ids.join();
  $("comparison").hidden ||= !isSameComparison;
  $("job").hidden = true;
  $("welcome").hidden = ids.length > 0;
  $("to-examples").hidden = !ids.length;
  if (!ids.length) $("welcome-title").focus();
  $("report").open = $("log").open = false;
  $("charts").replaceChildren();
  $("roles").reset();
  offerTest();
  document.title = TITLE;
  const start = performance.now();
  let views = [];
  let interrupted = false;
  let hasResult = false;
  while (ids.length) {
    try {
      views = await Promise.all(ids.map((id, index) => loadView(id, views[index])));
      if (mine !== turn) return;
      if (interrupted) say(""); // any other message is about the form, and stays
      interrupted = false;
      const view = views[ids.indexOf(selected)];
      const { job, race } = view;
      draw(view);
      drawComparison(views, selected);
      const isNew = $("job").hidden;
      $("job").hidden = false;
      $("comparison").hidden = ids.length === 1;
      if (isNew) $(ids.length > 1 && !isSameComparison ? "comparison-title" : "job-title").focus();
      if (isFinal(job) && !hasResult) {
        offerExports(race);
        offerTest(job).catch((error) => say(error.message));
        const report = job.candidates.length ? await loadReport() : "";
        if (mine !== turn) return;
        drawCharts(report, Boolean(view.test));
        hasResult = true;
      }
      if (views.every((each) => isFinal(each.job))) return await listJobs();
    } catch (error) {
      if (mine !== turn) return;
      if (isUnknownJob(error) && error.jobId && ids.length > 1) { // `store gc` may have removed it
        const others = ids.filter((id) => id !== error.jobId);
        history.replaceState(null, "", addressOf(others, others.includes(selected) ? selected : others[0]));
        say(`The farm does not have job ${error.jobId}, so the comparison leaves it out.`);
        return follow();
      }
      if (!error.retryable) throw error;
      interrupted = true;
      say(`${error.message}. The job is not lost; this page keeps trying.`);
      await pause(4 * POLL_MS);
    }
    await pause(Math.min(POLL_MS + (performance.now() - start) / 30, MAX_POLL_MS));
  }
}

function offerExports(race) {
  shownBoard = race.board;
  const core = boardOf(race)?.core;
  const before = $("system").value;
  const systems = formats.filter((each) => !core || each.cores.includes(core)).map((each) => each.system);
  $("system").replaceChildren(...systems.map((each) => new Option(EXPORT_TITLES[each] ?? each, each, false, each === before)));
  $("export").hidden = !systems.length;
}

// Exports for several boards land in one folder. The name of a CMSIS pack has a fixed form.
const addBoardToName = (name) => (shownBoard ? name.replace(/\.zip$/, () => `-${shownBoard}.zip`) : name);

// The section `id` has a line for errors and then its content, which is loaded each time it opens.
function whenOpened(id, show) {
  const [, problem, content] = $(id).children;
  $(id).ontoggle = async () => {
    const mine = turn;
    content.hidden = true;
    fill(problem);
    if (!$(id).open) return;
    try {
      const body = await get(`${shown()}/${id}`, "text");
      if (mine !== turn) return;
      show(content, body);
      content.hidden = false;
    } catch (error) {
      if (mine === turn) fill(problem, hint(`The ${id} cannot be loaded: ${error.message}`));
    }
  };
}

$("sign-in").onsubmit = guarded(() => {
  token.set($("token").value.trim());
  $("token").value = "";
  return signIn();
});
$("sign-out").onclick = () => {
  token.forget();
  location.replace(location.pathname); // so that nothing of this tenant stays in the page
};
for (const button of $("examples").querySelectorAll("button")) button.onclick = guarded(() => runExample(button.value, showNewJobs));
$("clear").onclick = guarded(clearForm);
$("restore").onclick = guarded(restoreForm);
$("add-board").onclick = guarded(() => {
  $("board-search").focus();
  return addBoard();
});
$("order").onsubmit = guarded(() => send(showNewJobs));
$("repeat").onclick = guarded(async () => {
  const { job, test } = $("job").dataset;
  if (!test) return fillInJob(job);
  await fillInTest(job, test);
  $("test-send").focus();
});
$("roles").onsubmit = guarded(async () => {
  const { selected } = readAddress();
  const isRunning = !$("cancel").hidden;
  if (isSending()) return;
  const rolesOf = shownDataSet();
  await fillInJob(rolesOf, readRoles());
  await send((accepted, earlier) => {
    if (isRunning) guarded(() => call(jobPath(selected), { method: "DELETE" }))();
    showNewJobs(accepted, isRunning || rolesOf !== selected ? undefined : earlier, rolesOf);
  });
});
$("compare").onclick = guarded(compareMarkedJobs);
$("cancel").onclick = guarded(async () => {
  await call(shown(), { method: "DELETE" });
  $("job-title").focus();
});
$("module").onclick = guarded(() => download(`${shown()}/module`));
$("provenance").onclick = guarded(() => download(`${shown()}/provenance`));
$("keyring").onclick = guarded(() => download("keyring", () => "keyring.json"));
$("export").onsubmit = guarded(() => download(`${shown()}/exports/${$("system").value}`, addBoardToName));
whenOpened("report", (frame, page) => (frame.srcdoc = page));
whenOpened("log", (block, lines) => (block.textContent = lines));
addEventListener("hashchange", guarded(() => $("desk").hidden || follow()));
// Going back after signing out must not bring back the tenant's page from the browser's memory.
addEventListener("pageshow", (event) => event.persisted && !token.get() && location.reload());
addEventListener("unauthorised", signOut);

$("loading").remove();
if (token.get()) guarded(signIn)();
else signOut();
