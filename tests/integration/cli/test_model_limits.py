"""Linux boards, the host and GPUs take models that other boards refuse before any long work."""

from __future__ import annotations

import numpy as np
import pytest

from tests.integration.cli.large_models import by_onnxruntime, long_convolution
from tests.support.cli.runner import Cli, Ran
from tests.support.compiler.onnx_networks import Net
from tinymlaas import Client, Rejection
from tinymlaas.contract.codes import Code, code_of

MIB = 1 << 20
SMALL = ("--board", "nucleo-l4r5zi")


def write_sparse_file(cli: Cli, name: str, size: int) -> None:
    with (cli.home / name).open("wb") as file:
        file.truncate(size)


def assert_refused(ran: Ran, code: Code) -> None:
    assert ran.status == 2, ran.err
    assert code.code in [entry["code"] for entry in ran.json["codes"]], ran.err
    assert not ran.json.get("candidates")


@pytest.mark.parametrize(
    ("command", "mebibytes", "code"),
    [
        (("compile", *SMALL), 64, Code.NEEDS_LARGE_BOARD),
        (("compile", *SMALL), 256, Code.MODEL_TOO_LARGE),
        (("compile", "--board", "gpu"), 256, Code.MODEL_TOO_LARGE),
    ],
)
def test_a_file_is_refused_before_it_is_converted(cli: Cli, command, mebibytes, code) -> None:
    write_sparse_file(cli, "net.pkl", mebibytes * MIB + 1)
    assert_refused(cli(*command, "net.pkl", "--json"), code)


def test_a_model_in_memory_has_the_limit_of_its_board(monkeypatch, tmp_path) -> None:
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path))
    with Client.local() as client, pytest.raises(Rejection) as refusal:
        client.submit(bytes(64 * MIB + 1), board="wasm")
    assert code_of(refusal.value.reasons[0]) == Code.NEEDS_LARGE_BOARD.code


@pytest.mark.parametrize("form", [("--int8", "--calibration", "fit.npz"), ("--int8-weights",)])
def test_a_small_board_refuses_much_work_before_quantising(cli: Cli, form) -> None:
    (cli.home / "net.onnx").write_bytes(long_convolution(6))
    np.savez(cli.home / "fit.npz", x=np.ones((1, 1, 300, 1000), np.float32))
    ran = cli("compile", "net.onnx", *SMALL, *form, "--json")
    assert_refused(ran, Code.NEEDS_LARGE_BOARD)
    assert "quantise: done" not in ran.err


@pytest.mark.parametrize("form", [(), ("--int8",)])
def test_fit_names_the_boards_that_take_much_work(cli: Cli, form) -> None:
    (cli.home / "net.onnx").write_bytes(long_convolution(6))
    assert_refused(cli("fit", "net.onnx", *form, "--json"), Code.NEEDS_LARGE_BOARD)


@pytest.mark.slow
def test_the_host_takes_a_file_that_needs_an_archive_of_over_256_mib(cli: Cli) -> None:
    net = Net(1, 3000)
    layer = "x"
    for _ in range(4):
        layer = net("Relu", net.dense(layer, 3000, 3000))
    model = net.model(layer)
    (cli.home / "net.onnx").write_bytes(model)
    ran = cli("compile", "net.onnx", "--board", "host", "--json")
    assert ran.json["candidates"][ran.json["chosen"]]["status"] == "verified", ran.err
    assert (cli.home / "net-host.zip").stat().st_size > 256 * MIB
    samples = np.random.default_rng(0).normal(size=(2, 3000)).astype(np.float32)
    np.savez(cli.home / "test.npz", x=samples)
    outputs = cli("run", "net-host.zip", "test.npz", "--json").json["outputs"]
    expected = by_onnxruntime(model, samples)
    np.testing.assert_allclose(np.reshape(outputs, expected.shape), expected, atol=1e-4)
