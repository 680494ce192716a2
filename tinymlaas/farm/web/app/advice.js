// Follows a link in a message: loads the job that the message is about, and fills in its advice.
// An element's `data-job` names the job that its messages are about. For a test, that is the
// training, and `data-test` names the test. Other messages are about the form as it stands.

import { suggestBoard } from "./boards.js";
import { $ } from "./dom.js";
import { fieldFor, flagOf, labelOf } from "./hints.js";
import { fillInTest } from "./new_test.js";
import { returnToJob } from "./order.js";
import { guarded } from "./problems.js";

// Each line of a text area is one use of an option, so a value replaces only the line with its name.
function addLine(lines, value) {
  const nameOf = (line) => /^[^=]*=/.exec(line)?.[0];
  return [...lines.split("\n").filter((line) => line.trim() && nameOf(line) !== nameOf(value)), value].join("\n");
}

function setValue(field, value) {
  if (field === $("board-search")) return suggestBoard(value);
  if (field.type === "checkbox") field.checked = Boolean(value);
  else field.value = field.type === "textarea" ? addLine(field.value, value) : value;
  if ($("chip").contains(field)) $("chip").dispatchEvent(new Event("input"));
}

function findField(link, isAboutJob) {
  const named = $(link.dataset.field);
  const task = named.closest("[data-task]")?.dataset.task;
  if (task && !isAboutJob) $(`task-${task}`).click();
  const field = named.disabled ? fieldFor(named.form, flagOf(named)) : named;
  if (field.disabled) throw new Error(`“${labelOf(field)}” is only for ${task === "train" ? "a training" : "compiling a model"}, so this job has no such field.`);
  return field;
}

async function followLink(link) {
  const { job, test } = link.closest("[data-job]")?.dataset ?? {};
  const step = [...link.parentElement.children].filter((each) => each.dataset.group === link.dataset.group);
  if (test) await fillInTest(job, test);
  else if (job) await returnToJob(job);
  for (const each of step) {
    const field = findField(each, Boolean(job));
    field.closest("details")?.setAttribute("open", "");
    if ("value" in each.dataset) setValue(field, each.dataset.value);
  }
  const field = findField(link, Boolean(job));
  (field.querySelector("button") ?? field).focus();
}

addEventListener("click", ({ target }) => {
  if (!target.dataset?.field) return;
  const follow = () => followLink(target);
  // A refusal stays on the screen while its field is being corrected.
  if (target.closest("#problem")) follow();
  else guarded(follow)();
});
