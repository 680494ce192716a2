"""``--max-loss`` with the real engine, compilers and simulators."""

import base64
import json
import subprocess
import sys
import zipfile
from pathlib import Path

import numpy as np
import onnx
import pytest

from tests.support.cli.runner import Cli
from tests.support.project.project import DIGITS
from tinymlaas.contract.digest import sha256
from tinymlaas.module.archive import read_archive
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.verify.replay.sources_run import HostLibrary

UNO = ("--board", "arduino-uno")
FILES = ("--calibration", "fit.npz", "--data", "check.npz")


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Cli:
    """Its home has the files of the manual's example."""
    home = tmp_path_factory.mktemp("too_large")
    script = DIGITS.parent / "too_large" / "train.py"
    subprocess.run([sys.executable, script, home], check=True, capture_output=True)
    return Cli(home, caches)


def classes_by_litert(model: bytes, x: np.ndarray) -> np.ndarray:
    from ai_edge_litert.interpreter import Interpreter

    runner = Interpreter(model_content=model)
    runner.allocate_tensors()
    (given,), (taken,) = runner.get_input_details(), runner.get_output_details()
    scale, zero = given["quantization"]
    found = []
    for sample in np.clip(np.rint(x / scale) + zero, -128, 127).astype(np.int8):
        runner.set_tensor(given["index"], sample[None])
        runner.invoke()
        found.append(runner.get_tensor(taken["index"]).argmax())
    return np.array(found)


@pytest.mark.slow
def test_a_network_too_large_for_an_uno_is_made_to_fit(cli: Cli) -> None:
    refused = cli("compile", "large.onnx", *UNO, "--compiler", "native")
    assert refused.status == 2
    assert "--max-loss" in refused.err

    asked = ("compile", "large.onnx", *UNO, *FILES, "--max-loss", "1%", "--compiler", "native")
    ran = cli(*asked, "--json", "--report", "report.html")
    assert ran.status == 0, ran.err
    chosen = ran.json["candidates"][ran.json["chosen"]]
    loss, check = chosen["loss"], np.load(cli.home / "check.npz")
    assert chosen["bit_exact"]
    assert chosen["flash_bytes"] <= 32_768
    assert loss["low"] < loss["value"] <= 0.01
    assert loss["samples"] == len(check["x"])

    module = cli.home / ran.json["module"]
    model = zipfile.ZipFile(module).read("verify/model.tflite")
    right = np.mean(classes_by_litert(model, check["x"]) == check["labels"])
    assert right == pytest.approx(loss["accuracy"], abs=0.003)  # LiteRT rounds a little otherwise
    envelope = json.loads(Path(f"{module}.intoto.jsonl").read_text().splitlines()[0])
    definition = json.loads(base64.b64decode(envelope["payload"]))["predicate"]["buildDefinition"]
    named = {each["name"]: each.get("digest") for each in definition["resolvedDependencies"]}
    assert named["model"] == {"sha256": sha256(model)}
    assert named["compressed-from"] == {"sha256": sha256((cli.home / "large.onnx").read_bytes())}
    original = json.loads(zipfile.ZipFile(module).read("record.json"))["compressed_from"]
    assert named["compressed-from"] == {"sha256": original}
    assert 'id="changes"' in (cli.home / "report.html").read_text()

    rebuilt = cli.run_unforked("rebuild", module, "--json", TINYMLAAS_STORE=str(cli.home / "empty"))
    assert rebuilt.json["identical"], rebuilt.out
    assert rebuilt.json["not_repeated"] == ["compressed"]


@pytest.mark.slow
def test_a_slow_simulator_runs_only_some_samples_of_a_packed_model(cli: Cli) -> None:
    asked = ("compile", "large.onnx", *UNO, *FILES, "--max-loss", "1%", "--compiler", "native")
    found = cli(*asked, "--objective", "flash", "--json").json
    chosen = found["candidates"][found["chosen"]]
    assert chosen["options"]["packing"] == "huffman"
    assert chosen["coverage"]["samples"] < 500
    assert chosen["loss"]["samples"] == 797
    assert any("with the module's C on the machine" in note for note in found["notes"])


def test_loss_limit_met_only_on_fitting_samples_counts_as_missed(cli: Cli) -> None:
    """Fitted to two digits alone, a small model is right about these, and about few others."""
    check = np.load(cli.home / "check.npz")
    two = check["labels"] < 2
    np.savez(cli.home / "two.npz", x=check["x"][two], labels=check["labels"][two])
    np.savez(cli.home / "rest.npz", x=check["x"][~two], labels=check["labels"][~two])
    asked = ("compile", "large.onnx", "--board", "nucleo-l4r5zi", "--compiler", "native", "--json")
    asked += ("--max-flash", "3800", "--calibration", "two.npz", "--data", "rest.npz")
    ran = cli(*asked, "--max-loss", "1%")
    assert (ran.status, ran.json["module"]) == (2, None)
    assert "the nearest is" in ran.json["reasons"][0]
    (nearest,) = [c for c in ran.json["candidates"] if c.get("compression", {}).get("layers")]
    assert nearest["flash_bytes"] <= 3800
    assert nearest["loss"]["value"] > 0.01

    digest = nearest["compression"]["model_digest"]
    (stored,) = (path for path in (cli.home / "store").rglob(f"{digest}*") if path.is_file())
    found = classes_by_litert(stored.read_bytes(), check["x"][two])
    assert np.mean(found == check["labels"][two]) > 0.98


@pytest.mark.slow
def test_a_module_that_fits_is_not_compressed_and_needs_no_labels(cli: Cli) -> None:
    asked = ("compile", "large.onnx", "--board", "nucleo-l4r5zi", "--compiler", "native", "--json")
    ran = cli(*asked, "--calibration", "fit.npz", "--max-loss", "2%")
    assert not any("compression" in each for each in ran.json["candidates"])
    assert ran.json["candidates"][ran.json["chosen"]]["loss"]["measure"] == "disagreement"
    assert any("only 250 samples" in note for note in ran.json["notes"])


def test_a_model_that_stays_float_is_compiled_if_it_fits(cli: Cli) -> None:
    random, real = np.random.default_rng(0), onnx.TensorProto.FLOAT
    kernel = {
        "kernel_type": "RBF",
        "kernel_params": [0.05, 0.0, 3.0],
        "rho": [0.1],
        "n_supports": 8,
    }
    kernel |= {"support_vectors": random.random(512), "coefficients": random.random(8)}
    node = onnx.helper.make_node("SVMRegressor", ["x"], ["y"], domain="ai.onnx.ml", **kernel)
    x, y = (onnx.helper.make_tensor_value_info(n, real, [1, k]) for n, k in (("x", 64), ("y", 1)))
    sets = [onnx.helper.make_opsetid("", 17), onnx.helper.make_opsetid("ai.onnx.ml", 3)]
    graph = onnx.helper.make_graph([node], "svm", [x], [y])
    onnx.save(onnx.helper.make_model(graph, ir_version=8, opset_imports=sets), cli.home / "m.onnx")
    asked = ("compile", "m.onnx", "--board", "nucleo-l4r5zi", "--compiler", "native")
    ran = cli(*asked, "--calibration", "fit.npz", "--max-loss", "0.1%")
    assert ran.status == 0, ran.err
    assert "an error of 0.00% of the output's range on 250 samples" in ran.out

    refused = cli(*asked, "--max-flash", "100")
    assert "more than the 100 allowed" in refused.err
    assert "--max-loss" not in refused.err


@pytest.fixture(scope="module")
def packed_weight_count(cli: Cli) -> int:
    """Write packed.tflite, whose weights have few bits; return how many there are."""
    asked = ("compress", "large.onnx", "--board", "arduino-mega2560", *FILES, "--effort", "0")
    asked += ("--max-flash", "24k", "--max-loss", "20%", "--objective", "flash")
    written = cli(*asked, "-o", "packed.tflite", "--json").json["written"]
    return sum(layer["weights"] for layer in written["layers"])


@pytest.mark.slow
@pytest.mark.parametrize("board", ["arduino-mega2560", "msp-exp430fr5994", "rpi-pico"])
def test_packed_weights_on_small_cores(cli: Cli, packed_weight_count: int, board: str) -> None:
    asked = ("compile", "packed.tflite", "--board", board, "--compiler", "native", "--first")
    ran = cli(*asked, "--option", "packing=huffman", "--option", "objective=flash", "--json")
    assert ran.status == 0, ran.out
    chosen = ran.json["candidates"][ran.json["chosen"]]
    assert chosen["bit_exact"]
    assert packed_weight_count > chosen["flash_bytes"]

    # Its C gives the same bytes here, which is how many samples are measured.
    archive = read_archive((cli.home / ran.json["module"]).read_bytes())
    golden = decode_golden(archive.members)
    here = HostLibrary.of(archive).run(
        split_samples(golden.inputs, golden.samples), cli.home / "cache"
    )
    assert np.array_equal([outputs[0] for outputs in here.outputs], golden.outputs[0])
