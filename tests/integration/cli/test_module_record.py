"""A module and its provenance say all that it means, and lead back to the user's files."""

from __future__ import annotations

import shutil
import warnings
import zipfile
from pathlib import Path

import numpy as np
import pytest

import tinymlaas
from tests.integration.cli.large_models import with_fitted_classes
from tests.support.cli.recorded_modules import (
    INT8,
    MOVED,
    NAMES,
    W,
    X,
    compile_module,
    record_of,
    succeed,
    write_files,
    write_forest,
)
from tests.support.cli.runner import Cli, Ran
from tests.support.compiler.onnx_networks import Net
from tests.support.compression.networks import wave_classifier, waves
from tests.support.models.tflite.unusual_files import signed
from tinymlaas.contract.codes import Code
from tinymlaas.contract.digest import sha256
from tinymlaas.module import image

QUICK = ("--board", "nucleo-f446re", "--compiler", "native/portable", "--first")


def send_away(cli: Cli, module: Path) -> tuple[Path, dict[str, str]]:
    """Copy the two files to an empty folder; return the copy, and variables for an empty store."""
    (cli.home / "sent").mkdir()
    shutil.copy(f"{module}.intoto.jsonl", cli.home / "sent")
    return Path(shutil.copy(module, cli.home / "sent")), {"TINYMLAAS_STORE": str(cli.home / "new")}


def classes_of(ran: Ran) -> list[int]:
    return np.reshape(succeed(ran).json["outputs"], (-1, 3)).argmax(1).tolist()


def list_codes(ran: Ran) -> list[str]:
    return [entry["code"] for entry in ran.json.get("codes", ())]


RIGHT = (X[:20] @ W[:, :3]).argmax(1).tolist()


def test_a_copied_module_knows_its_columns_and_one_without_them_says_so(cli: Cli) -> None:
    write_files(cli.home)
    plain = compile_module(cli, "net.onnx", *QUICK, "-o", "plain")
    assert Code.READ_BY_POSITION.code in list_codes(cli("run", plain, "later.csv", "--json"))
    done = succeed(cli("compile", "net.onnx", *QUICK, "--data", "fit.csv", "--json")).json
    winner, module = done["candidates"][done["chosen"]], cli.home / done["module"]
    assert (winner["cached"], winner["built_digest"]) == (True, sha256(plain.read_bytes()))
    assert winner["module_digest"] == sha256(module.read_bytes())
    copy, empty = send_away(cli, module)
    ran = cli("run", copy, "later.csv", "--json", **empty)
    assert (classes_of(ran), Code.READ_BY_POSITION.code in list_codes(ran)) == (RIGHT, False)


# The outputs of net.onnx, the arguments, and the facts that the record must have.
CASES = {
    "int8, classes": (3, ("net.onnx", *INT8, "--labels", "a,b,c"), "classes from_float headings"),
    "logit, clock": (
        1,
        ("net.onnx", "--labels", "no,yes", "--meaning", "logits", "--clock", "16MHz"),
        "logit task meanings board",
    ),
    "columns": (3, ("net.onnx", "--columns", ",".join(NAMES)), "sensor"),
    "anomaly": (4, ("net.onnx", *INT8, "--anomaly-score"), "anomaly_threshold meanings headings"),
    "tflite": (3, ("net.tflite", "--data", "fit.csv"), "from_float headings"),
    "pickle": (3, ("net.pkl", "--data", "fit.csv"), "classes export headings origin"),
    "keras": (3, ("net.keras", "--data", "fit.csv"), "export headings"),
    "pytorch": (3, ("net.pt2", "--data", "fit.csv"), "export headings origin"),
}


def write_model(cli: Cli, name: str) -> None:
    if name == "net.pkl":
        write_forest(cli.home)
    elif name == "net.tflite":
        succeed(cli("quantize", "net.onnx", *INT8[:2], "--accept-loss", "-o", name))
    elif name == "net.keras":
        keras = pytest.importorskip("keras")
        model = keras.Sequential([keras.Input((4,)), keras.layers.Dense(3, use_bias=False)])
        model.set_weights([W[:, :3]])
        model.save(cli.home / name)
    elif name == "net.pt2":
        torch = pytest.importorskip("torch")
        torch.manual_seed(0)
        program = torch.export.export(torch.nn.Linear(4, 3).eval(), (torch.zeros(1, 4),))
        torch.export.save(program, cli.home / name)


def use_module(cli: Cli, module: Path, samples: str, **more: str) -> list[object]:
    """Return what `run`, `export`, `image` and `harness` make of a module."""
    run = cli.run_unforked if more else cli  # a copy's files are compared with the original's
    out = module.parent / "made"
    ran = succeed(cli("run", module, samples, "--json", **more)).json
    succeed(run("export", module, "--as", "cmake", "-o", out, **more))
    succeed(run("harness", module, "-o", out / "harness", **more))
    succeed(cli("image", module, "--version", "1", "-o", module.parent / "m.tmi", **more))
    made = image.decode((module.parent / "m.tmi").read_bytes())
    files = {p.relative_to(out): p.read_bytes() for p in out.rglob("*") if p.is_file()}
    return [ran, files, made.meaning, made.task]


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
@pytest.mark.exhaustive(every=3)
def test_two_files_and_an_empty_store_give_what_the_module_gave_in_place(
    cli: Cli, case: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    outputs, arguments, facts = CASES[case]
    write_files(cli.home, outputs)
    write_model(cli, arguments[0])
    module = compile_module(cli, *arguments, *QUICK, "-o", "out")
    assert len(list(module.parent.iterdir())) == 2
    assert set(facts.split()) <= set(record_of(module))
    copy, empty = send_away(cli, module)
    used = use_module(cli, copy, "later.csv", **empty)
    assert used == use_module(cli, module, "later.csv")
    if {"headings", "sensor"} & set(facts.split()):
        straight = cli("run", copy, "fit.csv", "--limit", "20", "--json", **empty)
        assert used[0]["outputs"] == succeed(straight).json["outputs"]
    for name, value in (cli.environment | empty).items():
        monkeypatch.setenv(name, value)
    later = cli.home / "later.csv"
    with warnings.catch_warnings(action="ignore"):  # they say which columns were used
        answers = [tinymlaas.load(each).predict(later) for each in (copy, module)]
    assert np.array_equal(*answers)
    given = INT8[:2] if "--calibration" in arguments else ()
    rebuilt = succeed(
        cli.run_unforked("rebuild", copy, "--model", arguments[0], *given, "--json", **empty)
    )
    assert rebuilt.json.get("repeated") == (["quantised"] if given else None)
    found = succeed(cli("affected", "--from", arguments[0], "--local", "--json")).json["modules"]
    assert sha256(module.read_bytes()) in [each["digest"] for each in found]


@pytest.mark.slow
@pytest.mark.parametrize("more", [(), ("--calibration", "x.npz", "--int8", "--accept-loss")])
def test_a_signatures_names_and_the_shapes_reach_the_header(cli: Cli, more: tuple) -> None:
    (cli.home / "net.tflite").write_bytes(signed(train="ADD", infer="MUL"))
    np.savez(cli.home / "x.npz", x=X)
    module = compile_module(cli, "net.tflite", *QUICK, "--signature", "infer", *more)
    header = zipfile.ZipFile(module).read("include/net.h").decode().splitlines()
    macros = ("INPUT_INDEX_A 0", "OUTPUT_INDEX_Y 0", "INPUT0_RANK 2u", "INPUT0_DIM1 4u")
    assert {f"#define NET_{each}" for each in macros} <= set(header)


@pytest.mark.slow
def test_a_frame_of_integers_gives_its_headings_too(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    import pandas as pd

    for name in ("KEYS", "STORE"):
        monkeypatch.setenv(f"TINYMLAAS_{name}", str(cli.home / name))
    write_files(cli.home)
    frame = pd.DataFrame((100 * X[:20]).astype(np.int16), columns=NAMES)  # packed as an array
    quick = {"compiler": "native/portable", "first": True, "progress": False}
    plain = tinymlaas.compile(cli.home / "net.onnx", QUICK[1], cli.home, **quick)
    with pytest.warns(UserWarning, match="read by position: temp, flow"):
        expected = plain.predict(frame)
    module = tinymlaas.compile(cli.home / "net.onnx", QUICK[1], cli.home, data=frame, **quick)
    assert np.array_equal(module.predict(frame[NAMES[MOVED]]), expected)


@pytest.mark.slow
def test_a_copied_stream_keeps_its_rate_and_its_detector(cli: Cli) -> None:
    (cli.home / "net.onnx").write_bytes(wave_classifier())
    np.savez(cli.home / "x.npz", x=waves(4, 1)[0])
    stream = ("--stream", "8", "--rate", "100", "--detector", "threshold=0.6,smooth=2")
    module = compile_module(cli, "net.onnx", *QUICK, *stream, "--meaning", "probabilities")
    record = record_of(module)
    assert (record["sensor"]["rate"], record["detector"]["smooth"]) == (100, 2)
    copy, empty = send_away(cli, module)
    assert use_module(cli, copy, "x.npz", **empty) == use_module(cli, module, "x.npz")
    succeed(cli.run_unforked("rebuild", copy, "--model", "net.onnx", **empty))


@pytest.mark.slow
def test_a_quantised_module_is_audited_from_the_users_files(cli: Cli) -> None:
    write_files(cli.home)
    module = compile_module(cli, "net.onnx", *QUICK, *INT8)
    copy, empty = send_away(cli, module)
    assert "began at the quantised model" in succeed(cli.run_unforked("rebuild", module)).err
    for files, said in (
        (("--model", "net.onnx"), "give --model MODEL --calibration CALIBRATION"),
        (("--model", "net.onnx", "--calibration", "later.csv"), "later.csv is not the file"),
        (("--model", "later.csv", *INT8[:2]), "later.csv is not the model"),
    ):
        refused = cli("rebuild", copy, *files, **empty)
        assert (refused.status, said in refused.err) == (2, True), refused.err
    made = succeed(
        cli.run_unforked("evidence", copy, "--model", "net.onnx", *INT8[:2], "--json", **empty)
    ).json
    assert (made["rebuild"]["outcome"], made["rebuild"]["reasons"]) == ("passed", [])
    for file, count in (("fit.csv", 1), ("net.onnx", 1), ("later.csv", 0)):
        found = succeed(cli("affected", "--from", file, "--local", "--json")).json["modules"]
        assert [each["digest"] for each in found] == [sha256(module.read_bytes())] * count


@pytest.mark.slow
@pytest.mark.parametrize("step", ["compressed", "distilled"])
def test_a_compressed_module_is_rebuilt_from_the_users_files(cli: Cli, step: str) -> None:
    labels = (X @ W[:, :3]).argmax(1)
    for name, width in (("net.onnx", 128), ("small.onnx", 8)):
        net = Net(1, 4)  # without an axis of time, for which new networks would be trained too
        hidden = net("Relu", net.dense("x", width, 4))
        (cli.home / name).write_bytes(with_fitted_classes(net, hidden, X, labels))
    np.savez(cli.home / "fit.npz", x=X[:200])
    np.savez(cli.home / "check.npz", x=X[200:], labels=labels[200:])
    files = ("--calibration", "fit.npz", "--data", "check.npz")
    files += ("--student", "small.onnx") * (step == "distilled")
    goal = () if step == "distilled" else ("--fastest",)
    module = compile_module(cli, "net.onnx", *QUICK[:4], *files, "--max-loss", "20%", *goal)
    (made,) = record_of(module)["origin"]["steps"]
    assert made["kind"] == step
    copy, empty = send_away(cli, module)
    rebuilt = succeed(
        cli.run_unforked("rebuild", copy, "--model", "net.onnx", *files, "--json", **empty)
    )
    assert rebuilt.json["repeated"] == [step]
    assert "is not the model" in cli("rebuild", copy, "--model", "small.onnx", **empty).err
    other_student = cli("rebuild", module, "--student", "net.onnx")
    assert (other_student.status, "net.onnx" in other_student.err) == (2, True)
