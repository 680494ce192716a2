"""Layers whose 32-bit sums could overflow, in `compile`, new weights and `recheck`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from tests.fuzz.graphs.extreme_sums import draw_network
from tests.support.cli.retraining import compile_module, make_image, predict, run_firmware
from tests.support.compiler.onnx_networks import Net, quantised
from tests.support.compiler.operators.well_formed import biased
from tests.support.optional import needs
from tinymlaas.client.audit import affected, recheck
from tinymlaas.contract.progress import Silent
from tinymlaas.module.record import encode_record, read_record
from tinymlaas.storage.directory import DirectoryStore


def test_a_tflite_file_that_can_overflow_gets_a_warning(cli):
    (cli.home / "net.tflite").write_bytes(biased(2**31 - 100, 0).to_bytes())
    assert "overflow a 32-bit sum (operator 0" in " ".join(cli("inspect", "net.tflite").err.split())


def write_models(folder: Path) -> tuple[bytes, np.ndarray]:
    """Write two quantised trainings; return the float one with dead channels, and its inputs."""
    n = Net(1, 256)
    (folder / "healthy.onnx").write_bytes(quantised(n.model(n.dense("x", 8, 256))))
    model, x = draw_network(np.random.default_rng(0), "dense")
    (folder / "dead.onnx").write_bytes(quantised(model, calibration=x))
    return model, np.concatenate(x)


@pytest.mark.slow
def test_new_weights_with_nearly_dead_channels_are_right_at_the_ends_of_their_sums(cli):
    model, x = write_models(cli.home)
    module = compile_module(cli, "healthy.onnx", "--labels=a,b,c,d,e,f,g,h")
    make_image(cli, "dead.onnx", module)
    assert np.abs(run_firmware(module, x)[1] - predict(model, x)).max() < 0.2


@pytest.mark.slow
def test_recheck_finds_an_overflow_only_in_a_module_from_before_the_bounds(cli, monkeypatch):
    write_models(cli.home)
    for name in ("healthy", "dead"):
        options = ("--board=host", "--compiler=native", "--option=objective=latency")
        assert cli("compile", f"{name}.onnx", *options).status == 0
    report = cli("recheck", "--json").json
    assert {each["finding"] for each in report["modules"]} == {"right"}

    def read_as_earlier(data: bytes, read=recheck.read_archive):
        archive = read(data)
        record = read_record(archive).model_copy(update={"bounded_sums": False})
        return replace(archive, members={**archive.members, **encode_record(record)})

    monkeypatch.setattr(recheck, "read_archive", read_as_earlier)
    store = DirectoryStore(Path(report["store"]))
    modules = affected.search(store, "", "", "", "").modules
    found = {x.module.name: x for x in recheck.recheck(store, modules, cli.home, Silent())}
    assert (found["healthy"].finding, found["dead"].finding) == ("right", "wrong")
    assert "overflow its 32-bit sums" in found["dead"].reasons[0]


@pytest.mark.slow
def test_emx_is_right_with_huge_biases_but_claims_no_bounds(cli):
    needs("emx_onnx_cgen", "emx")
    model, x = draw_network(np.random.default_rng(0), "pointwise")
    (cli.home / "net.onnx").write_bytes(quantised(model, "QOperator", "QUInt8", calibration=x))
    np.savez(cli.home / "extremes.npz", x=np.concatenate(x))
    options = ("--board=host", "--compiler=emx", "--data=extremes.npz", "--json")
    built = cli("compile", "net.onnx", *options)
    assert built.status == 0, built.err
    archive = recheck.read_archive((cli.home / built.json["module"]).read_bytes())
    assert not read_record(archive).bounded_sums
    found = cli("recheck", "--json").json["modules"]
    assert {each["finding"] for each in found} == {"right"}
    assert all("only our compiler rules that out" in each["reasons"][-1] for each in found)
