"""Bad input: a one-line reason, exit status 2, and nothing left behind."""

import re
from pathlib import Path

import jsonschema
import numpy as np
import pytest
from onnx import numpy_helper

from tests.support.cli.models import BAD, small_onnx, write
from tests.support.cli.runner import Cli
from tinymlaas.contract.results.report import CompileResult

BOARD = "microbit"  # 256 KiB of flash, so that large.onnx cannot fit


@pytest.mark.parametrize("name", BAD)
def test_bad_model_is_rejected_in_one_line(cli: Cli, tmp_path: Path, name: str) -> None:
    make, reason = BAD[name]
    model = write(tmp_path, name, make())
    out = tmp_path / "out"
    ran = cli("compile", model, "--board", BOARD, "-o", out, "--json")
    assert ran.status == 2, ran.err
    jsonschema.validate(ran.json, CompileResult.model_json_schema())
    assert ran.json["status"] == "rejected"
    # A rejection for memory first says by how much the model misses the board.
    assert len(ran.lines) == (2 if name == "large.onnx" else 1), ran.err
    assert all(reason in line for line in ran.lines)
    assert ran.json["reasons"] == [line.partition(": ")[2] for line in ran.lines]
    assert not list(out.glob("*")) if out.exists() else True


@pytest.mark.parametrize("name", ["empty.onnx", "truncated.tflite", "external.onnx"])
def test_inspect_rejects_a_bad_model(cli: Cli, tmp_path: Path, name: str) -> None:
    ran = cli("inspect", write(tmp_path, name, BAD[name][0]()))
    assert (ran.status, ran.out) == (2, "")
    assert len(ran.lines) == 1


def test_missing_model_file_is_reported(cli: Cli) -> None:
    ran = cli("compile", "nowhere.onnx", "--board", BOARD, "--json")
    assert ran.status == 2
    assert ran.json["reasons"] == ["there is no file nowhere.onnx. Check the path"]


def test_unknown_board_suggests_the_nearest(cli: Cli, tmp_path: Path) -> None:
    model = write(tmp_path, "m.onnx", small_onnx().SerializeToString())
    ran = cli("compile", model, "--board", "nucleo-l4r5xi")
    assert ran.status == 2
    assert "nucleo-l4r5zi" in ran.lines[0]


def test_unknown_compiler_error_lists_available_compilers(cli: Cli, tmp_path: Path) -> None:
    model = write(tmp_path, "m.onnx", small_onnx().SerializeToString())
    ran = cli("compile", model, "--board", "host", "--compiler", "nonesuch")
    assert ran.status == 2
    assert "tvm" in ran.lines[0]


@pytest.mark.parametrize("shape", ["x", "x=1,a", "x=0,16", "z=1,16"])
def test_invalid_shape_option_is_rejected(cli: Cli, tmp_path: Path, shape: str) -> None:
    model = write(tmp_path, "m.onnx", small_onnx(shape=("N", 16)).SerializeToString())
    ran = cli("compile", model, "--board", "host", "--shape", shape)
    assert ran.status == 2
    assert ran.lines


def test_unwritable_output_path_is_rejected(cli: Cli, tmp_path: Path) -> None:
    model = write(tmp_path, "m.onnx", small_onnx().SerializeToString())
    blocked = write(tmp_path, "file", b"")
    ran = cli("compile", model, "--board", "host", "-o", blocked / "below")
    assert ran.status == 2
    assert "cannot write" in ran.lines[0]


@pytest.mark.parametrize(
    ("arguments", "status"),
    [
        (["compile", "m.onnx", "--json"], 2),
        (["compile", "m.onnx", "--board", "host", "--objective", "speed", "--json"], 2),
        (["inspect", "nowhere.onnx", "--json"], 2),
        (["inspect", "caf\udce9.onnx", "--json"], 2),
        (["inspect", "/dev/zero", "--json"], 2),
        (["verify", ".", "--json"], 2),
        (["run", "nowhere.zip", "data.npz", "--json"], 2),
        (["boards", "show", "nowhere", "--json"], 2),
        (["compilers", "--frobnicate", "--json"], 2),
    ],
)
def test_json_output_is_one_object_for_every_error(
    cli: Cli, arguments: list[str], status: int
) -> None:
    ran = cli(*arguments)
    assert (ran.status, ran.json["status"]) == (status, "rejected")
    assert [line.partition(": ")[2] for line in ran.lines] == ran.json["reasons"]
    assert len(ran.lines) == 1


@pytest.mark.parametrize(
    ("variable", "status"),
    [
        ("TINYMLAAS_STORE", 1),
        ("TINYMLAAS_KEYS", 1),
        ("TINYMLAAS_COMPILERS", 2),
    ],
)
def test_file_in_place_of_a_configured_folder_is_reported(
    cli: Cli, tmp_path: Path, variable: str, status: int
) -> None:
    model = write(tmp_path, "m.onnx", small_onnx().SerializeToString())
    blocked = str(write(tmp_path, "file", b""))
    ran = cli(
        "compile", model, "--compiler", "native", "--board", "host", "--json", **{variable: blocked}
    )
    assert ran.status == status
    assert blocked in ran.json["reasons"][0]
    assert "internal error" not in ran.err


def test_missing_tools_fail_the_compile_with_an_install_hint(cli: Cli, tmp_path: Path) -> None:
    model = write(tmp_path, "m.onnx", small_onnx().SerializeToString())
    ran = cli("compile", model, "--board", "nucleo-l4r5zi", "--json", PATH=str(tmp_path))
    assert (ran.status, ran.json["status"]) == (1, "failed")
    assert any("apt-get install" in reason for reason in ran.json["reasons"])


def test_output_works_on_an_ascii_only_terminal(cli: Cli, tmp_path: Path) -> None:
    model = write(tmp_path, "m.onnx", small_onnx().SerializeToString())
    ran = cli("inspect", model, PYTHONIOENCODING="ascii")
    assert ran.status == 0, ran.err
    assert "1?16 float32" in ran.out


def test_oversized_module_report_shows_sections_against_memory_regions(
    cli: Cli, tmp_path: Path
) -> None:
    """The arena alone just fits the RAM, so no plan can tell: the link decides."""
    weights = numpy_helper.from_array(np.linspace(-1, 1, 48, dtype=np.float32).reshape(12, 4), "w")
    network = small_onnx(shape=(256, 12), operator="LogSoftmax")
    network.graph.initializer[0].CopyFrom(weights)
    model = write(tmp_path, "m.onnx", network.SerializeToString())
    tight = ("--option", "separate-io=off")  # else input and output alone are known to be too large
    one = ("--compiler", "native", "--option", "decompose=off")  # TVM's estimates are the roughest
    ran = cli("compile", model, "--board", BOARD, *one, *tight, "--json")
    assert ran.status == 2
    (candidate,) = ran.json["candidates"]
    assert candidate["status"] == "rejected"
    assert candidate["level"] == "linked"
    arena = next(use for use in candidate["sections"] if use["section"] == ".arena")
    assert arena["bytes"] >= 256 * (12 + 4) * 4
    ram = next(use for use in candidate["regions"] if use["region"] == arena["region"])
    assert ram["used"] > ram["length"]
    assert 0.85 < candidate["estimated_ram_bytes"] / candidate["ram_bytes"] < 1.15


def test_far_too_large_model_is_rejected_before_compiling(cli: Cli, tmp_path: Path) -> None:
    model = write(tmp_path, "m.onnx", small_onnx(shape=(4000, 16)).SerializeToString())
    ran = cli("compile", model, "--board", BOARD, "--json")
    assert ran.status == 2
    told = [c for c in ran.json["candidates"] if c["compiler"] == "native"]
    assert all(c["level"] is None for c in told)
    headline, reason = ran.json["reasons"]
    assert re.fullmatch(
        r"the model misses \S+ by 30\d,\d+ B of RAM .* and has 16,384 B\)", headline
    )
    assert reason == "needs 313 kB RAM of 16 kB (estimated)"


def test_inspect_refuses_the_options_of_a_data_set_for_a_model(cli: Cli, tmp_path: Path) -> None:
    ran = cli("inspect", write(tmp_path, "net.onnx", b"\x08\x08"), "--labels", "a,b", "--table")
    assert ran.status == 2
    assert "not a data set: leave out --labels, --table" in " ".join(ran.err.split())
