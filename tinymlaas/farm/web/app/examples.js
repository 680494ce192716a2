// The examples of the first screen. Each fills in the form and sends it, as a user would.

import { $ } from "./dom.js";
import { fillInExample, isSending, send } from "./order.js";

const DIGITS = { model: "digits.onnx", calibration: "calibration_digits.npz", data: "test_digits.npz" };
// By the value of the example's button. `values` are by the names of the form's controls.
const EXAMPLES = {
  compile: { task: "compile", files: DIGITS, boards: ["nucleo-l4r5zi"] },
  compare: { task: "compile", files: DIGITS, boards: ["nucleo-l4r5zi", "rpi-pico", "nucleo-f746zg"] },
  train: {
    task: "train",
    files: { model: "exercises.zip" },
    boards: ["nano33ble-sense"],
    values: { "training.window": "32", "training.effort": "0.05" }, // a full search would take minutes
  },
};

async function loadFile([field, name]) {
  const answer = await fetch(`example/${name}`).catch(() => null);
  if (!answer?.ok) throw new Error(`the example cannot be loaded: ${answer ? `the server answered ${answer.status}` : "the farm cannot be reached"}`);
  return [field, new File([await answer.blob()], name, { lastModified: 0 })];
}

// `show` gets the accepted jobs, as from `send`.
export async function runExample(name, show) {
  if ($("examples").ariaBusy === "true" || isSending()) return;
  $("examples").ariaBusy = "true";
  try {
    const files = await Promise.all(Object.entries(EXAMPLES[name].files).map(loadFile));
    await fillInExample({ ...EXAMPLES[name], files });
    await send(show);
  } finally {
    $("examples").ariaBusy = "false";
  }
}
