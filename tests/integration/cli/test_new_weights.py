"""``image MODEL --for MODULE.zip``: the module's own sources give the new model's answers.

Each image is run by a small firmware that gcc builds from the archive's C, and compared with
onnxruntime or scikit-learn. That shares nothing with the command's own verification.
"""

from __future__ import annotations

import pickle
import zipfile
from dataclasses import replace

import numpy as np
import onnx
import pytest

from tests.support import retrained_models as models
from tests.support.cli.retraining import (
    ONE_BUILD,
    compile_module,
    make_image,
    predict,
    run_firmware,
    write_convolutions,
    write_trainings,
)
from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.detection import FEATURES
from tests.support.graph.from_onnx.exported_models import normalised_between_reshapes
from tests.support.retrained_models import WIDTH, samples
from tinymlaas.client.fleet.weights.new_weights import make_weights
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.tensors import DType
from tinymlaas.models import class_names
from tinymlaas.module import image
from tinymlaas.module.archive import read_archive
from tinymlaas.module.record import read_record
from tinymlaas.module.updatable import LAYOUT_PATH, read_constants, read_layout
from tinymlaas.module.weights_image import Threshold, decode_weights
from tinymlaas.workers.build.updates import image_of_weights


def test_a_quantised_module_takes_new_weights_scales_and_names(cli: Cli) -> None:
    write_trainings(cli, models.classifier, WIDTH)
    first = ("--calibration", "1.npz", "--int8", "--labels", "a,b,c")
    module = compile_module(cli, "1.onnx", *first, board="host")
    make_image(cli, "2.onnx", module, "--calibration", "2.npz", "--labels", "x,y,z")
    x = samples(2, 400, WIDTH)[320:]
    (names, scores), wanted = run_firmware(module, x), predict(models.classifier(2), x)
    assert (
        np.abs(scores - wanted).mean()
        < 0.02
        < np.abs(scores - predict(models.classifier(1), x)).mean()
    )
    assert names == ["xyz"[each] for each in scores.argmax(axis=1)]

    (cli.home / "wide.onnx").write_bytes(models.classifier(2, hidden=20))
    wide = cli("image", "wide.onnx", "--for", module, "--calibration", "2.npz")
    assert wide.status == 2
    assert all(word in wide.err for word in ("layer 0", "[1, 20]", "[1, 16]", "firmware update"))
    assert not (cli.home / "wide.tmi").exists()


@pytest.mark.slow
def test_weights_block_option_prevents_folding_a_batch_normalisation(cli) -> None:
    write_trainings(cli, lambda _: normalised_between_reshapes(3, alike=True), 3, 6, 5)
    options = ("--board=host", "--int8", "--compiler=native", "--option=weights-block=on")
    built = cli("compile", "1.onnx", "--calibration=1.npz", *options, "--first", "--json")
    assert built.status == 0, built.err
    module = cli.home / built.json["module"]
    with zipfile.ZipFile(module) as archive:
        layout = archive.read(LAYOUT_PATH)
    assert b'"kind":"mul"' in layout  # of the normalisation, which an ordinary module folds
    make_image(cli, "2.onnx", module, "--calibration", "2.npz")


@pytest.mark.slow
@pytest.mark.parametrize("board", ["host", "nucleo-l4r5zi", "xiao-esp32c3", "xiao-esp32s3"])
def test_float_weights_are_verified_on_each_kind_of_core(cli: Cli, board: str) -> None:
    write_trainings(cli, models.classifier, WIDTH)
    module = compile_module(cli, "1.onnx", "--labels", "a,b,c", board=board)
    made = make_image(cli, "2.onnx", module)
    assert decode_weights(made).class_names == ("a", "b", "c")
    if board == "host":
        x = samples(3, 40, WIDTH)
        assert np.abs(run_firmware(module, x)[1] - predict(models.classifier(2), x)).max() < 1e-5
    own = cli("image", module, "-o", "own.tmi")
    assert own.status == 0, own.err
    again = make_image(cli, "1.onnx", module)
    assert (
        image.decode((cli.home / "own.tmi").read_bytes()).content == again.content != made.content
    )


@pytest.mark.slow
def test_trees_fit_up_to_the_capacity_and_keep_their_labels(cli: Cli) -> None:
    forests = {
        "first": models.forest(1),
        "more": models.forest(2, trees=9),
        "huge": models.forest(2, trees=200),
        "numbered": models.forest(2, labels=(3, 5, 7)),
    }
    for name, forest in forests.items():
        (cli.home / f"{name}.pkl").write_bytes(pickle.dumps(forest))
    module = compile_module(cli, "first.pkl", "--capacity", "8k", board="host")
    make_image(cli, "more.pkl", module)
    x = samples(3, 100, WIDTH)
    names, scores = run_firmware(module, x, scores=1)
    assert names == list(forests["more"].predict(x))
    assert np.abs(scores - forests["more"].predict_proba(x)).max() < 1e-5
    for name, words in (("huge", "8,192"), ("numbered", "[3, 5, 7]")):
        refused = cli("image", f"{name}.pkl", "--for", module)
        assert (refused.status, words in refused.err, "firmware" in refused.err) == (2, True, True)


@pytest.mark.slow
def test_a_stream_keeps_its_features_and_gets_new_detector_settings(cli: Cli) -> None:
    write_trainings(cli, models.filter_bank, 16, 8)
    (cli.home / "tones.toml").write_text(FEATURES)
    first = ("--features", "tones.toml", "--stream", "2", "--labels", "other,low,high")
    module = compile_module(cli, "1.onnx", *first, "--detector", "threshold=0.5,ignore=other")
    kept = make_image(cli, "2.onnx", module)
    assert decode_weights(kept).thresholds[Threshold.DETECTOR :] == (0.5, 1, 0, 1, 0)
    assert (kept.stateless, kept.selftest_calls > 8) == (False, True)
    new = make_image(cli, "2.onnx", module, "--detector", "threshold=0.75,smooth=4,ignore=high")
    assert decode_weights(new).thresholds[Threshold.DETECTOR :] == (0.75, 4, 0, 4, 0)
    (cli.home / "shifted.toml").write_text(f"{FEATURES}\nmean = 2.0\nstd = 3.0\n")
    shifted = make_image(cli, "2.onnx", module, "--features", "shifted.toml")
    assert decode_weights(shifted).constants != decode_weights(kept).constants
    (cli.home / "faster.toml").write_text(FEATURES.replace("8000", "16000"))
    assert cli("image", "2.onnx", "--for", module, "--features", "faster.toml").status == 2
    long = cli("image", "2.onnx", "--for", module, "--detector", "threshold=0.5,smooth=33")
    assert (long.status, "over 32 hops" in long.err) == (2, True)


@pytest.mark.slow
def test_an_anomaly_threshold_is_that_of_the_new_model(cli: Cli) -> None:
    write_trainings(cli, models.autoencoder, WIDTH)
    first = ("--calibration", "1.npz", "--anomaly-score", "--int8", "--accept-loss")
    module = compile_module(cli, "1.onnx", *first)
    assert "normal samples as --calibration" in cli("image", "2.onnx", "--for", module).err
    made = make_image(cli, "2.onnx", module, "--calibration", "2.npz", "--accept-loss")
    x = samples(2, 320, WIDTH)
    errors = ((predict(models.autoencoder(2), x) - x) ** 2).mean(axis=1)
    assert 0 < (errors > decode_weights(made).thresholds[Threshold.ANOMALY]).mean() < 0.025


def _sensitive(seed: int, *, spread: float = 300.0) -> bytes:
    """Return a classifier whose first layer int8 damages: one unit is far larger than the rest."""
    net = Net(1, WIDTH)
    net.rng = np.random.default_rng(seed)
    gains = np.array([spread, *[1.0] * 15])
    wide = net("Gemm", "x", net.weights(16, WIDTH) * gains[:, None], transB=1)
    wide = net("Add", wide, net("Tanh", wide))  # so that equalising cannot undo the gains
    inner = net("Relu", net("Gemm", wide, net.weights(64, 16) / gains, transB=1))
    return net.model(net("Softmax", net("Gemm", inner, 4 * net.weights(3, 64), transB=1)))


@pytest.mark.slow
def test_each_layer_is_quantised_to_the_type_that_it_has_in_the_module(cli: Cli) -> None:
    write_trainings(cli, _sensitive, WIDTH)
    (cli.home / "tame.onnx").write_bytes(_sensitive(2, spread=1))
    # Without --first, int8 weights alone race too, and win.
    mixed = compile_module(cli, "1.onnx", "--calibration", "1.npz", "--int8", "--first")
    assert set(read_record(read_archive(mixed.read_bytes())).precisions) > {DType.INT8}
    make_image(cli, "tame.onnx", mixed, "--calibration", "2.npz")

    plain = compile_module(cli, "tame.onnx", "--calibration", "2.npz", "--int8", "-o", "plain")
    damaged = cli("image", "1.onnx", "--for", plain, "--calibration", "1.npz")
    assert (damaged.status, "quantising has damaged" in damaged.err) == (2, True)
    make_image(cli, "1.onnx", plain, "--calibration", "1.npz", "--accept-loss")


def _joined(seed: int) -> bytes:
    """Return a model that joins two tensors, of which the first is narrow only for the seed 1."""
    net = Net(1, WIDTH)
    net.rng = np.random.default_rng(seed)
    first = net("Gemm", "x", net.weights(8, WIDTH) * (0.1 if seed == 1 else 1), transB=1)
    both = net("Concat", first, net.dense("x", 8, WIDTH), axis=1)
    return net.model(net("Add", net.dense(both, 3, 16), net.dense(first, 3, 8)))


def _cell(seed: int) -> bytes:
    net = Net(1, WIDTH)
    net.rng, net.inputs["h"] = np.random.default_rng(seed), (1, 8)
    state = net("Tanh", net("Add", net.dense("x", 8, WIDTH), net.dense("h", 8, 8)))
    return net.model(net.dense(state, 3, 8), state)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "first", "new"),
    [
        (_joined, "--calibration 1.npz --int8", "--calibration 2.npz"),
        (
            models.classifier,
            "--calibration 1.npz --int8 --activations int16x8",
            "--calibration 2.npz",
        ),
        (_cell, "--state auto", ""),
        (models.in_qdq_form, "", "--data 2.npz"),
    ],
)
def test_a_new_model_is_prepared_as_the_first_was(cli: Cli, make, first: str, new: str) -> None:
    write_trainings(cli, make, WIDTH)
    module = compile_module(cli, "1.onnx", *first.split())
    made, archive = (
        make_image(cli, "2.onnx", module, *new.split()),
        read_archive(module.read_bytes()),
    )
    assert decode_weights(made).constants != read_constants(archive)


@pytest.mark.slow
def test_wrong_requests_get_the_cause_and_the_next_step(cli: Cli) -> None:
    write_trainings(cli, models.classifier, WIDTH)
    module = compile_module(cli, "1.onnx", "--calibration", "1.npz", "--int8", board="host")
    fixed = cli("compile", "1.onnx", "--board", "host", "--compiler", "native", "--json")
    new = ("image", "2.onnx", "--for", module)
    for arguments, words in [
        (new, "give samples as --calibration"),
        ((*new, "--calibration", "2.npz", "--labels", "a,b"), "2 "),
        ((*new, "--calibration", "2.npz", "--version", "1"), "from 2 to"),
        ((*new, "--detector", "threshold=1"), "without --detector"),
        ((*new, "--address", "0x10000"), "leave --address out"),
        (("image", "2.onnx", "--for", fixed.json["module"]), "with --updatable"),
        (("image", module, "--calibration", "2.npz"), "--for MODULE.zip"),
        (("image", "2.npz", "--for", module), "2.npz"),
        (("compile", "1.onnx", "--board", "host", "--capacity", "4k"), "give --updatable"),
    ]:
        refused = cli(*arguments)
        assert (refused.status, words in refused.err) == (2, True), refused.err


@pytest.mark.slow
def test_weights_that_the_stored_code_computes_wrongly_are_not_accepted(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each array that is encoded to another place must fail: the library is what is run."""
    write_trainings(cli, models.classifier, WIDTH)
    module = compile_module(cli, "1.onnx", "--calibration", "1.npz", "--int8")
    archive, options = read_archive(module.read_bytes()), Options(calibration=cli.home / "2.npz")
    monkeypatch.setenv("TINYMLAAS_STORE", cli.environment["TINYMLAAS_STORE"])
    sourceless = {path: data for path, data in archive.members.items() if path[:4] != "src/"}
    make_weights(models.classifier(2), replace(archive, members=sourceless), options)
    layout = read_layout(archive)
    for at, packed in enumerate(layout.packed):
        key = max(packed.arrays, key=lambda name, arrays=packed.arrays: arrays[name].count)
        lacking = packed.model_copy(
            update={"arrays": {k: v for k, v in packed.arrays.items() if k != key}}
        )
        wrong = layout.model_copy(
            update={"packed": (*layout.packed[:at], lacking, *layout.packed[at + 1 :])}
        )
        members = {**archive.members, LAYOUT_PATH: wrong.model_dump_json().encode()}
        if packed.arrays[key].count >= WIDTH:
            with pytest.raises(Failure):
                make_weights(models.classifier(2), replace(archive, members=members), options)


@pytest.mark.slow
def test_slower_weights_are_reported_and_refused_beyond_the_time_limit(cli: Cli) -> None:
    write_convolutions(cli)
    module = compile_module(cli, "usual.onnx")
    made = cli("image", "slow.onnx", "--for", module, "-o", "new.tmi", "--json")
    (slower,) = (each["fields"] for each in made.json["codes"] if each["code"] == "slower-weights")
    assert slower["ratio"] > 2
    assert "Conv" in slower["where"]

    # A module that is compiled from these weights runs the same routine.
    own = cli("compile", "slow.onnx", "--board", "nucleo-l4r5zi", *ONE_BUILD, "-o", "own", "--json")
    slow = own.json["candidates"][own.json["chosen"]]
    assert image.decode((cli.home / "new.tmi").read_bytes()).stack_bytes >= slow["stack_bytes"]
    assert "more-stack" not in {each["code"] for each in made.json["codes"]}  # the bound covers it

    module = compile_module(cli, "usual.onnx", "--max-time", f"{0.95 * slow['milliseconds']}ms")
    usual = cli("image", "usual.onnx", "--for", module, "--json")
    assert not {"slower-weights", "more-stack"} & {x["code"] for x in usual.json.get("codes", ())}
    assert usual.status == 0
    refused = cli("image", "slow.onnx", "--for", module)
    assert (refused.status, "was compiled for at most" in refused.err) == (2, True), refused.err
    assert not (cli.home / "slow.tmi").exists()
    took = float(refused.err.partition("would take ")[2].split()[0])
    assert took == pytest.approx(slow["milliseconds"], rel=0.02)


@pytest.mark.slow
def test_a_stream_limits_the_time_of_new_weights_to_its_hop(cli: Cli) -> None:
    write_trainings(cli, models.filter_bank, 16, 8)
    module = compile_module(cli, "1.onnx", "--stream", "2", "--rate", "100", "--max-time", "1s")
    limit = read_record(read_archive(module.read_bytes())).time_limit
    assert limit.milliseconds < limit.most_milliseconds == 20
    make_image(cli, "2.onnx", module)


def test_a_models_own_class_names_replace_the_modules(cli: Cli) -> None:
    write_trainings(cli, models.classifier, WIDTH)
    module = compile_module(cli, "1.onnx", "--labels", "idle,run,walk", board="host")
    stored, path = read_archive(module.read_bytes()), cli.home / "2.onnx"
    unnamed = cli("image", path, "--for", module, "-o", "new.tmi")
    assert "keep the module's names, 'idle', 'run', 'walk'" in unnamed.err
    model = onnx.load(path)
    model.doc_string = class_names.encode_names(("run", "still", "walk"))
    onnx.save(model, path)
    made = make_image(cli, "2.onnx", module)
    assert read_record(stored).classes == ("idle", "run", "walk")
    assert decode_weights(made).class_names == ("run", "still", "walk")


@pytest.mark.slow
def test_quantised_onnx_is_judged_by_the_stored_code_and_not_by_the_probe(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The probe, which is compiled today, is right. The stored code is one step off, once."""
    write_trainings(cli, models.in_qdq_form, WIDTH)
    archive = read_archive(compile_module(cli, "1.onnx", board="host").read_bytes())
    monkeypatch.setenv("TINYMLAAS_STORE", cli.environment["TINYMLAAS_STORE"])
    run_stored = image_of_weights.run_archive

    def run(*given, **named):
        ran = run_stored(*given, **named)
        *others, (last,), self_test = ran.outputs
        return replace(ran, outputs=(*others, [last + np.float32(1 / 255)], self_test))

    monkeypatch.setattr(image_of_weights, "run_archive", run)
    with pytest.raises(Failure, match="cannot be trusted"):
        make_weights(models.in_qdq_form(2), archive)
