// Signs in, sends an order, and follows the job that the address names after "#".

import { call, download, get, token } from "./api.js";
import { $, badge, draw, element, fill, isFinal, text } from "./job.js";

const POLL_MS = 700;
const LISTED = 8;
let boards = [];
let formats = [];
let turn = 0; // rises when another job is to be shown, which ends the loop of the former

const shown = () => `jobs/${encodeURIComponent(location.hash.slice(1))}`;
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const say = (words) => fill($("problem"), ...(words ? [text(words)] : []));

const guarded = (action) => async (event) => {
  if (event?.type === "submit") event.preventDefault();
  say("");
  try {
    await action(event);
  } catch (error) {
    if (error.status === 401) signOut();
    say(error.message);
    $("problem").scrollIntoView({ block: "nearest" });
  }
};

function signOut() {
  turn++;
  token.forget();
  $("desk").hidden = $("who").hidden = true;
  $("sign-in").hidden = false;
  $("token").focus();
}

async function signIn() {
  const [catalogue, exported, who] = await Promise.all([get("boards"), get("exports"), get("token")]);
  [boards, formats] = [catalogue.boards, exported.exports];
  const groups = [...new Set(boards.map((board) => board.vendor))].sort().map((vendor) => {
    const own = boards.filter((board) => board.vendor === vendor);
    const options = own.map((board) => new Option(`${board.name}: ${board.title}`, board.name));
    return Object.assign(element("optgroup", "", ...options), { label: vendor });
  });
  $("board").replaceChildren($("board").firstChild, ...groups);
  $("tenant").textContent = who.tenant;
  $("desk").hidden = $("who").hidden = false;
  $("sign-in").hidden = true;
  $("model").focus();
  await Promise.all([follow(), listJobs(), listCompilers()]);
}

async function listCompilers() {
  const names = (await get("compilers")).compilers.map((each) => new Option(each.pool));
  $("compiler").replaceChildren(...[...$("compiler").options].slice(0, 2), ...names);
}

async function listJobs() {
  const { jobs, ended } = await get(`jobs?limit=${LISTED}`);
  const lines = [...jobs, ...ended].slice(0, LISTED).map((job) => {
    const link = element("a", "", text(job.name), " on ", text(job.board ?? "its own board"));
    link.href = `#${job.job_id}`;
    return element("li", "", link, " ", badge(job.state));
  });
  fill($("jobs"), ...(lines.length ? lines : [element("li", "none", "None yet.")]));
}

function describeBoard() {
  const board = boards.find((each) => each.name === $("board").value);
  const memory = (kind, name) => {
    const size = board.memory.filter((each) => each.kind === kind).reduce((sum, each) => sum + each.length, 0);
    return size && `${(size / 1024).toLocaleString("en")} KiB ${name}`;
  };
  const facts = board ? [board.core, board.clock_hz && `${board.clock_hz / 1e6} MHz`, memory("flash", "flash"), memory("ram", "RAM")] : [];
  $("board-facts").textContent = facts.filter(Boolean).join(", ");
}

async function send() {
  if ($("send").ariaDisabled === "true") return;
  const body = new FormData();
  for (const [name, value] of new FormData($("order"))) {
    if (value instanceof File ? value.name : value.trim()) body.append(name, value);
  }
  // Not `disabled`, which would lose the keyboard's focus.
  Object.assign($("send"), { ariaDisabled: "true", textContent: "Sending…" });
  try {
    location.hash = (await (await call("jobs", { method: "POST", body })).json()).job_id;
  } finally {
    Object.assign($("send"), { ariaDisabled: "false", textContent: "Compile" });
  }
}

async function follow() {
  const mine = ++turn;
  const path = shown();
  $("job").hidden = true;
  $("report").open = $("log").open = false;
  while (location.hash.length > 1) {
    try {
      const job = await get(path);
      const { candidates } = await get(`${path}/candidates`);
      if (mine !== turn) return;
      if ($("job").hidden) {
        fill($("job-title"), "Job ", text(job.job_id));
        $("job").hidden = false;
        $("job-title").focus();
      }
      say("");
      draw(job, candidates);
      if (isFinal(job)) return await offer(job);
    } catch (error) {
      if (mine !== turn) return;
      if (!error.retryable) throw error;
      say(`${error.message}. The job is not lost; this page keeps trying.`);
      await pause(4 * POLL_MS);
    }
    await pause(POLL_MS);
  }
}

async function offer(job) {
  const core = boards.find((board) => board.name === job.board)?.core;
  const fitting = formats.filter((each) => !core || each.cores.includes(core));
  $("system").replaceChildren(...fitting.map((each) => new Option(each.system)));
  $("export").hidden = !fitting.length;
  await listJobs();
}

const whenOpened = (id, show) =>
  $(id).addEventListener("toggle", guarded(async () => {
    if ($(id).open) show($(id).lastElementChild, await (await call(`${shown()}/${id}`)).text());
  }));

$("sign-in").onsubmit = guarded(() => {
  token.set($("token").value.trim());
  $("token").value = "";
  return signIn();
});
$("sign-out").onclick = () => {
  token.forget();
  location.replace(location.pathname); // so that nothing of this tenant stays in the page
};
$("board").onchange = describeBoard;
$("order").onsubmit = guarded(send);
$("cancel").onclick = guarded(async () => {
  await call(shown(), { method: "DELETE" });
  $("job-title").focus();
});
$("module").onclick = guarded(() => download(`${shown()}/module`));
$("provenance").onclick = guarded(() => download(`${shown()}/provenance`));
$("export").onsubmit = guarded(() => download(`${shown()}/exports/${$("system").value}`));
whenOpened("report", (frame, page) => (frame.srcdoc = page));
whenOpened("log", (block, lines) => (block.textContent = lines));
addEventListener("hashchange", guarded(follow));

// A file may be dropped anywhere, except on the fields for samples.
const isForModel = (event) => event.target.type !== "file" || event.target === $("model");
addEventListener("dragover", (event) => {
  if (!event.dataTransfer.types.includes("Files") || !isForModel(event)) return;
  event.preventDefault();
  $("drop").classList.add("over");
});
addEventListener("dragleave", () => $("drop").classList.remove("over"));
addEventListener("drop", (event) => {
  $("drop").classList.remove("over");
  const { files } = event.dataTransfer;
  if (!files.length || !isForModel(event)) return;
  event.preventDefault();
  say(files.length > 1 ? "Drop one model at a time." : "");
  if (files.length > 1) return;
  $("model").files = files;
  $("board").focus();
});

if (token.get()) guarded(signIn)();
else signOut();
