// Shows how a training's recordings were read, and lets people correct the roles of columns.

import { $, cell, element, fill, text } from "./dom.js";
import { hint } from "./hints.js";

const SVG = "http://www.w3.org/2000/svg";
const SKETCH_WIDTH = 600;
const DRAWN_AXES = 3; // as in tinymlaas/prepare/training/previews.py
const CHOICES = ["input", "label", "group", "unused"];
let shown; // the job's id and its columns

const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
const quoteHeading = (name) => (/^"|,/.test(name) ? `"${name.replaceAll('"', '""')}"` : name); // as in CSV
const choices = () => [...$("column-roles").querySelectorAll("select")];

function shape(name, attributes, ...children) {
  const made = document.createElementNS(SVG, name);
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
  made.append(...children);
  return made;
}

// A sketch has a word for each axis, with a hexadecimal byte for each height.
function drawSketch(sketch, name) {
  const lines = sketch.split(" ").map((word, axis) => {
    const heights = word.match(/../g) ?? [];
    const step = SKETCH_WIDTH / Math.max(heights.length - 1, 1);
    const points = heights.map((each, at) => `${at * step},${255 - parseInt(each, 16)}`).join(" ");
    return shape("polyline", { class: `axis${axis}`, points });
  });
  const box = { viewBox: `0 -10 ${SKETCH_WIDTH} 275`, preserveAspectRatio: "none" };
  return shape("svg", { class: "sketch", role: "img", "aria-label": `A take of ${name}`, ...box }, ...lines);
}

function drawClass({ name, recordings, sketches }, unit) {
  const title = name || "no label";
  const drawn = element("div", "", ...sketches.map((each) => drawSketch(each, title)));
  return element("li", "", element("b", "", text(title)), " ", element("span", "quiet", count(recordings, unit)), drawn);
}

function drawColumn({ name, role, reason, has_text: hasText }) {
  const head = element("th", "", text(name));
  head.scope = "row";
  // Clocks and takes are found among the columns that have no other role.
  const roles = CHOICES.filter((each) => each !== "input" || !hasText).map((each) => (each === "unused" && !CHOICES.includes(role) ? role : each));
  const choice = element("select", "", ...roles.map((each) => new Option(each, each, each === role, each === role)));
  choice.ariaLabel = `Role of ${name}`;
  return element("tr", "", head, cell("role", "", choice), cell("rule", "quiet", hint(reason)));
}

function describe({ files, recordings, rate, lengths: [least, , most] }) {
  if (most === 1) return `${count(recordings, "row")} in ${count(files, "file")}.`;
  const length = (least === most ? "" : `${least.toLocaleString("en")} to `) + count(most, "reading");
  return `${count(recordings, "take")} of ${length} in ${count(files, "file")}, at ${rate ? `${rate} Hz` : "an unknown rate"}.`;
}

export const shownDataSet = () => shown.id;

// With `isEarlier`, it is not the job on the screen, which has failed to read its data with other roles.
export function drawDataSet({ job_id: id, data_set: data, training }, isEarlier) {
  $("data-set").hidden = !data;
  $("data-set").dataset.job = id;
  $("data-set-earlier").hidden = !isEarlier;
  $("data-set-signals").hidden = Boolean(training); // the report then draws them, beside its mistakes
  if (!data || shown?.id === id) return; // drawing again would undo the user's choices
  shown = { id, columns: data.columns ?? [] };
  const isTable = data.lengths[2] === 1;
  const legend = isTable ? [] : data.axes.slice(0, DRAWN_AXES);
  const leftOut = !isTable && data.axes.length > DRAWN_AXES ? `Only the first ${DRAWN_AXES} of the ${data.axes.length} inputs are drawn.` : "";
  fill($("data-set-facts"), describe(data));
  fill($("data-set-legend"), ...legend.map((name, axis) => element("b", `axis${axis}`, "— ", text(name), " ")), leftOut);
  fill($("data-set-classes"), ...data.preview.classes.map((each) => drawClass(each, isTable ? "row" : "take")));
  fill($("data-set-notes"), ...data.notes.map((line) => element("li", "", hint(line))));
  $("column-roles").replaceChildren(...shown.columns.map(drawColumn));
  $("roles").hidden = !shown.columns.length;
  $("train-again").disabled = true;
}

// Returns the names of the columns that now have each role, by the field of the form.
export function readRoles() {
  const roles = choices().map((each) => each.value);
  const named = (role) => shown.columns.filter((_, at) => roles[at] === role).map((each) => each.name);
  if (!named("input").length) throw new Error("Make at least one column an input.");
  const fields = { columns: named("input").map(quoteHeading).join(",") };
  for (const role of ["label", "group"]) {
    const [name, other] = named(role);
    const before = shown.columns.find((each) => each.role === role)?.name;
    if (other) throw new Error(`Only one column can be the ${role}: ${name} or ${other}.`);
    if (name !== before) fields[`${role}_column`] = name ?? "none";
  }
  return fields;
}

$("roles").onreset = () => ($("train-again").disabled = true);
$("roles").onchange = () => {
  $("train-again").disabled = choices().every((each) => each.selectedOptions[0].defaultSelected);
};
