// The farm's messages name options as the command line or the API does. Here they name the fields
// of the form, as links that advice.js follows. A field's `data-flags` is its flag, without the dashes.

import { $, element, text } from "./dom.js";

// A flag, with the stand-in for a file behind it. The flags of other commands have no field.
const FLAG = /(?<![\w-])--([a-z][a-z0-9-]*)(?: (?:FILE|SAMPLES|OTHERS)(?:\.[a-z]+)?\b)?/;
// A name in the API that cannot be a word of the sentence, such as `max_ram`.
const NAME = /\b([a-z]+(?:_[a-z]+)+)\b/;
// The API begins a refusal with the field that it is about.
const SUBJECT = /^((?:training\.|test-)?[a-z]+(?=: )|classes\b)/;
// Advice to take one of some compilers, with the word before it.
const COMPILERS = /\b([Uu]se|[Ww]ith|needs) --compiler ([a-z][a-z0-9/-]*(?: or (?!use\b)[a-z][a-z0-9/-]*)*)/g;
// What lies between flags in a row, as in `--max-loss 1% --data FILE`: at most a value.
const IN_A_ROW = /^( \S*[\d=][\w%]*)? $/;
// What may follow a flag as its value: “a”, 'a' as a shell takes it, or a word.
const VALUE = /^ (?:to “(?<named>[^”]*)”(?! or “)|(?<quoted>(?:'[^']*'|"[^"]*")+)|(?<word>[^\s;()'"“]*[^\s;()'"“.,:]))/;
const PLACEHOLDER = /\b[A-Z]{2,}\b|…|^--/;
// After one of these verbs, a plain word behind the flag is its value, unless it carries on the sentence.
const ADVICE = /\b(?:[Gg]ive|[Aa]dd|[Uu]se|[Tt]ry|[Ww]ith|[Oo]r) $/;
const SENTENCE_WORD = /^(?:a|an|and|are|as|at|by|can|cannot|does|for|from|has|if|in|instead|is|its|of|on|or|so|that|the|their|to|too|when|which|with)$/;
// An example shows only how to write a value. A made-up size of memory would give a wrong "fits".
const EXAMPLE = /\b(?:as in|such as|for example,?) $/i;
const AGAINST = /\b(?:[Ll]eave out|[Ww]ithout|[Rr]emove) $/;
const COMPRESSING = /^compressed it may fit: add --max-loss (\S+)(.*)/;
// A browser cannot open the manual's files.
const MANUAL_PAGE = /\bdocs\/[a-z]+\/([a-z-]+)\.md(?:#([a-z0-9-]+))?/g;
// Advice that would not read as a sentence with a field in it, or that names a command.
const REWORDINGS = [
  [COMPILERS, (_, verb, names) => adviseCompilers(verb, names.split(" or "))],
  [COMPRESSING, (_, loss, samples) => adviseCompressing(loss, samples.match(/--[a-z]+/g))],
  [MANUAL_PAGE, (_, page, section) => `${section ? `“${toTitle(section)}” on ` : ""}the manual's page “${toTitle(page)}”`],
  [/use --meaning (\w+) or --meaning (\w+)/, "set --meaning to “$1” or “$2”"],
  [/\b[Ss]et (TINYMLAAS_\w+)/g, "ask this farm's operator to set $1"],
  // Stored jobs of earlier versions have the next three.
  [/--compiler all tries all that are installed/, "to try every installed compiler, set --compiler to “all”"],
  [/(--[a-z-]+) says otherwise/, "to change that, use $1"],
  [/--meaning (\S+) or --meaning (\S+) settles it/, "to settle it, set --meaning to “$1” or “$2”"],
  [/ \('tinymlaas inspect'\)/, ""],
];

export const labelOf = (field) => (field.labels?.[0] ?? field.querySelector("legend")).textContent.trim();

const toTitle = (slug) => slug[0].toUpperCase() + slug.slice(1).replaceAll("-", " ");

const adviseCompressing = (loss, flags) =>
  `the model may fit if it is compressed. To try that, set --max-loss to “${loss}”${flags ? `, and give ${flags.join(" and ")}` : ""}`;

// Names only the compilers in the form's list, which are those of this farm.
function adviseCompilers(verb, names) {
  const listed = [...$("compiler").options].map((each) => each.value);
  const offered = names.filter((name) => listed.includes(name)).map((name) => `“${name}”`).join(" or ");
  if (!offered) return `${verb} another compiler, which this farm's operator must install first`;
  const setVerb = { use: "set", Use: "Set" }[verb];
  return setVerb ? `${setVerb} --compiler to ${offered}` : `${verb} --compiler set to ${offered}`;
}

export const flagOf = (field) => field.dataset.flags ?? field.name.replaceAll("_", "-");

// A flag and a name may differ: --labels is the field `classes`, and `labels` is another field.
// Both tasks may have a field for one flag; that of the chosen task is preferred.
export function fieldFor(form, flag, name) {
  const controls = [...form.elements].filter((each) => each.name && each.type !== "radio");
  const byFlag = (word) => controls.filter((each) => flagOf(each) === word);
  const fields = flag ? byFlag(flag) : [...controls.filter((each) => each.name === name), ...byFlag(name.replaceAll("_", "-"))];
  return fields.find((each) => !each.disabled) ?? fields[0];
}

// Returns the value that a message suggests for `field`, by the words `before` and `after` its flag.
function findValue(field, before, after) {
  if (field.type === "checkbox") return AGAINST.test(before) ? "" : "true";
  if (field.type === "file" || field.type === "fieldset") return undefined;
  const { named, quoted, word } = VALUE.exec(after)?.groups ?? {};
  const value = named ?? quoted?.replace(/'([^']*)'|"([^"]*)"/g, "$1$2") ?? word;
  if (field.options) return [...field.options].find((each) => each.value === value)?.value;
  if (field.type === "number") return /^[\d.,]+$/.test(value) ? value.replaceAll(",", "") : undefined;
  if (!word) return value;
  const isValue = /[\d=_]/.test(word) || (ADVICE.test(before) && !SENTENCE_WORD.test(word));
  return isValue && !PLACEHOLDER.test(after.split(" ")[1]) ? word : undefined;
}

// The links of one `group` are one piece of advice, so each of them fills in the values of all.
function link(field, value, group) {
  const made = element("button", "plain field", labelOf(field));
  made.type = "button";
  Object.assign(made.dataset, { field: field.id, group }, value === undefined ? {} : { value });
  return made;
}

// Returns a message about `form` as an element. With `isRefusal` it is the API's answer to that form.
// With `isOneStep`, all its flags belong together; otherwise only those in a row do.
export function hint(original, { form = $("order"), isRefusal = false, isOneStep = COMPRESSING.test(original) } = {}) {
  const message = REWORDINGS.reduce((words, [pattern, better]) => words.replace(pattern, better), original);
  const patterns = isRefusal ? [FLAG, NAME, SUBJECT] : [FLAG, NAME];
  const parts = [];
  let end = 0;
  let group = 0;
  let isExample = false;
  for (const found of message.matchAll(new RegExp(patterns.map((each) => each.source).join("|"), "g"))) {
    const [, flag, name, subject] = found;
    const field = subject?.startsWith("test-") ? $(subject) : fieldFor(form, flag, name ?? subject);
    if (!field) continue;
    let before = message.slice(end, found.index);
    const isInRow = end && IN_A_ROW.test(before);
    end = found.index + found[0].length;
    if (!isInRow) isExample = EXAMPLE.test(before);
    const value = !flag || isExample ? undefined : findValue(field, before, message.slice(end));
    if (!isInRow && !isOneStep) group++;
    if (field.type === "checkbox") before = before.replace(/\b(?:add|give) $/, "tick ").replace(/\b(?:Add|Give) $/, "Tick ");
    parts.push(isInRow ? `${before.trimEnd()}, ` : before, link(field, value, group));
  }
  return text(...parts, message.slice(end));
}
