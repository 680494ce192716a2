// Samples, the roles of columns and the like belong to one model or one set of recordings.
// When that file leaves its form, they are put aside, and the user may restore them.
// A form's `data-belongings` names these fields.

import { element, setFile, text } from "./dom.js";
import { labelOf } from "./hints.js";
import { choiceOf, setChoice } from "./pickers.js";

const isPicker = (field) => field.type === "fieldset";

// Returns a false value for an empty field.
function read(field) {
  if (isPicker(field)) return choiceOf(field.name);
  if (field.type === "file") return field.files[0];
  return field.type === "checkbox" ? field.checked : field.value.trim();
}

// Without a `value`, the field is emptied.
function write(field, value) {
  if (isPicker(field)) setChoice(field.name, value);
  else if (field.type === "file") setFile(field, value);
  else if (field.type === "checkbox") field.checked = Boolean(value);
  else field.value = value ?? "";
}

const describe = ([field, value], index) => [index ? ", " : "", labelOf(field), ...(value.name ? [" (", text(value.name), ")"] : [])];

const listFiles = (choice) => (choice?.entries ?? []).map(({ path, file }) => JSON.stringify([path, file.size, file.lastModified]));

// Returns whether `choice` is the `former` one, chosen again. A model must be unchanged. Recordings
// stay the same ones if takes were added or mended, as long as most of their files are unchanged.
export function isSameChoice(choice, former, areRecordings) {
  const [files, formerFiles] = [listFiles(choice), new Set(listFiles(former))];
  const unchangedShare = files.filter((file) => formerFiles.has(file)).length / Math.max(files.length, formerFiles.size, 1);
  return areRecordings ? unchangedShare > 0.5 : unchangedShare === 1;
}

// Returns those fields of `form` that belong to its file and are filled in.
export function findBelongings(form) {
  const names = form.dataset.belongings.split(" ");
  return [...form.elements].filter((field) => names.includes(field.name) && read(field));
}

// Empties the `fields`, and offers their values in `line`. `owner` is the name of their file, if they had one.
export function putAside(fields, line, owner) {
  if (!fields.length) return;
  const entries = fields.map((field) => [field, read(field)]);
  for (const field of fields) write(field);
  const button = Object.assign(element("button", "plain field", "Restore them"), { type: "button" });
  button.onclick = () => {
    // What came with the new file, or was entered for it, stays. Without an owner, restoring would then do nothing.
    for (const [field, value] of entries.filter(([each]) => !owner || !read(each))) {
      write(field, value);
      field.closest("details")?.setAttribute("open", "");
      field.dispatchEvent(new Event("input", { bubbles: true }));
    }
    line.replaceChildren();
    const shown = fields.find((field) => !field.disabled);
    (shown?.querySelector("button") ?? shown)?.focus();
  };
  const cause = owner ? ["These were for ", text(owner), ", and were put aside: "] : ["The model's own samples have replaced these: "];
  line.replaceChildren(...cause, ...entries.flatMap(describe).flat(), ". ", button, owner ? " for a new version of it." : ".");
}
