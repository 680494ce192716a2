// Shows the charts of a job's report in the page, so that both always have the same figures.

import { $ } from "./dom.js";
import { hint } from "./hints.js";

const SECTIONS = ["recordings-shown", "boxes", "accuracy", "training", "layers", "evaluation", "changes", "trade"];
const TEST_SECTIONS = ["accuracy", "evaluation"];

// `html` is from our own templates, which escape users' text. The page's policy would run no script in it.
export function drawCharts(html, isTest = false) {
  const report = new DOMParser().parseFromString(html, "text/html");
  const sections = (isTest ? TEST_SECTIONS : SECTIONS).map((id) => report.getElementById(id)).filter((section) => section && !section.matches("#layers:has(.none)"));
  for (const section of sections) {
    for (const each of section.querySelectorAll("details")) each.open = false;
    for (const each of section.querySelectorAll("p > bdi, dd > bdi")) each.replaceWith(hint(each.textContent, { form: $(isTest ? "test-form" : "order") }));
  }
  $("charts").replaceChildren(...sections);
}
