"""What is stored of a reference: used if it is whole, computed anew if it is not."""

from __future__ import annotations

import io
import tracemalloc
import zipfile
from dataclasses import replace
from typing import Any

import numpy as np
import pytest
from onnx import TensorProto, helper

from tests.support.cli.models import small_onnx
from tests.support.models.builders import onnx_model
from tests.support.workers.build.compilers import Handmade
from tinymlaas import sandbox
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.job.jobs import CandidateJob, Inspection
from tinymlaas.models.summary import inspect
from tinymlaas.module.golden_vectors import Vectors
from tinymlaas.module.verify.reference.budget import GOLDEN_SAMPLES
from tinymlaas.module.verify.reference.jobs import GoldenVectors, ReferenceOutputs
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.storage.keys import Key
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.targets import catalog
from tinymlaas.workers.build.verification.reference_outputs import (
    Reference,
    ReferenceInfo,
    load_or_make_reference,
    make_reference,
)


@pytest.fixture(scope="module")
def job() -> CandidateJob:
    return job_of(bytes(small_onnx().SerializeToString()))


def job_of(model: bytes) -> CandidateJob:
    found = inspect(model, "small.onnx")
    digest = sha256(found.model)
    return make_job(
        Candidate(Handmade().describe(), "generated"),
        Inspection(source_digest=digest, static_digest=digest, summary=found.summary),
        name="small",
        target=catalog.get("host").capability_class(),
        shapes={},
        service="test",
    )


def reference(job: CandidateJob) -> Reference:
    inputs, outputs = (
        tuple(np.ones((GOLDEN_SAMPLES, *spec.shape), spec.dtype.value) for spec in side)
        for side in (job.task.summary.inputs, job.task.summary.outputs)
    )
    return Reference(ReferenceInfo(name="an implementation", exact=True), Vectors(inputs, outputs))


def test_bit_flip_in_a_stored_reference_never_gives_wrong_outputs(
    job: CandidateJob,
) -> None:
    store, wanted, asked = MemoryStore(), reference(job), 0

    def compute() -> Reference:
        nonlocal asked
        asked += 1
        return wanted

    load_or_make_reference(job, "tvm", store, compute)
    (info,) = store.list("")
    whole = store.get(info.key)
    start = whole.index(b"PK\x01\x02")  # of the first entry: versions, flags, method, sizes, name
    for place in range(start, whole.index(b"PK\x01\x02", start + 1)):
        for bit in range(8):
            damaged = bytearray(whole)
            damaged[place] ^= 1 << bit
            store.delete(info.key)
            store.put_if_absent(info.key, bytes(damaged))
            found = load_or_make_reference(job, "tvm", store, compute)
            assert found.facts == wanted.facts
            assert (found.golden.outputs[0] == wanted.golden.outputs[0]).all()
            assert store.get(info.key) in (whole, bytes(damaged))
    assert asked > 1


class Counting(MemoryStore):
    """Counts what is read."""

    reads = 0

    def get(self, key: Key) -> bytes:
        self.reads += 1
        return super().get(key)


def bomb(size: int) -> bytes:
    """A file whose one output has `size` bytes, a thousand times its own."""
    sink, array = io.BytesIO(), io.BytesIO()
    np.lib.format.write_array(array, np.zeros(size, np.uint8))
    with zipfile.ZipFile(sink, "w", zipfile.ZIP_DEFLATED) as file:
        file.writestr("output_0.npy", array.getvalue())
        file.writestr("input_0.npy", array.getvalue()[:200])
    return sink.getvalue()


def _replaced(store: MemoryStore, key: Key, data: bytes) -> None:
    store.delete(key)
    assert store.put_if_absent(key, data)


@pytest.mark.parametrize(
    ("forged", "reads"),
    [(bomb(4 << 20), 1), (bomb(64 << 20), 1), (bytes(64 << 20), 0)],
    ids=["a bomb", "a large bomb", "too large"],
)
def test_implausible_stored_reference_is_recomputed_without_unpacking(
    job: CandidateJob, forged: bytes, reads: int
) -> None:
    store, wanted = Counting(), reference(job)
    load_or_make_reference(job, "tvm", store, lambda: wanted)
    (info,) = store.list("")
    whole = MemoryStore.get(store, info.key)
    _replaced(store, info.key, forged)
    tracemalloc.start()
    try:
        assert load_or_make_reference(job, "tvm", store, lambda: wanted) is wanted, "computed anew"
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 1 << 20
    assert store.reads == reads
    assert store.get(info.key) == whole


@pytest.mark.parametrize(
    "name",
    [
        np.frombuffer(b'{"name":"\\u001b[31m","exact":true}', np.uint8),
        np.frombuffer(b'{"name":"","exact":true}', np.uint8),
        np.frombuffer(b"[" * 1500, np.uint8),
        np.array("an implementation"),
    ],
    ids=["escapes", "empty", "deep", "text"],
)
def test_stored_reference_with_an_invalid_name_is_recomputed(job: CandidateJob, name: Any) -> None:
    store, wanted = MemoryStore(), reference(job)
    load_or_make_reference(job, "tvm", store, lambda: wanted)
    (info,) = store.list("")
    with np.load(io.BytesIO(store.get(info.key))) as file:
        arrays = dict(file)
    changed = io.BytesIO()
    np.savez(changed, **arrays)
    _replaced(store, info.key, changed.getvalue())
    assert load_or_make_reference(job, "tvm", store, pytest.fail).name == wanted.name
    changed = io.BytesIO()
    np.savez(changed, **arrays | {"facts": name})
    _replaced(store, info.key, changed.getvalue())
    assert load_or_make_reference(job, "tvm", store, lambda: wanted) is wanted


def test_reference_stored_by_another_pool_is_not_trusted(job: CandidateJob) -> None:
    """Who took over one pool's worker would choose what another pool signs as verified."""
    store, ours = MemoryStore(), reference(job)
    golden = Vectors(ours.golden.inputs, tuple(7 * each for each in ours.golden.outputs))
    load_or_make_reference(
        job, "tflm", store, lambda: Reference(ReferenceInfo(name="forged"), golden)
    )
    found = load_or_make_reference(job, "tvm", store, lambda: ours)
    assert (found.name, found.golden.outputs[0].max()) == (ours.name, 1)
    assert load_or_make_reference(job, "tvm", store, pytest.fail).name == ours.name


def _findings(job: CandidateJob, name: str = "one") -> GoldenVectors:
    vectors = reference(job).vectors
    return GoldenVectors(
        list(vectors.inputs), ReferenceOutputs(name, list(vectors.outputs), exact=True)
    )


def files_of(job: CandidateJob, model: bytes = b"") -> ModelFiles:
    return ModelFiles(job.task.summary, model)


@pytest.mark.parametrize(
    ("change", "said"),
    [
        (lambda arrays: [each[:-1] for each in arrays], "the wrong samples"),
        (lambda arrays: [np.repeat(each, 1000, axis=0) for each in arrays], "samples"),
        (lambda arrays: [], "are not the model's"),
        (lambda arrays: [each.astype("f8") for each in arrays], "are not the model's"),
        (lambda arrays: [each.reshape(-1) for each in arrays], "are not the model's"),
    ],
)
@pytest.mark.parametrize("side", ["inputs", "outputs"])
def test_forged_reference_result_is_refused(
    job: CandidateJob, monkeypatch: pytest.MonkeyPatch, change: Any, said: str, side: str
) -> None:
    right = _findings(job)
    forged = replace(right, inputs=change(right.inputs))
    if side == "outputs":
        outputs = change(right.answers.outputs)
        forged = replace(right, answers=replace(right.answers, outputs=outputs))
    monkeypatch.setattr(sandbox, "call", lambda *_, **__: forged)
    with pytest.raises(CompilerCrashed, match=said):
        make_reference(files_of(job))


def test_oversized_summary_is_refused_before_allocation(
    job: CandidateJob, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sandbox, "call", lambda *_, **__: pytest.fail("it was run"))
    (first,) = job.task.summary.inputs
    vast = job.task.summary.model_copy(
        update={"inputs": (first.model_copy(update={"shape": (2**36,)}),)}
    )
    with pytest.raises(CompilerCrashed, match="an impossible summary"):
        make_reference(ModelFiles(vast, b""))


@pytest.mark.parametrize("text", ["\x1b[31m", "two\nlines", "n" * 401])
def test_reference_name_and_remark_must_be_one_printable_line(
    job: CandidateJob, monkeypatch: pytest.MonkeyPatch, text: str
) -> None:
    for forged in (_findings(job, text), _findings(job, ""), replace(_findings(job), remark=text)):
        monkeypatch.setattr(sandbox, "call", lambda *_, forged=forged, **__: forged)
        with pytest.raises(CompilerCrashed, match="an invalid name"):
            make_reference(files_of(job))


NORMED = helper.make_node("LpNormalization", ["x"], ["y"])
SHARES = (
    helper.make_node("ReduceSum", ["x"], ["s"], keepdims=1),
    helper.make_node("Div", ["x", "s"], ["y"]),
)


@pytest.mark.parametrize(
    ("nodes", "numbers"),
    [((NORMED,), (0.0, 0.5)), (SHARES, (None, 0.25))],
    ids=["a norm of 0 is said to give 0", "a sum of 0 gives no number"],
)
def test_edge_inputs_are_kept_only_if_the_reference_output_is_finite(
    nodes: tuple[Any, ...], numbers: tuple[float | None, ...]
) -> None:
    io = ((1, 4), TensorProto.FLOAT)
    model = onnx_model(list(nodes), {"x": io}, {"y": io}).SerializeToString()
    found = make_reference(files_of(job_of(model), model)).golden
    assert found.samples == GOLDEN_SAMPLES
    assert np.isfinite(found.outputs[0]).all()
    given, answers = found.inputs[0], found.outputs[0]
    for edge, number in zip((0.0, 1.0), numbers, strict=True):
        places = np.flatnonzero((given == edge).all(axis=(1, 2)))
        assert [answers[each].tolist() for each in places] == [[[number] * 4]] * (
            number is not None
        )


def test_reference_that_crashes_on_edge_inputs_gets_ordinary_inputs() -> None:
    """An integer division by zero ends onnxruntime with SIGFPE, or is refused."""
    nodes = [
        helper.make_node("Mul", ["x", "x"], ["square"]),
        helper.make_node("ReduceMax", ["square"], ["most"]),
        helper.make_node("Ceil", ["most"], ["whole"]),
        helper.make_node("Cast", ["whole"], ["divisor"], to=TensorProto.INT32),
        helper.make_node("Div", ["divisor", "divisor"], ["y"]),
    ]
    given, made = {"x": ((1, 4), TensorProto.FLOAT)}, {"y": ((1, 1), TensorProto.INT32)}
    model = onnx_model(nodes, given, made).SerializeToString()
    found = make_reference(files_of(job_of(model), model)).vectors
    assert found.samples >= GOLDEN_SAMPLES
    assert found.inputs[0].any(axis=(1, 2)).all()
