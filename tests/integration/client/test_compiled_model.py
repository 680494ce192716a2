"""What `tinymlaas.compile` returns, judged by scikit-learn and NumPy."""

from __future__ import annotations

import html
import os
import pickle
import pty
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path

import numpy as np
import pytest
from onnx import TensorProto, helper, numpy_helper

import tinymlaas
from tests.support.cli.runner import Cli
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.sandbox.namespace_rights import no_sandbox_error

pytest.importorskip("skl2onnx", reason="skl2onnx (extra dev) is not installed")
import pandas as pd
from IPython.core.formatters import DisplayFormatter
from sklearn import compose, linear_model, pipeline, preprocessing, tree

X = np.random.default_rng(0).normal(size=(64, 3)).astype(np.float32)
FRAME = pd.DataFrame(X, columns=["speed", "load", "heat"])
REORDERED = FRAME[["heat", "speed", "load"]]
WEIGHTS = np.array([[1.0, -1.0], [-2.0, 2.0], [0.5, -0.5]], np.float32)
SCORES = X @ WEIGHTS
CLEAR = np.abs(SCORES[:, 0]) > 0.2  # quantising changes none of these answers
CLASSES = np.array(["up", "down"])
MARKUP = "<script>$x$</script>"
M4 = "nucleo-f446re"
NATIVE = {"compiler": "native", "first": True}


def make_network(weights: np.ndarray = WEIGHTS) -> bytes:
    layers = [
        helper.make_node("MatMul", ["x", "w"], ["hidden"], name=MARKUP),
        helper.make_node("Softmax", ["hidden"], ["y"], name="head"),
    ]
    x, y = (
        helper.make_tensor_value_info(name, TensorProto.FLOAT, [1, size])
        for name, size in zip("xy", weights.shape, strict=True)
    )
    graph = helper.make_graph(layers, "g", [x], [y], [numpy_helper.from_array(weights, "w")])
    opsets = [helper.make_opsetid("", 17)]
    return helper.make_model(graph, opset_imports=opsets, ir_version=9).SerializeToString()


@pytest.fixture(scope="module", autouse=True)
def home(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Iterator[Cli]:
    user = Cli(tmp_path_factory.mktemp("home"), caches)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in user.environment.items():
            patch.setenv(name, value)
        yield user


@pytest.fixture(scope="module")
def network(home: Cli) -> tinymlaas.CompiledModel:
    """An int8 classifier that has no names for its columns, calibrated on a table that has."""
    options = {"int8": True, "calibration": FRAME, "classes": list(CLASSES), "accept_loss": True}
    return tinymlaas.compile(make_network(), M4, home.home, name="net", **options, **NATIVE)


class Elements(HTMLParser):
    def __init__(self, page: str) -> None:
        super().__init__()
        self.tags, self.texts = set(), []
        self.feed(page)

    def handle_starttag(self, tag, attrs):
        self.tags.add(tag)

    def handle_data(self, data):
        self.texts.append(data)


def test_a_network_predicts_class_names_and_real_values(network):
    expected = CLASSES[SCORES.argmax(1)]
    assert network.predict(X[CLEAR]).tolist() == expected[CLEAR].tolist()
    probabilities = np.exp(SCORES) / np.exp(SCORES).sum(1, keepdims=True)
    assert network.predict(X, output="y") == pytest.approx(probabilities, abs=0.05)


def test_one_sample_gets_one_answer_and_a_batch_of_one_an_array(network):
    assert network.predict([3.0, 0.0, 0.0]) == "up"
    assert network.predict(X[:1], output=0).shape == (1, 2)


def test_a_table_is_read_in_the_order_of_the_one_at_compile_time(network, home):
    expected = CLASSES[SCORES.argmax(1)][CLEAR]
    with pytest.warns(UserWarning, match="in this order: speed, load, heat"):
        assert network.predict(REORDERED[CLEAR]).tolist() == expected.tolist()
    table = home.home / "reordered.csv"
    REORDERED[CLEAR].assign(label=expected).to_csv(table, index=False)
    ran = tinymlaas.run_samples(network.path, table)
    assert ran.accuracy == 1
    assert not any("x, y, z" in remark for remark in ran.remarks)


def test_a_renamed_column_is_refused_unless_it_stands_in_its_place(network):
    renamed = FRAME[CLEAR].rename(columns={"heat": "temp"})
    with pytest.warns(UserWarning, match="read by position: speed, load, temp"):
        assert network.predict(renamed).tolist() == CLASSES[SCORES.argmax(1)][CLEAR].tolist()
    for order in (["temp", "speed", "load"], ["load", "temp", "speed"]):
        with pytest.raises(tinymlaas.UsageError, match="no column of numbers 'heat'"):
            network.predict(renamed[order])


def test_a_table_that_is_packed_as_an_array_is_put_in_order_too(network):
    counts = pd.DataFrame({"heat": [0, 0], "speed": [2, 0], "load": [0, 2]}, dtype=np.int16)
    assert network.predict(counts).tolist() == ["up", "down"]
    one_hot = np.eye(2)[SCORES.argmax(1)][CLEAR]
    assert tinymlaas.run_samples(network.path, (REORDERED[CLEAR], one_hot)).accuracy == 1


@pytest.mark.parametrize(
    ("samples", "message"),
    [
        ([[1.0, 2.0]], "a sample has 2 values, but the model takes 3; give one sample per row"),
        ([1.0, 2.0], "a sample has 2 values, but the model takes 3; give one sample per row"),
        (X.T, r"a sample has 64 values, but the model takes 3; .* give x\.T"),
    ],
)
def test_samples_of_another_shape_are_refused_without_naming_a_file(network, samples, message):
    with pytest.raises(tinymlaas.UsageError, match=f"^samples: {message}$"):
        network.predict(samples)


@pytest.mark.parametrize(
    ("wrong", "advice"),
    [
        ({"data": X, "labels": SCORES.argmax(1)}, r"data=\(X, y\)"),
        ({"data": FRAME, "labels": pd.Series(SCORES[:, 0])}, r"data=\(X, y\)"),
        ({"data": X, "labels": SCORES.argmax(1).tolist()}, r"data=\(X, y\)"),
        ({"name": CLASSES}, "write a text"),
        ({"race": FRAME}, "Race"),
        ({"classes_encoding": CLASSES, "classes": CLASSES}, "encoding"),
        ({"directory": X}, "samples go into `data`"),
        ({"farm": True}, "is a URL"),
        ({"progress": X}, "False or a Progress"),
    ],
)
def test_an_argument_of_a_wrong_type_is_refused_with_advice(wrong, advice, tmp_path):
    with pytest.raises(tinymlaas.UsageError, match=advice):
        tinymlaas.compile(make_network(), M4, **{"directory": tmp_path} | wrong)


def test_options_take_arrays_in_place_of_lists():
    options = tinymlaas.Options(columns=FRAME.columns, labels=CLASSES).checked()
    assert (options.columns, options.classes) == (("speed", "load", "heat"), ("up", "down"))


def test_a_network_has_no_predict_proba_and_points_to_the_argument_of_predict(network):
    with pytest.raises(AttributeError, match="has none; call predict"):
        network.predict_proba(X)


def test_a_missing_sandbox_is_shown_without_a_traceback_and_with_no_root_first():
    first, farm, root = no_sandbox_error(remedy="apt-get install bubblewrap")._render_traceback_()
    assert "--no-sandbox" in first
    assert "--farm URL" in farm
    assert root.endswith(": apt-get install bubblewrap")


def test_an_unknown_output_is_refused_with_the_known_ones(network):
    with pytest.raises(tinymlaas.UsageError, match=r"no output 'z'.* one of y"):
        network.predict(X, output="z")


def test_a_module_displays_its_figures_and_the_users_layer_names_as_text(network):
    shown, _ = DisplayFormatter().format(network)
    page = Elements(shown["text/html"])
    assert page.tags <= {"div", "p", "b", "bdi", "table", "thead", "tbody", "tr", "th", "td"}
    for text in (" ".join(page.texts), shown["text/plain"]):
        assert f"yes, on {M4}" in text
        assert f"{network.report.cycles:,} cycles, modelled" in text
        assert "add data=(X, y)" in text
        assert text.index(MARKUP) < text.index("head")
    assert "color" not in shown["text/html"].replace("color:inherit", ""), "the theme gives them"
    assert shown["text/plain"] == network.summary()
    assert DisplayFormatter().format([network])[0]["text/plain"] == f"[{network!r}]"


def test_a_compiled_model_without_its_module_displays_one_line(network):
    bare = tinymlaas.CompiledModel(network.path, network.provenance, network.report, network.result)
    assert DisplayFormatter().format(bare)[0] == {"text/plain": repr(network)}


def test_report_is_the_winners_figures_and_writes_the_html_page(network):
    winner = network.result.candidates[network.result.chosen]
    assert network.report == winner == network.report
    assert network.report.model_dump() == winner.model_dump()
    assert len(DisplayFormatter().format(network.report)[0]["text/plain"]) < 200
    page = network.report()
    assert page == network.path.with_suffix(".html")
    assert {MARKUP, "Provenance"} <= set(Elements(page.read_text()).texts)
    with pytest.raises(tinymlaas.UsageError, match=r"name a FILE\.html"):
        network.report("report.pdf")


def test_the_report_of_objects_has_a_call_that_gives_the_same_module(network, home, monkeypatch):
    page = network.report().read_text()
    assert f"on {network.report.coverage.inputs} test inputs" in page
    call = html.unescape(re.findall("<pre>(.*)", page.partition('id="reproduce"')[2])[0])
    (again := home.home / "again").mkdir()
    monkeypatch.chdir(again)
    module = eval(call, {"tinymlaas": tinymlaas, "model": make_network(), "calibration": FRAME})
    assert module.path.read_bytes() == network.path.read_bytes()


@pytest.mark.wide("scaler")
@pytest.mark.parametrize("by_column", [False, True], ids=["scaler", "columns"])
def test_the_layers_of_a_pipeline_have_the_names_of_its_steps(by_column, tmp_path):
    scale = preprocessing.StandardScaler()
    if by_column:
        scale = compose.make_column_transformer((scale, ["speed", "load"]), remainder="passthrough")
    steps = pipeline.Pipeline([("scale", scale), ("fit", linear_model.Ridge())])
    module = tinymlaas.compile(steps.fit(FRAME, SCORES[:, 0]), M4, tmp_path, **NATIVE)
    rows = [line.split() for line in module.summary().partition("\nlayer ")[2].splitlines()[1:]]
    names = {operator: name for name, operator, *_ in rows}
    assert (names["Sub"], names["MatMul"]) == ("scale", "fit")


def test_export_writes_what_the_command_writes(network, home, tmp_path):
    ours = Path(network.export("arduino", tmp_path / "python", version="2.0.0").path)
    home("export", network.path, "--as", "arduino", "--version", "2.0.0", "-o", tmp_path)
    assert ours.read_bytes() == (tmp_path / ours.name).read_bytes()
    readme = Path(network.export("cmake", tmp_path).path, "README.md").read_text()
    assert "and clang may give much slower code than gcc did" in readme
    with pytest.raises(tinymlaas.UsageError, match="no export format 'make'"):
        network.export("make")


def copy_module(module: tinymlaas.CompiledModel, folder: Path) -> Path:
    for file in module.path.parent.glob(f"{module.path.name}*"):
        shutil.copy(file, folder)
    return folder / module.path.name


def test_a_loaded_module_displays_predicts_and_exports_as_it_did(network, tmp_path, monkeypatch):
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path / "empty"))
    loaded = tinymlaas.load(str(copy_module(network, tmp_path)))

    with pytest.warns(UserWarning, match="in this order: speed, load, heat"):
        answers = loaded.predict(REORDERED[CLEAR])
    assert answers.tolist() == CLASSES[SCORES.argmax(1)][CLEAR].tolist()
    same = {"flash_bytes", "ram_bytes", "regions", "status", "quantised", "module_digest"}
    assert loaded.report.model_dump(include=same) == network.report.model_dump(include=same)
    assert loaded.report.cycles == pytest.approx(network.report.cycles, rel=0.05)
    shown, _ = DisplayFormatter().format(pickle.loads(pickle.dumps(loaded)))
    assert f"yes, on {M4}" in shown["text/html"]
    assert "verified bit for bit" in shown["text/plain"]
    assert "number types of your model file" not in shown["text/plain"]
    assert "not measured" not in shown["text/plain"], "only its job knows"
    exports = loaded.export("arduino"), network.export("arduino", tmp_path / "before")
    assert Path(exports[0].path).read_bytes() == Path(exports[1].path).read_bytes()
    with pytest.raises(tinymlaas.UsageError, match="the report needs the job's results"):
        loaded.report()


def test_load_takes_the_time_from_the_board_that_is_given(network):
    slower = tinymlaas.load(network.path, board="nucleo-f401re")
    assert "at 84 MHz" in slower.summary()
    assert slower.report.milliseconds > network.report.milliseconds
    with pytest.raises(tinymlaas.UsageError, match="rpi-pico has a cortex-m0"):
        tinymlaas.load(network.path, board="rpi-pico")


def test_load_refuses_a_module_that_no_trusted_key_has_signed(network, home, tmp_path, monkeypatch):
    path, key = copy_module(network, tmp_path), home.home / ".config/tinymlaas/development.pub"
    monkeypatch.setenv("TINYMLAAS_KEYS", str(tmp_path / "no-keys"))
    with pytest.raises(tinymlaas.Rejection, match="`key`"):
        tinymlaas.load(path)
    (tmp_path / "other.pub").write_bytes(LocalSigner.generate().public_key.pem)
    with pytest.raises(tinymlaas.VerificationError, match="signed"):
        tinymlaas.load(path, key=tmp_path / "other.pub")
    assert tinymlaas.load(path, key=str(key)).report.checked

    path.write_bytes(path.read_bytes().replace(b"net_invoke", b"net_invokE", 1))
    with pytest.raises(tinymlaas.VerificationError, match="differs"):
        tinymlaas.load(path, key=key)
    path.with_name(network.provenance.name).unlink()
    with pytest.raises(tinymlaas.VerificationError, match="not signed"):
        tinymlaas.load(path, key=key)


@pytest.mark.parametrize(
    ("given", "message"),
    [(b"PK", "`path` is a file's path"), ("absent.zip", "absent.zip"), (__file__, "not a module")],
    ids=["bytes", "absent", "other"],
)
def test_load_refuses_what_is_no_module(given, message):
    with pytest.raises(tinymlaas.UsageError, match=message):
        tinymlaas.load(given)


def test_a_job_gives_the_same_object_as_compile(network, tmp_path):
    options = {"int8": True, "calibration": FRAME, "classes": list(CLASSES), "accept_loss": True}
    with tinymlaas.Client.local() as client:
        module = client.submit(make_network(), M4, name="net", **options, **NATIVE).load(tmp_path)
        with pytest.raises(tinymlaas.NoModule, match="rejected"):
            client.submit(b"no model", M4).load(tmp_path)
    assert module.report.cycles == network.report.cycles
    assert module.result.quantisation.activations == "int8"
    assert module.predict(X[CLEAR]).tolist() == CLASSES[SCORES.argmax(1)][CLEAR].tolist()
    assert MARKUP in Elements(module.report().read_text()).texts


@pytest.mark.wide("text")
@pytest.mark.parametrize(
    ("model", "y"),
    [
        (tree.DecisionTreeClassifier(), np.array(["ok", "worn"])[SCORES.argmax(1)]),
        (tree.DecisionTreeClassifier(), np.array([-1, 7])[SCORES.argmax(1)]),
        (tree.DecisionTreeClassifier(), SCORES[:, 0] > 0),
        (linear_model.Ridge(), 1000 + 50 * SCORES[:, 0]),
        (linear_model.Ridge(), 50 * SCORES),
    ],
    ids=["text", "numbers", "booleans", "regression", "two-targets"],
)
def test_predict_equals_the_estimators_even_after_the_file_is_gone(model, y, tmp_path):
    module = tinymlaas.compile(model.fit(FRAME, y), "host", tmp_path, **NATIVE)
    module.path.unlink()
    expected, module = model.predict(FRAME), pickle.loads(pickle.dumps(module))
    found = module.predict(REORDERED), module.predict(REORDERED.iloc[5])
    assert found[0].shape == expected.shape
    if expected.dtype.kind == "f":
        assert found[0] == pytest.approx(expected, abs=1e-2)
        assert found[1] == pytest.approx(expected[5], abs=1e-2)
    else:
        assert (found[0].tolist(), found[1]) == (expected.tolist(), expected[5])


def test_a_model_that_is_too_large_is_rejected_with_next_steps(tmp_path):
    large = make_network(np.random.default_rng(0).normal(size=(64, 32)).astype(np.float32))
    with pytest.raises(tinymlaas.Rejection) as raised:
        tinymlaas.compile(large, M4, tmp_path, flash_size="4k", **NATIVE)
    cause, *_, way, boards = raised.value._render_traceback_()
    assert cause.startswith(f"Rejection: the model misses {M4} by ")
    assert re.search(r'it fits on .*: give board="nucleo-', way)
    assert "'tinymlaas fit MODEL'" in boards
    assert raised.value.__notes__ == list(raised.value.hints)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("on_terminal", "argument", "is_shown"),
    [(True, "None", True), (True, "False", False), (False, "None", False)],
)
def test_progress_is_shown_only_on_a_terminal(on_terminal, argument, is_shown, cli):
    (cli.home / "net.onnx").write_bytes(make_network())
    call = f"tinymlaas.compile('net.onnx', 'host', compiler='native', progress={argument})"
    read, write = pty.openpty() if on_terminal else os.pipe()
    with subprocess.Popen(
        [sys.executable, "-c", f"import tinymlaas; print({call})"],
        cwd=cli.home,
        env=cli.environment | {"TERM": "xterm"},
        stdout=subprocess.PIPE,
        stderr=write,
    ) as program:
        os.close(write)
        shown = b""
        try:
            while part := os.read(read, 4096):
                shown += part
        except OSError:  # how a terminal says that its other end is closed
            pass
        os.close(read)
        (line,) = program.stdout.readlines()
    assert line.startswith(b"<CompiledModel net-host.zip; verified; ")
    assert b"candidates" in shown if is_shown else shown == b""
