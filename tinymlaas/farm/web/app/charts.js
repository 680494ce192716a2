// Shows the charts of a job's report in the page, so that both always have the same figures.

import { $ } from "./dom.js";
import { hint } from "./hints.js";

const SECTIONS = ["recordings-shown", "boxes", "accuracy", "training", "layers", "evaluation", "changes", "trade"];

// `html` is from our own templates, which escape users' text. The page's policy would run no script in it.
export function drawCharts(html) {
  const report = new DOMParser().parseFromString(html, "text/html");
  const sections = SECTIONS.map((id) => report.getElementById(id)).filter((section) => section && !section.matches("#layers:has(.none)"));
  for (const section of sections) {
    for (const each of section.querySelectorAll("details")) each.open = false;
    for (const each of section.querySelectorAll("p > bdi, dd > bdi")) each.replaceWith(hint(each.textContent));
  }
  $("charts").replaceChildren(...sections);
}
