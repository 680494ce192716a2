// Makes elements. Whatever comes from the farm is added as text, never as markup.

export const $ = (id) => document.getElementById(id);

export function element(name, className, ...children) {
  const made = document.createElement(name);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

export const text = (...words) => element("bdi", "", ...words);
export const badge = (word) => element("span", `badge ${word}`, word);

// On a narrow screen the name of its column stands before a cell.
export function cell(column, className, ...children) {
  const made = element("td", className, ...children);
  made.dataset.name = column;
  return made;
}

// A screen reader reads a live region again whenever it is written to.
export function fill(target, ...children) {
  const next = target.cloneNode();
  next.append(...children);
  if (!next.isEqualNode(target)) target.replaceChildren(...next.childNodes);
}

// Each row has a link to its job. Only cells that change are written, and the keyboard's focus stays with its job.
export function fillRows(body, rows) {
  const linkOf = (row) => row?.querySelector("a").hash;
  const focused = body.contains(document.activeElement) ? document.activeElement : null;
  const focusedLink = linkOf(focused?.closest("tr"));
  const before = [...body.rows];
  if (before.length !== rows.length) body.replaceChildren(...rows);
  else rows.forEach((each, n) => [...each.cells].forEach((made, m) => fill(before[n].cells[m], ...made.childNodes)));
  if (focused) [...body.rows].find((row) => linkOf(row) === focusedLink)?.querySelector(focused.localName)?.focus({ preventScroll: true });
}

// Without a `file`, the input is emptied.
export function setFile(input, file) {
  const transfer = new DataTransfer();
  if (file) transfer.items.add(file);
  input.files = transfer.files;
}
