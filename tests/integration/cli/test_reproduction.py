"""For each option that changes a module, the report's command and `rebuild` give the same bytes."""

from __future__ import annotations

import html
import re
import shlex
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from tests.fuzz.graphs.raw_detectors import draw_raw_detector
from tests.support.cli.autoencoders import autoencoder, normal
from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.stream.networks import recurrent_cell
from tests.support.detection import FEATURES, tone_model
from tests.support.models.tflite.unusual_files import signed
from tinymlaas.contract.requests.options import OPTIONS, flag

ONE_BUILD = "--board nucleo-l4r5zi --compiler native --option objective=latency"


def classifier(batch: int | str = 1, width: int = 256) -> bytes:
    net = Net(batch, 24)
    return net.model(net.dense(net("Relu", net.dense("x", width, 24)), 2, width))


def filter_of_three_channels() -> bytes:
    net = Net(1, 3, 12)
    return net.model(net("Relu", net.conv("x", 4, 3, 3)))


# The model, and the arguments of `compile`. An order keeps no path, and no space in a file's name.
CASES: dict[str, tuple[Callable[[], bytes], str]] = {
    "int16": (
        classifier,
        f"'my net.onnx' {ONE_BUILD} --name pump --calibration 'in/my samples.npz' --int8 "
        "--activations int16x8 --accept-loss --labels in/names.txt --labels-encoding cp1251",
    ),
    "detector": (
        tone_model,
        f"net.onnx {ONE_BUILD} --features in/tones.toml --stream 2 --labels other,low,high "
        "--detector threshold=0.4,smooth=3,ignore=other --meaning probabilities",
    ),
    "sensor": (
        filter_of_three_channels,
        f"net.onnx {ONE_BUILD} --stream 2 --time-axis 2 --rate 62.5 --columns z,y,x "
        "--label-column state --group-column 1",
    ),
    "state": (recurrent_cell().graph.file, f"net.tflite {ONE_BUILD} --state 1=0"),
    "signature": (
        lambda: signed(train="ADD", infer="MUL"),
        f"net.tflite {ONE_BUILD} --signature infer",
    ),
    "shape": (lambda: classifier("batch"), f"net.onnx {ONE_BUILD} --shape x=2,24 --int8-weights"),
    "anomaly": (
        autoencoder,
        f"net.onnx {ONE_BUILD} --calibration 'in/my samples.npz' --anomaly-score",
    ),
    "core": (
        classifier,
        "net.onnx --board cortex-m4 --clock 80MHz --flash-size 100k --ram-size 20k "
        "--compiler native --objective flash=2,ram=1 --max-ram 8k",
    ),
    "section": (
        classifier,
        f"net.onnx {ONE_BUILD} --weights-section .qspi --box-layout yolov8 --leave-out-classes "
        "--average-channels",
    ),
    "heads": (lambda: draw_raw_detector(0).file, f"net.onnx {ONE_BUILD} --heads in/heads.toml"),
    "updatable": (classifier, f"net.onnx {ONE_BUILD} --updatable --capacity 8k"),
    "student": (
        classifier,
        f"net.onnx {ONE_BUILD} --calibration 'in/my samples.npz' --max-loss 20% "
        "--max-flash 8k --student in/small.onnx",
    ),
}
QUICK = ("int16", "section")


def test_every_option_that_changes_a_module_has_a_case() -> None:
    used = {word for _, arguments in CASES.values() for word in shlex.split(arguments)}
    wanted = {flag(name) for name, option in OPTIONS.items() if option.changes_module}
    assert wanted - used == set(), "add these to CASES"


@pytest.mark.parametrize(
    "case", [pytest.param(each, marks=[] if each in QUICK else pytest.mark.slow) for each in CASES]
)
def test_the_reports_command_and_rebuild_give_the_same_module(cli: Cli, case: str) -> None:
    model, arguments = CASES[case][0](), shlex.split(CASES[case][1])
    (cli.home / arguments[0]).write_bytes(model)
    (inputs := cli.home / "in").mkdir()
    np.savez(inputs / "my samples.npz", x=normal(1000 if "--max-loss" in arguments else 40))
    (inputs / "small.onnx").write_bytes(classifier(width=16))
    (inputs / "names.txt").write_text("да\nнет\n", "cp1251")
    (inputs / "tones.toml").write_text(FEATURES)
    (inputs / "heads.toml").write_text(draw_raw_detector(0).toml)
    first = cli.run_unforked("compile", *arguments, "--report", "report.html", "--json")
    assert first.status == 0, first.out
    module = Path(first.json["module"])

    section = (cli.home / "report.html").read_text().partition('id="reproduce"')[2]
    command = shlex.split(html.unescape(re.findall("<pre>([^<\n]*)", section)[0]))
    again = cli(*command[1:], "-o", "again", TINYMLAAS_STORE=str(cli.home / "empty store"))
    assert again.status == 0, again.err
    assert (cli.home / "again" / module.name).read_bytes() == (cli.home / module).read_bytes()

    rebuilt = cli("rebuild", module, "--json")
    assert rebuilt.json["identical"], rebuilt.out
