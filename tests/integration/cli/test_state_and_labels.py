"""Models that keep state, and classifiers that name their classes, as a user meets them."""

import zipfile
from dataclasses import replace

import numpy as np
import onnx
import pytest
from onnx import helper

from tests.support.cli.stateful_models import tally
from tests.support.compiler.onnx_networks import Net
from tinymlaas.contract.module.coverage import COVERAGE_PATH
from tinymlaas.contract.module.module_record import RECORD_PATH
from tinymlaas.models.onnx.ort import ort
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.example import build_example
from tinymlaas.module.verify.replay.archive_run import may_keep_state, run_archive
from tinymlaas.workers.build.delivery.device_image import make_image

BOARD = ("--board", "nucleo-l4r5zi")
VOTES = np.array([[0, 3, 0], [1, 0, 0], [0, 0, 2], [4, 0, 0]], np.int8)


@pytest.mark.slow
def test_state_is_reported_and_reset_between_samples_but_not_in_a_sequence(cli, cache):
    (cli.home / "tally.tflite").write_bytes(tally())
    np.savez(cli.home / "votes.npz", x=VOTES, labels=VOTES.argmax(1))
    order = (
        "compile",
        "tally.tflite",
        *BOARD,
        "--option",
        "objective=latency",
        "--data",
        "votes.npz",
    )
    order += ("--min-accuracy", "1")
    built = cli(*order, "--compiler", "native")
    assert built.status == 0, built.err
    assert "keeps state" in built.err
    path = cli.home / "tally-nucleo-l4r5zi.zip"
    archive = read_archive(path.read_bytes())
    assert archive.manifest.stateful
    assert b"int32_t tally_reset(void);" in archive.members["include/tally.h"]

    apart = cli("run", path, "votes.npz", "--json").json
    assert [y for (y,) in apart["outputs"]] == VOTES.tolist()
    assert "--sequence" in apart["remarks"][0]
    shown = cli("run", path, "votes.npz").out.splitlines()
    (line,) = [each for each in shown if each.startswith(" sample 1 ")]
    assert [float(word) for word in line.partition(": ")[2].split()] == VOTES[1].tolist()
    joined = cli("run", path, "votes.npz", "--json", "--sequence").json
    assert [y for (y,) in joined["outputs"]] == VOTES.cumsum(0).tolist()
    assert (apart["accuracy"], joined["accuracy"]) == (1, 0.5)
    refused = cli(*order, "--compiler", "native", "--sequence")
    assert refused.status == 2
    assert "50" in refused.out + refused.err

    # An init is no sign of state: it may only copy weights into RAM.
    stateless = replace(archive, manifest=archive.manifest.model_copy(update={"stateful": False}))
    assert not may_keep_state(stateless)
    # Earlier versions said nothing of state in the manifest, and had no record.
    old = replace(stateless, members={k: v for k, v in archive.members.items() if k != RECORD_PATH})
    assert may_keep_state(old)
    ran = run_archive(old, [[row[None]] for row in VOTES], cache, sequence=False)
    assert np.array_equal([y[0] for (y,) in ran.outputs], VOTES)
    old = replace(old, members={k: v for k, v in old.members.items() if k != COVERAGE_PATH})
    for each in (archive, old):
        tested = build_example(each).tested
        assert tested == tuple(range(max(len(tested), 2)))
    make_image(archive, cache)  # its self-test must not disturb the golden sequence


def test_a_recurrent_model_is_calibrated_without_samples_of_its_state(cli):
    n = Net(1, 3)
    n.inputs["h"] = (1, 3)
    state = n("Add", "x", n("Mul", "h", 0.8))  # it grows to several times the input's range
    (cli.home / "leaky.onnx").write_bytes(n.model(n("Mul", state, 0.5), state))
    x = (np.sin(np.arange(300)[:, None] / [9, 14, 20])).astype(np.float32)
    np.savez(cli.home / "x.npz", x=x)
    order = ("compile", "leaky.onnx", "--board", "host", "--compiler", "native", "--first")
    built = cli(*order, "--state", f"h={state}", "--calibration", "x.npz", "--int8")
    assert built.status == 0, built.err
    assert "state fed back" in built.err
    module = read_archive((cli.home / "leaky-host.zip").read_bytes())
    steps = module.manifest.stream.inputs[1].quantization
    h, largest = np.zeros(3), 0
    for row in x:
        h = row + 0.8 * h
        largest = max(largest, h.max())
    assert (127 - steps.zero_point) * steps.scale == pytest.approx(largest, rel=0.05)


def classifier(path, classes):
    """Save a classifier as skl2onnx does; return samples, and onnxruntime's labels for them."""
    text = isinstance(classes[0], str)
    generator, value = np.random.default_rng(5), helper.make_tensor_value_info
    node = helper.make_node(
        "LinearClassifier",
        ["x"],
        ["label", "scores"],
        domain="ai.onnx.ml",
        coefficients=generator.normal(size=12).tolist(),
        intercepts=[0.0] * 3,
        **{"classlabels_strings" if text else "classlabels_ints": classes},
    )
    outputs = [value("label", 8 if text else 7, [None]), value("scores", 1, [None, 3])]
    graph = helper.make_graph([node], "g", [value("x", 1, [None, 4])], outputs)
    sets = [helper.make_opsetid("", 17), helper.make_opsetid("ai.onnx.ml", 1)]
    onnx.save(helper.make_model(graph, opset_imports=sets, ir_version=8), path)
    x = generator.normal(size=(20, 4)).astype(np.float32)
    labels = np.array(ort.InferenceSession(path).run(None, {"x": x})[0].tolist())
    assert set(labels) == set(classes)
    return x, labels


@pytest.mark.slow
@pytest.mark.parametrize("classes", [[30, -1, 7], ["walk", "über", 'a "run"']], ids=str)
def test_class_names_in_the_model_serve_as_labels(cli, classes):
    x, labels = classifier(cli.home / "m.onnx", classes)
    labels[:2] = [next(each for each in classes if each != label) for label in labels[:2]]
    np.savez(cli.home / "x.npz", x=x, labels=labels)
    order = ("compile", "m.onnx", *BOARD, "--compiler", "native", "--option", "objective=latency")
    assert cli(*order, "--data", "x.npz", "--min-accuracy", "0.9").status == 0
    assert cli(*order, "--data", "x.npz", "--min-accuracy", "0.91").status == 2
    module = cli.home / "m-nucleo-l4r5zi.zip"
    assert cli("run", module, "x.npz", "--json").json["accuracy"] == 0.9
    assert ("verify/classes.json" in zipfile.ZipFile(module).namelist()) == isinstance(
        classes[0], str
    )


@pytest.mark.parametrize("imputes", [True, False])
def test_samples_may_have_missing_values_if_the_model_imputes_them(cli, imputes):
    from skl2onnx import to_onnx
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LinearRegression
    from sklearn.pipeline import make_pipeline

    rng = np.random.default_rng(0)
    whole = rng.standard_normal((30, 3)).astype(np.float32)
    steps = [SimpleImputer()] if imputes else []
    model = make_pipeline(*steps, LinearRegression()).fit(whole + 1, whole @ [1, 2, 3])
    onnx.save(to_onnx(model, whole[:1]), cli.home / "soil.onnx")
    x = np.where(rng.random(whole.shape) < 0.2, np.float32("nan"), whole)
    np.save(cli.home / "x.npy", x)  # without labels, which only a limit would need
    built = cli(
        "compile", "soil.onnx", *BOARD, "--compiler", "native", "--first", "--data", "x.npy"
    )
    if not imputes:
        assert built.status == 2
        assert "fill in its missing values" in built.err
        return
    assert built.status == 0, built.err
    assert "30 of your samples" in " ".join(built.out.split())
    ran = cli("run", "soil-nucleo-l4r5zi.zip", "x.npy", "--json").json
    np.testing.assert_allclose(np.ravel(ran["outputs"]), model.predict(x), atol=1e-4)
