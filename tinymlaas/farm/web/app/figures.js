// Writes a module's time, memory and accuracy, as text and as bars.

import { capacity } from "./boards.js";
import { cell, element, text } from "./dom.js";

const NAMED_CLASSES = 5;

export const bytes = (count) => (count == null ? "–" : `${count.toLocaleString("en")} B`);
export const time = (ms) => (ms == null ? "–" : `${Number(ms.toPrecision(3)).toLocaleString("en", { maximumFractionDigits: 6 })} ms`);
export const percent = (part) => (part == null ? "–" : `${(100 * part).toFixed(1)}%`);

// Returns a line on the files, samples and classes that a figure does not cover, if there are any.
export function leftOutLines(leftOut) {
  if (!leftOut) return [];
  const count = (number, unit) => (number ? [`${number.toLocaleString("en")} ${unit}${number > 1 ? "s" : ""}`] : []);
  const classes = (leftOut.classes ?? []).map((name) => `the class “${name}”`);
  const parts = [...count(leftOut.files, "file"), ...count(leftOut.samples, "sample"), ...classes];
  return [element("small", "doubt", text(`left out: ${parts.join(", ")}`))];
}

// Returns the lines on what an evaluation's figure leaves out, and on the classes that have no sample.
export function gapLines(evaluation) {
  const metrics = evaluation?.labelled ? evaluation.metrics : [];
  const absent = metrics.filter((each) => each.name === "recall" && each.part && !each.samples).map((each) => `“${each.part}”`);
  const names = absent.slice(0, NAMED_CLASSES).join(", ") + (absent.length > NAMED_CLASSES ? " and more" : "");
  const lack = absent.length ? [element("small", "doubt", text(`the test has no sample of ${names}`))] : [];
  return [...leftOutLines(evaluation?.left_out), ...lack];
}

// Rounded up, so that a module which is a byte too large does not show as 100%.
export function shareOfBoard(report, board, kind) {
  const used = report?.[`${kind}_bytes`];
  const total = capacity(board, kind);
  return used == null || !total ? null : Math.ceil((1000 * used) / total) / 1000;
}

// Returns the cells of time, flash and RAM. Their bars are scaled to the largest among `all`.
export function costCells(report, board, all = []) {
  const costCell = (column, key, figure, remark, isOver) => {
    const parts = [figure];
    if (remark) parts.push(" ", element("small", isOver ? "over" : "", remark));
    const bar = element("span", "bar");
    bar.style.setProperty("--share", report?.[key] / Math.max(...all.map((each) => each?.[key] ?? 0)));
    return cell(column, "cost", element("span", "", ...parts), ...(report?.[key] && all.length > 1 ? [bar] : []));
  };
  const memoryCell = (column, kind) => {
    const key = `${kind}_bytes`;
    const part = shareOfBoard(report, board, kind);
    // Only a run measures the stack. The figures in a list of jobs have no `status`.
    const lacksStack = kind === "ram" && report?.status && report.ram_bytes != null && report.stack_bytes == null;
    const remarks = [part != null && percent(part), lacksStack && "without the stack"];
    return costCell(column, key, bytes(report?.[key]), remarks.filter(Boolean).join(", "), part > 1);
  };
  const level = report?.cycle_level !== "modelled" && report?.cycle_level;
  return [costCell("time", "milliseconds", time(report?.milliseconds), level), memoryCell("flash", "flash"), memoryCell("RAM", "ram")];
}
