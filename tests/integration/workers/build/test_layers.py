"""Where a module's numbers part from the reference's: a wrong layer is named, and only that."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from tests.support.cli.runner import Cli
from tests.support.models import mlperf
from tests.support.workers.build.in_process import InThisProcess
from tests.support.workers.build.networks import BOARD, build_with, five_layers
from tinymlaas.compiler import pipeline
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.module.manifest import Layers
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.module.archive import read_archive
from tinymlaas.storage import keys
from tinymlaas.workers.build.verification import layer_batches
from tinymlaas.workers.compilers.interface import CompilerOutput

Planting = Callable[[str], None]


@pytest.fixture
def plant(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Make one layer's multiplier wrong, as a wrong kernel would: by `factor`."""
    honest = pipeline.optimise

    def planted(origin: str, factor: float = 1.6) -> None:
        def spoilt(step: Step) -> Step:
            if step.origin != origin:
                return step
            quant = step.layer.quant  # type: ignore[union-attr]
            scaled = (quant.multipliers * factor).astype(np.int64)
            multipliers = np.minimum(scaled, 2**31 - 1).astype(np.int32)
            quant = replace(quant, multipliers=multipliers)
            return replace(step, layer=replace(step.layer, quant=quant))  # type: ignore[arg-type]

        def optimise(program: Program, switches: pipeline.Switches) -> Program:
            done = honest(program, switches)
            return replace(done, steps=tuple(spoilt(step) for step in done.steps))

        monkeypatch.setattr(pipeline, "optimise", optimise)

    return planted


@pytest.mark.parametrize(
    "origin",
    [
        "DEPTHWISE_CONV_2D 1",
        *(
            pytest.param(origin, marks=pytest.mark.slow)
            for origin in ("CONV_2D 0", "CONV_2D 2", "FULLY_CONNECTED 4")
        ),
    ],
)
def test_layer_comparison_names_the_wrong_layer(plant: Planting, cache: Path, origin: str) -> None:
    plant(origin)
    outcome, _, _ = build_with(InThisProcess(), five_layers(), "net.tflite", cache, "portable")
    assert outcome.report.status is CandidateStatus.FAILED
    operator, _, layer = origin.partition(" ")
    wrong, finding = outcome.report.reasons
    assert "gives different results from tflite-micro" in wrong
    assert f"first differs at layer {layer} {operator} " in finding
    assert "5 of the model's 5 tensors" in finding


def test_inexact_module_records_its_first_differing_layer(
    plant: Callable[..., None], cache: Path
) -> None:
    plant("CONV_2D 2", 0.98)
    found = [
        build_with(InThisProcess(exact=False), five_layers(), "net.tflite", cache, "portable")
        for _ in range(2)
    ]
    (outcome, store, _), (again, _, _) = found
    assert outcome.report.status is CandidateStatus.VERIFIED, outcome.report.reasons
    assert outcome.archive_digest == again.archive_digest
    digest = outcome.archive_digest
    assert digest is not None
    verification = read_archive(store.get(keys.module_archive(digest))).manifest.verification
    assert verification is not None
    layers = verification.layers
    assert isinstance(layers, Layers)
    assert layers.first is not None
    assert (layers.first.layer, layers.first.operator) == (2, "CONV_2D")
    assert (layers.tensors, layers.compared, layers.exact) == (5, 5, 2)


@pytest.mark.slow
def test_layers_that_outgrow_one_run_are_compared_only_for_a_wrong_module(
    plant: Callable[..., None], cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(layer_batches, "_MAX_BATCH_BYTES", 64)
    plant("CONV_2D 2", 0.98)
    near, store, _ = build_with(InThisProcess(exact=False), five_layers(), "n", cache, "portable")
    assert near.archive_digest is not None
    archive = read_archive(store.get(keys.module_archive(near.archive_digest)))
    assert archive.manifest.verification is not None
    assert archive.manifest.verification.layers is None
    wrong, _, _ = build_with(InThisProcess(), five_layers(), "n", cache, "portable")
    assert "first differs at layer 2 CONV_2D " in wrong.report.reasons[1]


def test_correct_module_skips_the_layer_comparison(cache: Path) -> None:
    compiler = InThisProcess()
    asked: list[CompileTask] = []
    honest = compiler.compile

    def counted(task: CompileTask, model: bytes) -> CompilerOutput:
        asked.append(task)
        return honest(task, model)

    compiler.compile = counted  # type: ignore[method-assign]
    outcome, store, _ = build_with(compiler, five_layers(), "net.tflite", cache, "portable")
    assert outcome.report.bit_exact
    assert [task.tapped for task in asked] == [False]
    assert outcome.archive_digest is not None
    archive = read_archive(store.get(keys.module_archive(outcome.archive_digest)))
    assert archive.manifest.verification is not None
    assert archive.manifest.verification.layers is None


def test_aborted_layer_probe_stores_no_incomplete_archive(
    plant: Callable[..., None], cache: Path
) -> None:
    plant("CONV_2D 2", 0.98)
    compiler = InThisProcess(exact=False)
    honest = compiler.compile

    def stopped(task: CompileTask, model: bytes) -> CompilerOutput:
        if task.tapped:
            raise CompilerCrashed("it took too long and was stopped")
        return honest(task, model)

    compiler.compile = stopped  # type: ignore[method-assign]
    outcome, store, _ = build_with(compiler, five_layers(), "net.tflite", cache, "portable")
    assert outcome.report.status is CandidateStatus.FAILED
    assert outcome.report.reasons == ("it took too long and was stopped",)
    assert not {"actions", "modules"} & {info.key.path.split("/")[0] for info in store.list()}


@pytest.mark.slow
def test_all_layers_are_compared_on_request(tmp_path: Path, caches: Path) -> None:
    cli = Cli(tmp_path, caches)
    model = tmp_path / "net.tflite"
    model.write_bytes(five_layers())
    arguments = ("--board", BOARD, "--compiler", "native", "--json", "-o", tmp_path)
    done = cli("compile", model, *arguments, "--option", "objective=latency")
    assert done.status == 0, done.err
    module = Path(done.json["module"])
    told = cli("verify", module, "--layers", "--json")
    assert told.status == 0, told.err
    rows = told.json["layers"]
    operators = ["CONV_2D", "DEPTHWISE_CONV_2D", "CONV_2D", "RESHAPE", "FULLY_CONNECTED"]
    assert [(row["layer"], row["operator"]) for row in rows] == list(enumerate(operators))
    assert all(row["numerics"]["bit_exact"] for row in rows)
    (tmp_path / "other.tflite").write_bytes(five_layers(seed=4))
    other = cli("verify", module, "--layers", "--model", tmp_path / "other.tflite")
    assert (other.status, len(other.lines)) == (2, 1)
    shown = cli("verify", module, "--layers", "--model", model).out
    assert (
        "5 of the model's 5 tensors can be compared in the module; 5 match the reference" in shown
    )


@pytest.mark.slow
@pytest.mark.shared
@pytest.mark.skipif(not mlperf.FOLDER.is_dir(), reason=mlperf.MISSING)
@pytest.mark.parametrize(
    ("model", "origin"),
    [
        ("kws", "DEPTHWISE_CONV_2D 5"),
        ("ic", "CONV_2D 6"),
        ("ad", "FULLY_CONNECTED 3"),
        ("vww", "CONV_2D 14"),
    ],
)
def test_the_wrong_layer_of_a_reference_model_is_named(
    plant: Planting, cache: Path, model: str, origin: str
) -> None:
    data = (mlperf.FOLDER / f"{model}_int8.tflite").read_bytes()
    plant(origin)
    outcome, _, _ = build_with(InThisProcess(), data, f"{model}.tflite", cache, "portable")
    operator, _, layer = origin.partition(" ")
    assert f"first differs at layer {layer} {operator} " in outcome.report.reasons[1]
