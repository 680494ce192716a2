"""The figures of a result are those that firmware gets from the module's C and its header.

Firmware rounds the inputs, runs the module and decides by the header's helpers and macros.
scikit-learn, or the field's own code, then computes the metric.
"""

import re
import subprocess
import zipfile

import numpy as np
import pytest
from sklearn import metrics
from sklearn.linear_model import LogisticRegression
from sklearn.model_selection import FixedThresholdClassifier

import tinymlaas
from tests.integration.accuracy.recordings import RecordedTask
from tests.support.accuracy.quantised_tasks import run_float
from tests.support.accuracy.task_kinds import RECIPES, GeneratedTask

HOST = ("--board", "host", "--compiler", "native", "--name", "net", "--first")
FILES = ("m.onnx", "--calibration", "fit.npz", "--data", "data.npz")
MAIN = """
#include <math.h>
#include <stdio.h>
#include "net.h"
static _Alignas(NET_ARENA_ALIGN) uint8_t arena[NET_ARENA_BYTES];
int main(void) {
  float x[NET_INPUT0_ELEMENTS];
  if (net_init(arena) != 0) return 1;
  while (fread(x, sizeof x, 1, stdin)) {
#ifdef NET_ANOMALY_THRESHOLD
    float score;
    if (net_anomaly_score(x, &score) != 0) return 1;
    printf("%.9g %d ", (double)score, score > NET_ANOMALY_THRESHOLD);
#else
    NET_INPUT0_TYPE *input = net_input(0);
    for (unsigned i = 0; i < NET_INPUT0_ELEMENTS; i++) {
#if !defined NET_INPUT0_SCALE
      input[i] = x[i];
#elif defined NET_CLASSES
      input[i] = net_quantise_input0(x[i]);
#else
      input[i] = fmaxf(-128, fminf(127, roundf(x[i] / NET_INPUT0_SCALE) + NET_INPUT0_ZERO_POINT));
#endif
    }
    if (net_invoke() != 0) return 1;
#ifdef NET_CLASSES
    printf("%d ", (int)net_best_class(net_output(NET_SCORES_OUTPUT)));
#else
    const NET_OUTPUT0_TYPE *y = net_output(0);
    for (unsigned i = 0; i < NET_OUTPUT0_ELEMENTS; i++)
      printf("%.9g ", (y[i] - NET_OUTPUT0_ZERO_POINT) * (double)NET_OUTPUT0_SCALE);
#endif
#endif
  }
}
"""


def run_firmware(module, x: np.ndarray) -> np.ndarray:
    """Return a row for each sample: its class, its score and alarm, or else its outputs."""
    zipfile.ZipFile(module).extractall(folder := module.with_suffix(""))
    (folder / "main.c").write_text(MAIN)
    build = ["gcc", "-Iinclude", "main.c"]
    subprocess.run([*build, *(folder / "src").glob("*.c"), "-lm"], cwd=folder, check=True)
    done = subprocess.run([folder / "a.out"], input=x.tobytes(), capture_output=True, check=True)
    return np.array(done.stdout.split(), float).reshape(len(x), -1)


def write_task(cli, kind, gain=1.0):
    """Write the files of a task. Its test samples are `gain` times as large as the others."""
    task = GeneratedTask(kind, 5, fragile=False)
    (cli.home / "m.onnx").write_bytes(task.model)
    x, truth = task.draw(500)
    np.savez(cli.home / "fit.npz", x=x[truth == 0] if kind == "anomaly" else x)
    x, truth = task.draw(300)
    x *= np.float32(gain)
    np.savez(
        cli.home / "data.npz", x=x, **({task.recipe.array: truth} if task.recipe.array else {})
    )
    return task, x, truth


def list_stated(evaluation: dict) -> dict[str, float]:
    """Return the module's first figure of each metric that is for all classes, or for anomalies."""
    found = reversed([*evaluation.get("task_metrics", ()), *evaluation["metrics"]])
    return {x["name"]: x["module"]["value"] for x in found if x["part"] in (None, "anomaly")}


@pytest.mark.slow
@pytest.mark.parametrize("kind", [each for each in RECIPES if each != "anomaly"])
def test_stated_metric_is_that_of_the_exported_c(cli, kind):
    task, x, truth = write_task(cli, kind)
    original, recipe = run_float(task.model, x), task.recipe
    names = recipe.names or ("abcdefgh"[: original.shape[1]] if kind == "multi-class" else ())
    more = ("--labels", ",".join(names)) if names else ()
    more += ("--meaning", "embedding") if kind == "embedding" else ()
    made = cli("compile", *FILES, *HOST, "--int8", *more, "--json")
    assert made.status == 0, made.err
    y = run_firmware(cli.home / "net-host.zip", x)
    stated = [made.json["quantisation"], made.json["candidates"][made.json["chosen"]]]
    if kind == "embedding":  # which only the original can judge
        truth, stated = original, stated[:1]
    if names:
        wanted = metrics.accuracy_score(truth, y[:, 0])
    else:
        wanted = recipe.score(truth, y.reshape(original.shape), x)
    for each in stated:
        figures = list_stated(each["evaluation"])
        (name,) = figures.keys() & {"accuracy", "f1", "r2", "iou", "map", "cosine"} - (
            {"accuracy"} if "iou" in figures else set()
        )
        assert figures[name] == pytest.approx(wanted, abs=1e-6)
        if name == "r2":
            assert figures["mae"] == pytest.approx(metrics.mean_absolute_error(truth, y), rel=1e-5)


@pytest.mark.parametrize(
    "more",
    [
        ("--int8",),
        pytest.param(("--max-error", "0.0001"), marks=pytest.mark.slow),
        pytest.param(("--max-loss", "20%", "--int8"), marks=pytest.mark.slow),
    ],
    ids=" ".join,
)
def test_alarms_are_counted_at_the_headers_threshold(cli, more):
    _, x, truth = write_task(cli, "anomaly", gain=1.3)
    made = cli("compile", *FILES, *HOST, "--anomaly-score", *more, "--json")
    assert made.status == 0, made.err
    scores, alarms = run_firmware(cli.home / "net-host.zip", x).T
    wanted = {
        "false-alarms": 1 - metrics.recall_score(truth, alarms, pos_label=0),
        "recall": metrics.recall_score(truth, alarms),
        "auc": metrics.roc_auc_score(truth, scores),
    }
    assert wanted["false-alarms"] > 0.1
    chosen = made.json["candidates"][made.json["chosen"]]
    stated = list_stated((chosen.get("loss") or chosen)["evaluation"])
    assert {name: stated[name] for name in wanted} == pytest.approx(wanted)


@pytest.mark.slow
def test_limit_on_false_alarms_is_judged_on_other_samples_than_set_the_threshold(cli):
    _, x, truth = write_task(cli, "anomaly", gain=1.3)
    limit = ("--anomaly-score", "--limit", "false-alarms=5%")
    said = cli("compile", *FILES[:3], *HOST, *limit)
    assert "the samples that have set the threshold" in " ".join((said.out + said.err).split())
    assert (said.status, cli("compile", *FILES[:3], *HOST, limit[0]).status) == (2, 0)
    alarms = run_firmware(cli.home / "net-host.zip", x[truth == 0])[:, 1]
    ran = cli("run", "net-host.zip", "data.npz", "--json")
    assert list_stated(ran.json["evaluation"])["false-alarms"] == pytest.approx(alarms.mean())
    np.savez(cli.home / "data.npz", x=x[truth == 0])  # without labels, all are normal
    quantize = ("quantize", *FILES, "--meaning", "reconstruction", "-o", "m.tflite", *limit[1:])
    for refused in (cli("compile", *FILES, *HOST, *limit), cli(*quantize)):
        assert refused.status == 2
        assert "and must be at most 5%" in " ".join((refused.out + refused.err).split())
    shown = cli("compile", *FILES, *HOST, "--anomaly-score")
    assert f" of {len(alarms)} normal samples" in " ".join(shown.out.split())


@pytest.mark.slow
def test_accuracy_is_that_at_a_models_own_threshold(cli):
    x = np.random.default_rng(0).normal(size=(400, 3)).astype(np.float32)
    truth = (x.sum(axis=1) > 0).astype(int)
    model = FixedThresholdClassifier(LogisticRegression(), threshold=0.9).fit(x, truth)
    asked = {"compiler": "native", "name": "net", "labels": ["no", "yes"], "data": (x, truth)}
    made = tinymlaas.compile(model, "host", cli.home, **asked)
    wanted = metrics.accuracy_score(truth, run_firmware(cli.home / "net-host.zip", x)[:, 0])
    assert made.result.candidates[made.result.chosen].accuracy == wanted < 0.9


@pytest.mark.slow
def test_headline_of_a_regression_has_the_change_of_its_error(cli):
    write_task(cli, "forecast")
    made = cli("compile", *FILES, *HOST, "--int8")
    (line,) = (each for each in made.out.splitlines() if each.startswith("loss"))
    assert " the MAE of value " in line
    assert "rises by" in line


@pytest.mark.slow
def test_max_loss_is_measured_on_whole_groups_and_shown_once(cli):
    task = RecordedTask(4)
    (cli.home / "m.onnx").write_bytes(task.model)
    rows = task.calibration.encode(labelled=True, grouped=True, shuffled=True)
    (cli.home / "fit.npz").write_bytes(rows)
    made = cli("compile", *FILES[:3], *HOST, "--int8", "--max-loss", "5%")
    assert made.status == 0, made.err
    said = " ".join((made.out + made.err).split())
    count = int(re.search(r"(\d+) samples of \S+ were kept apart .* in whole groups", said)[1])
    assert count % np.sum(task.calibration.groups == 0) == 0
    (loss,) = (each for each in made.out.splitlines() if each.startswith("loss"))
    assert f"on {count} samples" in loss
    assert re.search(r"^worst +the recall of class '\d' falls", made.out, re.MULTILINE)
