// Tests a trained module on new recordings, and shows its latest test and a line for each earlier one.

import { addressOf } from "./address.js";
import { get, jobPath } from "./api.js";
import { findBelongings, isSameChoice, putAside } from "./belongings.js";
import { $, element, fill, text } from "./dom.js";
import { hint } from "./hints.js";
import { isFinal, reasonsOf } from "./job.js";
import { listLatestJobs } from "./job_list.js";
import { asFile, readForm } from "./order.js";
import { awaitFiles, choiceOf, packChoice, setChoice, sortChoices } from "./pickers.js";
import { guarded, keepTrying, pause } from "./problems.js";
import { makeSender } from "./sender.js";
import { describeTest, isAnomalyDetector, normalClassOf } from "./test_result.js";

const POLL_MS = 1000;
const MAX_EARLIER = 10;
const PICKERS = { data: "test-data", index: "test-index" }; // by the API's field
const form = $("test-form");
const sender = makeSender($("test-send"), $("test-stop"));
let trained; // the job that is shown
let turn = 0; // rises with each job and test, which ends the loop of the former
let tests = []; // of `trained`, the latest first: each ended `job` with its `fileName`
let heldTest; // the id of the test whose values the form has
let awaited; // the `id` of a training that is about to be shown, and what to `resolve` then

const controls = () => [...form.querySelectorAll("input[name]")];

function drawEarlierTest({ job, fileName }) {
  const link = Object.assign(element("a", "", text(fileName)), { href: addressOf([job.job_id]) });
  return element("li", "", link, ": ", text(describeTest(job, trained, fileName).summary));
}

// `id` is that of the test that the `lines` are about.
function show({ standing = "", tiles = [], lines = [], id } = {}) {
  fill($("test-standing"), text(standing));
  fill($("test-figures"), ...tiles);
  fill($("test-notes"), ...lines.map((line) => element("li", "", hint(line, { form, isRefusal: true }))));
  Object.assign($("test-notes").dataset, { job: id ? trained.job_id : "", test: id ?? "" });
  const earlier = tests.filter(({ job }) => job.job_id !== id).slice(0, MAX_EARLIER);
  fill($("earlier-tests"), ...earlier.map(drawEarlierTest));
  $("test-history").hidden = !earlier.length;
}

// Ends the loop of the former test, and moves its result to the earlier ones.
function forgetTest() {
  show();
  return ++turn;
}

async function loadTest(id) {
  const job = await get(jobPath(id));
  return { job, fileName: isFinal(job) ? (await readForm(id)).files.data : undefined };
}

async function followTest(id, mine) {
  while (mine === turn) {
    const { job, fileName } = await keepTrying(() => loadTest(id));
    if (mine !== turn) return;
    if (isFinal(job)) {
      tests = [{ job, fileName }, ...tests.filter((each) => each.job.job_id !== id)];
      const { summary, tiles, notes } = describeTest(job, trained, fileName);
      show({ standing: tiles.length ? "" : summary, tiles, lines: [...reasonsOf(job), ...notes], id });
      return listLatestJobs();
    }
    show({ standing: "The test is running." });
    await pause(POLL_MS);
  }
}

// Without a `job` that has trained a module, the section is hidden. A stream needs `detect`.
export async function offerTest(job) {
  tests = [];
  const mine = forgetTest();
  trained = job?.module && job.training && !job.training.stream ? job : undefined;
  $("new-test").hidden = !trained;
  if (!trained) return;
  form.reset();
  heldTest = undefined;
  for (const picker of Object.values(PICKERS)) setChoice(picker);
  $("test-classes").hidden = !isAnomalyDetector(job.training);
  fill($("test-normal"), normalClassOf(job.training));
  const query = `jobs?limit=${MAX_EARLIER + 1}&label=tests=${job.job_id}`;
  const [{ values }, list] = await keepTrying(() => Promise.all([readForm(job.job_id), get(query)]));
  const loadEnded = ({ job_id: id }) => keepTrying(() => loadTest(id)).catch(() => null); // `store gc` may have removed it
  const ended = (await Promise.all(list.ended.map(loadEnded))).filter(Boolean);
  if (job !== trained) return;
  tests = [...tests, ...ended.filter((each) => !tests.some((known) => known.job.job_id === each.job.job_id))];
  $("test-pattern").value ||= values.file_pattern ?? "";
  if (awaited?.id === job.job_id) awaited.resolve();
  const latest = list.jobs[0] ?? ended[0]?.job;
  if (latest) await followTest(latest.job_id, mine);
}

// Shows a training, with the recordings and the values of one of its tests in the form.
export async function fillInTest(trainingId, testId) {
  if (trained?.job_id !== trainingId) {
    await new Promise((resolve) => {
      awaited = { id: trainingId, resolve };
      location.hash = addressOf([trainingId]);
    });
  }
  if (heldTest === testId) return;
  fill($("test-put-aside"));
  const { files, fields, values } = await readForm(testId);
  for (const control of controls()) {
    if (control.type === "checkbox") control.checked = control.name in values;
    else control.value = values[control.name] ?? "";
  }
  for (const [field, picker] of Object.entries(PICKERS)) setChoice(picker, files[field] && { name: files[field], job: testId, fields });
  heldTest = testId;
}

// Returns the path and the fields of the request. A test of recordings on the farm repeats their job.
async function collectRequest() {
  const recordings = choiceOf("test-data");
  if (!recordings) throw new Error("Choose the new recordings first.");
  const valueOf = ({ type, checked, value }) => (type === "checkbox" ? checked && "true" : value.trim());
  const fields = controls().map((control) => [control.name, valueOf(control)]).filter(([, value]) => value);
  for (const [field, picker] of Object.entries(PICKERS)) {
    if (choiceOf(picker)) fields.push(choiceOf(picker).job ? ["keep", field] : [field, await packChoice(picker)]);
  }
  if (!recordings.job) return [`${jobPath(trained.job_id)}/test`, fields];
  for (const [name, texts] of Object.entries(recordings.fields)) {
    const isFile = $("order").elements[name]?.type === "file";
    if (!controls().some((control) => control.name === name)) fields.push(...texts.map((each) => [name, isFile ? asFile(name, each) : each]));
  }
  return [`${jobPath(recordings.job)}/repeat`, [["keep", "model"], ...fields]];
}

form.onsubmit = guarded(async () => {
  await awaitFiles();
  if (sender.isBusy()) return;
  const mine = forgetTest();
  let accepted;
  try {
    await sender.run(async (post) => (accepted = await post(...(await collectRequest()))));
    if (mine === turn) heldTest = accepted.job_id;
    await followTest(accepted.job_id, mine);
  } catch (error) {
    if (error.status === 401) throw error;
    if (mine === turn) show({ standing: "There is no figure.", lines: [error.message] });
  }
});
form.onreset = () => fill($("test-put-aside"));
sortChoices("test-data", (choice) => {
  const former = choiceOf("test-data");
  // The farm can keep a test's index only together with its recordings.
  if (choiceOf("test-index")?.job) setChoice("test-index");
  if (former && !isSameChoice(choice, former, true)) putAside(findBelongings(form), $("test-put-aside"), former.name);
  setChoice("test-data", choice);
  heldTest = undefined;
  forgetTest();
});
