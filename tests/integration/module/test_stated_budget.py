"""What a header and an image state about a module whose stack and time depend on its input."""

from __future__ import annotations

import re

import numpy as np
import pytest

from tests.support.cli.runner import Cli
from tests.support.compiler.onnx_networks import Net
from tinymlaas.module import image

ONE_BUILD = ("--compiler", "native", "--option", "objective=latency", "--export", "cmake", "--json")


def compile_sine(cli: Cli, board: str, factor: float) -> tuple[dict, str]:
    """Return the result, and the export's header as one line."""
    net = Net(1, 4)
    (cli.home / "wave.onnx").write_bytes(
        net.model(net("Sin", net("Mul", "x", np.float32([factor]))))
    )
    result = cli("compile", "wave.onnx", "--board", board, *ONE_BUILD).json
    header = (cli.home / "wave-cmake/include/wave.h").read_text()
    return result, re.sub(r"\n \* +", " ", header)


def test_the_stack_covers_an_input_beyond_all_generated_ones(cli: Cli) -> None:
    result, header = compile_sine(cli, "nucleo-f446re", 1e-20)
    stated = int(re.search(r"WAVE_INVOKE_STACK_BYTES (\d+)", header)[1])
    assert f"takes at most {stated} bytes" in header
    np.save(cli.home / "huge.npy", np.full((1, 1, 4), 1e30, "float32"))
    assert 400 < cli("run", result["module"], "huge.npy", "--json").json["stack_bytes"] <= stated
    assert cli("image", result["module"], "-o", "wave.tmi").status == 0
    assert image.decode((cli.home / "wave.tmi").read_bytes()).stack_bytes >= stated


def test_the_longest_call_is_the_slowest_generated_input(cli: Cli) -> None:
    result, header = compile_sine(cli, "nucleo-f446re", 3)
    worst = result["candidates"][result["chosen"]]["worst_case"]
    assert re.search(r"longest call .*?([\d,]+) cycles", header)[1] == f"{worst['cycles']:,}"
    assert f"slowest of {worst['samples']} generated inputs" in header
    assert "depends on the data" in header


@pytest.mark.slow
def test_a_stack_that_was_only_measured_is_called_no_bound(cli: Cli) -> None:
    assert "no bound" in compile_sine(cli, "host", 3)[1]


@pytest.mark.slow
def test_without_a_bound_weights_that_take_more_stack_are_reported(cli: Cli) -> None:
    for name, factor in (("first", 1e-20), ("later", 2.0**20)):
        net = Net(1, 4)
        scaled = net("Mul", "x", np.float32([1, 2, 4, 8]) * np.float32(factor))
        (cli.home / f"{name}.onnx").write_bytes(net.model(net("Sin", scaled)))
    first = cli(
        "compile", "first.onnx", "--board", "esp32-s3", "--updatable", "--first", "--json"
    ).json
    made = cli("image", "later.onnx", "--for", first["module"], "-o", "later.tmi", "--json").json
    (note,) = (each["fields"] for each in made["codes"] if each["code"] == "more-stack")
    assert image.decode((cli.home / "later.tmi").read_bytes()).stack_bytes == note["needed_bytes"]
