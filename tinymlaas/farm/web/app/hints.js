// The farm's messages name options as the command line or the API does. Here they name the fields
// of the form, as links to them. A field's `data-flags` is its flag, without the dashes.

import { $, element, text } from "./dom.js";

// A flag, with the stand-in for a file behind it. The flags of other commands have no field.
const FLAG = /(?<![\w-])--([a-z][a-z0-9-]*)(?: (?:FILE|SAMPLES|OTHERS)(?:\.[a-z]+)?\b)?/;
// A name in the API that cannot be a word of the sentence, such as `max_ram`.
const NAME = /\b([a-z]+(?:_[a-z]+)+)\b/;
// The API begins a refusal with the field that it is about.
const SUBJECT = /^((?:training\.|test-)?[a-z]+(?=: )|classes\b)/;
// Advice to take one of some compilers, with the word before it.
const COMPILERS = /\b(use|with|needs) --compiler ([a-z][a-z0-9/-]*(?: or (?!use\b)[a-z][a-z0-9/-]*)*)/g;
// What lies between flags in a row, as in `--max-loss 1% --data FILE`: at most a value.
const IN_A_ROW = /^( \S*[\d=][\w%]*)? $/;
// Advice that would not read as a sentence with a field in it, or that names a command.
const REWORDINGS = [
  [COMPILERS, (_, verb, names) => adviseCompilers(verb, names.split(" or "))],
  [/use --meaning (\w+) or --meaning (\w+)/, "set --meaning to “$1” or “$2”"],
  // Stored jobs of earlier versions have the next three.
  [/--compiler all tries all that are installed/, "to try every installed compiler, set --compiler to “all”"],
  [/(--[a-z-]+) says otherwise/, "to change that, use $1"],
  [/--meaning (\S+) or --meaning (\S+) settles it/, "to settle it, set --meaning to “$1” or “$2”"],
  [/ \('tinymlaas inspect'\)/, ""],
];

export const labelOf = (field) => (field.labels?.[0] ?? field.querySelector("legend")).textContent.trim();

// Names only the compilers in the form's list, which are those of this farm.
function adviseCompilers(verb, names) {
  const listed = [...$("compiler").options].map((each) => each.value);
  const offered = names.filter((name) => listed.includes(name)).map((name) => `“${name}”`).join(" or ");
  if (!offered) return `${verb} another compiler, which this farm's operator must install first`;
  return verb === "use" ? `set --compiler to ${offered}` : `${verb} --compiler set to ${offered}`;
}

// A flag and a name may differ: --labels is the field `classes`, and `labels` is another field.
// Both tasks may have a field for one flag; that of the chosen task is preferred.
function fieldFor(form, flag, name) {
  const flagOf = (field) => field.dataset.flags ?? field.name.replaceAll("_", "-");
  const controls = [...form.elements].filter((each) => each.name && each.type !== "radio");
  const byFlag = (word) => controls.filter((each) => flagOf(each) === word);
  const fields = flag ? byFlag(flag) : [...controls.filter((each) => each.name === name), ...byFlag(name.replaceAll("_", "-"))];
  return fields.find((each) => !each.disabled) ?? fields[0];
}

function link(field) {
  const made = element("button", "plain field", labelOf(field));
  made.type = "button";
  made.dataset.field = field.id;
  return made;
}

// Returns a message about `form` as an element. With `isRefusal` it is the API's answer to that form.
export function hint(original, { form = $("order"), isRefusal = false } = {}) {
  const message = REWORDINGS.reduce((words, [pattern, better]) => words.replace(pattern, better), original);
  const patterns = isRefusal ? [FLAG, NAME, SUBJECT] : [FLAG, NAME];
  const parts = [];
  let end = 0;
  for (const found of message.matchAll(new RegExp(patterns.map((each) => each.source).join("|"), "g"))) {
    const [, flag, name, subject] = found;
    const field = subject === "test-data" ? $(subject) : fieldFor(form, flag, name ?? subject);
    if (!field) continue;
    let before = message.slice(end, found.index);
    if (field.type === "checkbox") before = before.replace(/\badd $/, "tick ");
    parts.push(end && IN_A_ROW.test(before) ? `${before.trimEnd()}, ` : before, link(field));
    end = found.index + found[0].length;
  }
  return text(...parts, message.slice(end));
}

addEventListener("click", (event) => {
  const field = event.target.dataset?.field && $(event.target.dataset.field);
  if (!field) return;
  const task = field.closest("[data-task]")?.dataset.task;
  if (task) $(`task-${task}`).click();
  field.closest("details")?.setAttribute("open", "");
  (field.querySelector("button") ?? field).focus();
});
