// Words the names of jobs.

import { text } from "./dom.js";

// As `display_name` in tinymlaas/contract/names.py.
const CUT_NAME = /^.{32,}_[0-9a-f]{6}$/;
const SPELLED_NAME = /^(?=.*u(?:[0-9a-f]{4}|.*u))(?:u[0-9a-f]{3,5}_|[0-9]+_)+$/;

// A module's name is a C identifier, which has the letters of other scripts as code points.
export function displayName(name) {
  const isCut = CUT_NAME.test(name);
  const parts = name.replace(/^m_/, "").split("_").slice(0, isCut ? -2 : undefined);
  if (!SPELLED_NAME.test(`${parts.join("_")}_`)) return name;
  const letters = parts.map((part) => (part[0] === "u" ? String.fromCodePoint(parseInt(part.slice(1), 16)) : part)).join("");
  return /^[\p{L}\p{N}]+$/u.test(letters) ? letters + (isCut ? "…" : "") : name;
}

export const title = (name, board, isTest = false) => [isTest ? "Test of " : "", text(displayName(name)), " on ", text(board ?? "its own board")];
