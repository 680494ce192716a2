"""A large float module for Linux shares its inputs with the host, and its faults are found."""

from __future__ import annotations

import platform
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from onnx.helper import make_node as node

from tests.support.models.builders import onnx_model
from tests.support.workers.build.networks import build_with
from tests.support.workers.build.planted import FLOAT
from tinymlaas.client.reports.report_text import describe_coverage, describe_host_inputs
from tinymlaas.contract.models.board_limits import BoardLimits
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.replay import archive_run
from tinymlaas.module.verify.replay.archive_run import run_archive, verify_golden
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.interface import CompilerOutput

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(platform.machine() != "x86_64", reason="the host must lack NEON"),
]

NATIVE = "tinymlaas.workers.compilers.native.plugin"
SUITS = "const int suits = "
# Each fault replaces a text that is compiled only for NEON.
FAULTS = {
    "a limit on large values": (
        "return vmaxq_f32(x, low);",
        "return vminq_f32(vmaxq_f32(x, low), vdupq_n_f32(1e4f));",
    ),
    "no direct convolution": ("    } else\n#endif\n", "    } else if (0)\n#endif\n"),
    "a read of unwritten scratch": (
        "vec_winograd_inputs(&shape, plane,",
        "plane[9000] += 0.0f * sums[0]; vec_winograd_inputs(&shape, plane,",
    ),
}


class Edited(BuiltInCompiler):
    """Our own compiler, whose C has the text `new` in place of `old`. It shows no layers."""

    def __init__(self, old: str, new: str) -> None:
        super().__init__(NATIVE)
        self._old = old.encode()
        self._new = new.encode()

    def describe(self):
        return super().describe().model_copy(update={"taps": False})

    def compile(self, task: CompileTask, model: bytes) -> CompilerOutput:
        output = super().compile(task, model)
        assert any(self._old in content for content in output.files.values())
        files = {path: text.replace(self._old, self._new) for path, text in output.files.items()}
        return CompilerOutput(output.compiled, files)


def large_model() -> bytes:
    """Return a model of 260 million MACs, nearly all of them in one Winograd layer."""
    rng = np.random.default_rng(0)
    shapes = {"first": (128, 3, 1, 1), "bias": (128,), "second": (128, 128, 3, 3)}
    constants = {name: np.float32(rng.normal(0, 0.1, shape)) for name, shape in shapes.items()}
    nodes = [
        node("Conv", ["x", "first", "bias"], ["a"]),
        node("Relu", ["a"], ["b"]),
        node("Conv", ["b", "second", "bias"], ["c"], pads=[1] * 4),
        node("Relu", ["c"], ["d"]),
        node("GlobalAveragePool", ["d"], ["y"]),
    ]
    inputs = {"x": ((1, 3, 40, 44), FLOAT)}
    return onnx_model(nodes, inputs, {"y": ((1, 128, 1, 1), FLOAT)}, constants).SerializeToString()


@pytest.fixture(scope="module")
def store() -> MemoryStore:
    return MemoryStore()


def build_edited(
    old: str, new: str, cache: Path, store: MemoryStore
) -> tuple[CandidateReport, Archive | None]:
    compiler = Edited(old, new)
    board = "raspberry-pi-5"
    outcome, *_ = build_with(compiler, large_model(), "net", cache, "portable", board, store=store)
    digest = outcome.archive_digest
    return outcome.report, read_archive(store.get(keys.module_archive(digest))) if digest else None


def test_a_right_module_says_where_its_inputs_ran_and_passes_its_golden_inputs_again(
    cache: Path, store: MemoryStore
) -> None:
    report, archive = build_edited(SUITS, SUITS, cache, store)
    assert report.status is CandidateStatus.VERIFIED, report.reasons
    certificate = archive.manifest.verification
    assert (certificate.inputs_on_machine, certificate.inputs_on_host) == (4, 6)
    assert (report.coverage.inputs, report.coverage.inputs_on_host) == (10, 6)
    assert describe_host_inputs(6) in describe_coverage(report.coverage)

    golden = decode_golden(archive.members)
    run = run_archive(archive, split_samples(golden.inputs, golden.samples), cache)
    again = verify_golden(archive, golden, run)
    assert again.samples == certificate.samples == 2
    assert again.instructions == certificate.instructions  # without the direct convolution's


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_that_only_the_core_runs_is_found(
    fault: str, cache: Path, store: MemoryStore
) -> None:
    report, _ = build_edited(*FAULTS[fault], cache, store)
    assert report.status is CandidateStatus.FAILED
    assert "gives different results from" in report.reasons[0]


def test_an_input_that_differs_on_the_host_is_judged_on_the_core(
    cache: Path, store: MemoryStore
) -> None:
    report, archive = build_edited("sums[c] += w[c]", "sums[c] -= w[c]", cache, store)
    assert report.status is CandidateStatus.VERIFIED, report.reasons
    assert (report.coverage.inputs, report.coverage.inputs_on_host) == (10, 0)
    assert archive.manifest.verification.inputs_on_host == 0


def build_threshold(threshold: float, cache: Path) -> Archive:
    """Build a model that returns how far the mean of its input exceeds `threshold`."""
    nodes = [
        node("GlobalAveragePool", ["x"], ["mean"]),
        node("Sub", ["mean", "threshold"], ["excess"]),
        node("Relu", ["excess"], ["y"]),
    ]
    inputs = {"x": ((1, 1, 512, 512), FLOAT)}  # so large that it gets few test inputs
    constants = {"threshold": np.float32(threshold)}
    model = onnx_model(nodes, inputs, {"y": ((1, 1, 1, 1), FLOAT)}, constants).SerializeToString()
    compiler = BuiltInCompiler(NATIVE)
    outcome, store, _ = build_with(compiler, model, "net", cache, "portable", "raspberry-pi-5")
    return read_archive(store.get(keys.module_archive(outcome.archive_digest)))


def test_all_inputs_run_on_the_core_if_the_first_two_give_the_same_outputs(
    cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a module with a constant output would pass its self-test."""
    monkeypatch.setattr(budget, "MANY_LINUX_MACS", 0)
    archive = build_threshold(0.2, cache)
    (outputs,) = decode_golden(archive.members).outputs
    assert not outputs[:2].any()
    assert outputs.any()
    assert archive.manifest.verification.inputs_on_host == 0


def test_a_manifest_cannot_claim_more_time_than_the_largest_model_gets(
    cache: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    archive = build_threshold(0.2, cache)
    certificate = archive.manifest.verification.model_copy(update={"instructions": 10**30})
    manifest = archive.manifest.model_copy(update={"verification": certificate})
    monkeypatch.setattr(archive_run, "run_module", lambda *_, macs, **__: macs)
    assert run_archive(replace(archive, manifest=manifest), [], cache) == BoardLimits().macs
