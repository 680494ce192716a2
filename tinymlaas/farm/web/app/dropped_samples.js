// Sorts the files that arrive for the model: samples among them, or after them, are not the model.
// Another model takes nothing over from the former one.

import { findBelongings, isSameChoice, putAside } from "./belongings.js";
import { $, element, text } from "./dom.js";
import { labelOf } from "./hints.js";
import { currentTask, forgetExample, putFormAside } from "./order.js";
import { choiceOf, choose, makeChoice, setChoice, sortChoices } from "./pickers.js";

const SAMPLE_SUFFIXES = $("order").dataset.sampleSuffixes.split(" ");
const PART_OF_MODEL = new RegExp($("order").dataset.partOfModel, "i");
const FIELDS = ["data", "calibration"];
const MAX_LISTED_FILES = 4;

const isSample = ({ file }) => SAMPLE_SUFFIXES.some((suffix) => file.name.toLowerCase().endsWith(suffix)) && !PART_OF_MODEL.test(file.name);
const hasOnlySamples = (choice) => choice.entries?.every(isSample);

// Returns `entries` with paths that begin at the deepest folder that has them all.
function withShortPaths(entries) {
  const folders = entries.map((each) => each.path.split("/").slice(0, -1));
  let depth = 0;
  while (folders.every((parts) => depth < parts.length && parts[depth] === folders[0][depth])) depth++;
  const start = entries.length > 1 ? Math.max(depth - 1, 0) : depth;
  return entries.map(({ path, file }) => ({ path: path.split("/").slice(start).join("/"), file }));
}

// A few .npz or CSV files are a set of samples each. All other files are one set together.
function divide(samples) {
  const tables = samples.filter((each) => /^([^/]*\/)?[^/]*\.(npz|csv)$/i.test(each.path));
  const singles = tables.length <= MAX_LISTED_FILES ? tables : [];
  const sets = [...singles.map((each) => [each]), samples.filter((each) => !singles.includes(each))];
  return sets.filter((entries) => entries.length).map((entries) => makeChoice("samples", withShortPaths(entries)));
}

// Returns the field that a set's name tells. Samples that may have trained the model are no test.
function findField({ name }) {
  if (!/\.npz$/i.test(name) || /train/i.test(name)) return undefined;
  return /calib/i.test(name) ? "calibration" : "data";
}

// Moves the `samples` from the model's files to `field`, and says so in `line`.
function take(samples, field, line) {
  const files = new Set(samples.entries.map((each) => each.file));
  const entries = choiceOf("model")?.entries?.filter((each) => !files.has(each.file));
  if (entries?.length < choiceOf("model")?.entries?.length) setChoice("model", makeChoice("model", entries));
  choose(field, samples);
  $(field).closest("details")?.setAttribute("open", "");
  line.replaceChildren(text(samples.name), ` is now in ${labelOf($(field))}.`);
}

// With `areOwn`, the `samples` have come with the model, and replace others.
function offer(samples, areOwn = false) {
  const sets = divide(samples);
  const isOnlySet = (field) => field && sets.filter((each) => findField(each) === field).length === 1;
  if (areOwn) putAside(FIELDS.filter((field) => isOnlySet(field) && choiceOf(field)).map($), $("put-aside"));
  $("dropped").replaceChildren(...sets.map((set) => {
    const buttons = FIELDS.map((field) => Object.assign(element("button", "plain field", labelOf($(field))), {
      type: "button",
      onclick() {
        take(set, field, line);
        $(`${field}-remove`).focus();
      },
    }));
    const line = element("p", "", text(set.name), " is no model, and is not used yet. Take it as ", buttons[0], " or as ", buttons[1], ".");
    const field = findField(set);
    if (isOnlySet(field) && (!choiceOf(field) || choiceOf(field).isExample)) take(set, field, line);
    return line;
  }));
}

sortChoices("model", (choice, isAimed) => {
  const former = choiceOf("model");
  const isCompiling = currentTask() === "compile";
  const hasModel = former && !(isCompiling && hasOnlySamples(former));
  if (choice && isCompiling && hasModel && hasOnlySamples(choice)) return offer(choice.entries);
  if (hasModel && !isSameChoice(choice, former, !isCompiling)) {
    if (!isAimed) putFormAside();
    forgetExample();
    putAside(findBelongings($("order")), $("put-aside"), former.name);
  }
  choose("model", choice);
  const earlierSamples = former && !hasModel ? former.entries : [];
  offer(choice && isCompiling && !hasOnlySamples(choice) ? [...earlierSamples, ...choice.entries.filter(isSample)] : [], true);
});
$("order").addEventListener("reset", () => {
  $("dropped").replaceChildren();
  $("put-aside").replaceChildren();
});
