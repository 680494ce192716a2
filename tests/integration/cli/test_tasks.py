"""Tasks other than plain classifiers, from the command line to the module's header."""

import ctypes
import subprocess
import zipfile

import numpy as np
import onnx
import pytest
from PIL import Image
from sklearn.linear_model import LinearRegression
from sklearn.metrics import r2_score

from tests.integration.accuracy.tasks import chain_model
from tests.support.accuracy.quantised_tasks import run_float
from tests.support.accuracy.task_kinds import GeneratedTask, node
from tests.support.quantise.models import onnx_model
from tinymlaas.models.class_names import encode_names

HOST = ("--board", "host", "--compiler", "native", "--first")
NAMED = ("--name", "net", "--labels", "no,yes")


def write_task(cli, kind, seed=0, *, fragile=False):
    task = GeneratedTask(kind, seed, fragile=fragile)
    (cli.home / "m.onnx").write_bytes(task.model)
    np.savez(cli.home / "fit.npz", x=task.draw(300)[0])
    x, truth = task.draw(400)
    np.savez(cli.home / "data.npz", **{"x": x, task.recipe.array: truth})
    return task, x, truth


def best_classes(cli, numbers) -> list[int]:
    """Return what the header's helper makes of each of these outputs."""
    (cli.home / "m.h").write_bytes(zipfile.ZipFile(cli.home / "net-host.zip").read("include/net.h"))
    source = '#include "m.h"\nint best(float x) { return net_best_class(&x); }'
    library = cli.home / f"{len(list(cli.home.glob('*.so')))}.so"
    build = ["gcc", "-Wall", "-Werror", "-shared", "-fPIC", "-xc", "-", "-o", library]
    subprocess.run(build, input=source, text=True, check=True, cwd=cli.home)
    return [ctypes.CDLL(str(library)).best(ctypes.c_float(each)) for each in numbers]


def test_header_and_accuracy_split_a_logit_at_zero(cli):
    task, x, truth = write_task(cli, "logit")
    made = cli("compile", "m.onnx", *HOST, *NAMED, "--data", "data.npz", "--json")
    wanted = np.mean((run_float(task.model, x)[:, 0] > 0) == truth)
    assert made.json["candidates"][made.json["chosen"]]["accuracy"] == wanted
    assert best_classes(cli, [-0.1, 0.1, 0.6]) == [0, 1, 1]


def write_logit_with_own_classes(cli):
    task, _, _ = write_task(cli, "logit")
    model = onnx.load_from_string(task.model)
    model.doc_string = encode_names(["no", "yes"])
    onnx.save(model, cli.home / "m.onnx")


def test_header_has_no_best_class_while_nothing_says_where_a_linear_output_splits(cli):
    write_logit_with_own_classes(cli)
    made = cli("compile", "m.onnx", *HOST, "--name", "net", "--json")
    assert made.status == 0
    assert "split-open" in [entry["code"] for entry in made.json["codes"]]
    header = zipfile.ZipFile(cli.home / "net-host.zip").read("include/net.h")
    assert (b"net_class_name(" in header, b"net_best_class" in header) == (True, False)


@pytest.mark.parametrize(
    "options",
    [
        ("--data", "data.npz"),
        pytest.param(("--calibration", "data.npz"), marks=pytest.mark.slow),
        pytest.param(
            ("--calibration", "fit.npz", "--data", "data.npz", "--max-loss", "5%"),
            marks=pytest.mark.slow,
        ),
    ],
)
def test_samples_split_an_output_that_was_fitted_to_0_and_1_in_the_middle(options, cli):
    labels = np.arange(400) % 2
    x = np.random.default_rng(0).normal(2.5 * labels[:, None], 1, (400, 4)).astype(np.float32)
    fit = LinearRegression().fit(x, labels)
    steps = [("Gemm", fit.coef_[:, None], np.array([fit.intercept_]))]
    (cli.home / "m.onnx").write_bytes(chain_model(steps, 4, 1))
    np.savez(cli.home / "data.npz", x=x, labels=labels)
    np.savez(cli.home / "fit.npz", x=x + np.float32(0.01))
    made = cli("compile", "m.onnx", *HOST[:4], *NAMED, *options)
    assert (made.status, "splits the classes at 0.5" in made.err) == (0, True), made.err
    header = zipfile.ZipFile(cli.home / "net-host.zip").read("include/net.h").decode()
    assert "net_class_score(output, 1) >= 0.5f" in header
    assert cli("run", "net-host.zip", "data.npz", "--json").json["accuracy"] > 0.97


@pytest.mark.slow
def test_meaning_and_rebuild_keep_to_the_split_of_a_models_own_classes(cli):
    write_logit_with_own_classes(cli)
    for stated, wanted in (
        (("--meaning", "score"), [0, 0, 1]),
        (("--data", "data.npz"), [0, 1, 1]),
    ):
        assert cli("compile", "m.onnx", *HOST, "--name", "net", *stated).status == 0
        assert best_classes(cli, [-0.1, 0.1, 0.6]) == wanted
        assert cli.run_unforked("rebuild", "net-host.zip", "--model", "m.onnx").status == 0
    assert cli("compile", "m.onnx", *HOST, "--name", "net").status == 0
    assert cli.run_unforked("rebuild", "net-host.zip", "--model", "m.onnx").status == 0


@pytest.mark.slow
def test_stated_meaning_decides_the_split_and_rebuild_repeats_it(cli):
    write_task(cli, "logit")
    for meaning, wanted in (("score", [0, 0, 1]), ("logits", [0, 1, 1])):
        assert cli("compile", "m.onnx", *HOST, *NAMED, "--meaning", meaning).status == 0
        assert best_classes(cli, [-0.1, 0.1, 0.6]) == wanted
        assert cli.run_unforked("rebuild", "net-host.zip", "--model", "m.onnx").status == 0


@pytest.mark.slow
def test_compile_and_run_report_and_limit_r2(cli):
    task, x, truth = write_task(cli, "regression")
    wanted = r2_score(truth, run_float(task.model, x))
    made = cli("compile", "m.onnx", *HOST, "--data", "data.npz")
    assert f"accuracy    R² {100 * wanted:.3g}%" in made.out
    found = cli("run", "m-host.zip", "data.npz", "--json").json["evaluation"]["task_metrics"][0]
    assert found["module"]["value"] == pytest.approx(wanted, abs=1e-5)
    strict = cli("compile", "m.onnx", *HOST, "--data", "data.npz", "--limit", "r2=99.9%")
    assert (strict.status, "must be at least 99.9%" in strict.err) == (2, True)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "name"), [("boxes", "map"), ("pixels", "iou")])
@pytest.mark.parametrize("fragile", [False, True])
def test_max_loss_limits_the_metric_of_the_task(kind, name, fragile, cli):
    task, x, truth = write_task(cli, kind, 2, fragile=fragile)
    samples = ("--calibration", "fit.npz", "--data", "data.npz")
    made = cli("compile", "m.onnx", *HOST[:4], *samples, "--max-loss", "2%", "--json")
    assert made.status == 0, made.err
    loss = made.json["candidates"][made.json["chosen"]]["loss"]
    ran = cli("run", "m-host.zip", "data.npz", "--json").json
    want, got = run_float(task.model, x), np.array(ran["outputs"])
    if steps := (ran.get("output_quantization") or [None])[0]:
        got = (got - steps["zero_point"]) * steps["scale"]
    before, after = (task.recipe.score(truth, y.reshape(want.shape), x) for y in (want, got))
    assert (loss["metric"], loss["value"]) == (name, pytest.approx(before - after, abs=2e-3))
    assert before - after <= 0.02


@pytest.mark.slow
def test_run_finds_the_objects_of_a_folder_with_yolo_labels(cli):
    nodes = [
        node("AveragePool", ["x"], ["a"], kernel_shape=[4, 4], strides=[4, 4]),
        node("Conv", ["a", "w", "b"], ["z"]),
        node("Softmax", ["z"], ["y"], axis=1),
    ]
    weights = {"w": np.float32([[0] * 3, [4] * 3]).reshape(2, 3, 1, 1), "b": np.float32([6, 0])}
    model = onnx_model(nodes, [("x", (1, 3, 32, 32))], [("y", (1, 2, 8, 8))], **weights)
    (cli.home / "m.onnx").write_bytes(model)
    keys = 'kind = "image"\nformat = "rgb888"\nwidth = 32\nheight = 32\nmean = 0\ndeviation = 255\n'
    (cli.home / "camera.toml").write_text(keys)
    for folder in ("images", "labels"):
        (cli.home / "set" / folder).mkdir(parents=True)
    for at in range(8):
        pixels = np.zeros((32, 32), np.uint8)
        pixels[4:8, 4 * at : 4 * at + 4] = 255 * (at < 6)  # the last two objects cannot be seen
        Image.fromarray(pixels).save(cli.home / f"set/images/{at}.png")
        (cli.home / f"set/labels/{at}.txt").write_text(f"0 {(at + 0.5) / 8} 0.1875 0.125 0.125")
    made = cli("compile", "m.onnx", *HOST, "--features", "camera.toml", "--data", "set")
    assert "accuracy    F1 score 85.7% on 8 labelled samples" in made.out, made.err
    found = cli("run", "m-host.zip", "set", "--json").json["evaluation"]["task_metrics"][0]
    assert found["module"]["value"] == pytest.approx(2 * 6 / (6 + 8))
