"""Computes the reference's outputs for a model, once for all its candidates.

Each pool has its own, since its workers judge by them what they sign.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from importlib import metadata
from typing import Annotated, Any

import numpy as np
from numpy.typing import NDArray
from pydantic import Field

from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import (
    CompilerCrashed,
    InvalidModel,
    UnsupportedModel,
    UsageError,
)
from tinymlaas.contract.jobs import CandidateJob
from tinymlaas.contract.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore
from tinymlaas.workers import sandbox
from tinymlaas.workers.build.model_inspection import check_boundary
from tinymlaas.workers.models.onnx_quantised import rounds_between
from tinymlaas.workers.packing.golden_vectors import Golden
from tinymlaas.workers.sandbox import Step
from tinymlaas.workers.source_digest import service_digest
from tinymlaas.workers.user_files.npz import Npz
from tinymlaas.workers.user_files.zip_files import ZipLimits
from tinymlaas.workers.verify.numerics import WORST

GOLDEN_SAMPLES = 5
_LONGEST_NAME = 100
_NAME = "name"
_BESIDES_BYTES = 2048  # for each array: its header, its directory entries, and all of `_Name`
_LIBRARIES = ("onnxruntime", "ai-edge-litert", "tflite-micro", "numpy")  # what outputs depend on
_IMPORTS = {
    ModelFormat.ONNX: ("tinymlaas.workers.models.ort",),
    ModelFormat.TFLITE: ("ai_edge_litert.interpreter", "tflite_micro"),
}

Array = NDArray[Any]


@dataclass(frozen=True)
class Reference:
    """Golden vectors and the implementation that computed them; `exact` if the bits must match."""

    name: str
    golden: Golden
    exact: bool = False


@dataclass(frozen=True)
class Answers:
    """A reference's name, its outputs for each sample, and whether the bits must match."""

    name: str
    outputs: list[list[Array]]
    exact: bool


def reference_of(data: bytes, job: CandidateJob) -> Reference:
    """Return golden inputs for the job's model `data`, and the reference's outputs.

    The reference reads the model in the sandbox. The inputs are chosen outside, and the outputs
    must have the types and shapes of the model's. Two inputs are extreme. If the reference has no
    finite result for one of them (as in a division by a norm of 0), or refuses it, another sample
    replaces it.

    Raises:
        UnsupportedModel: the reference lacks an operator, or refuses the model.
        CompilerCrashed: it crashed, or returned outputs that are not the model's; or the job's
            summary is beyond the limits.
    """
    from tinymlaas.workers.models.sample_inputs import edge_inputs, golden_inputs

    summary = job.task.summary
    check_boundary(summary)
    usual = golden_inputs(summary, GOLDEN_SAMPLES)
    if rounds_between(summary):
        _fill_ranges(data, summary, usual[1:3])
    edges = edge_inputs(summary)
    inputs = [*usual[: -len(edges)], *edges]
    try:
        answers = _asked(data, job, inputs)
        numbers = [_finite(outputs) for outputs in answers.outputs]
    except (UnsupportedModel, InvalidModel, CompilerCrashed):  # perhaps only for the extremes
        numbers = [False] * len(inputs)
    if not all(numbers[-len(edges) :]):
        kept = [
            sample for sample, known in zip(edges, numbers[-len(edges) :], strict=True) if known
        ]
        inputs = [*usual[: GOLDEN_SAMPLES - len(kept)], *kept]
        answers = _asked(data, job, inputs)
    golden = Golden(_stacked(inputs), _stacked(answers.outputs))
    return Reference(answers.name, golden, answers.exact)


def _fill_ranges(data: bytes, summary: ModelSummary, samples: list[list[Array]]) -> None:
    """Draw floats anew over the range that they are quantised to: values near 1 may be one step."""
    ranges: dict[str, tuple[float, float]] = sandbox.call(
        "tinymlaas.workers.models.onnx_stepwise:input_ranges",
        *(data, samples[0]),
        returns=dict[str, tuple[float, float]],
        step=Step.REFERENCE,
        what="the reference",
    )
    rng = np.random.default_rng(int(summary.digest, 16))
    for position, spec in enumerate(summary.inputs):
        low, high = ranges.get(spec.name, (0.0, 0.0))
        for sample in samples if -WORST < low < high < WORST else ():
            sample[position] = rng.uniform(low, high, spec.shape).astype(spec.dtype.value)


def _asked(data: bytes, job: CandidateJob, inputs: list[list[Array]]) -> Answers:
    answers: Answers = sandbox.call(
        "tinymlaas.workers.build.reference_outputs:answers_of",
        data,
        job,
        inputs,
        returns=Answers,
        step=Step.REFERENCE,
        what="the reference",
        imports=_IMPORTS[job.task.format],
    )
    _check(answers, job.task.summary.outputs)
    return answers


def _finite(outputs: list[Array]) -> bool:
    return all(bool(np.isfinite(each).all()) for each in outputs)


def answers_of(data: bytes, job: CandidateJob, inputs: list[list[Array]]) -> Answers:
    """Return the reference's outputs for `inputs`; runs in the sandbox."""
    from tinymlaas.workers.models.reference import open_reference

    reference = open_reference(data, job.task.format, job.task.summary.dtype)
    outputs = [reference.run(each) for each in inputs]
    return Answers(reference.name, outputs, reference.exact)


def _check(answers: Answers, specs: Sequence[TensorSpec]) -> None:
    wanted = [(np.dtype(spec.dtype.value), spec.shape) for spec in specs]
    for sample in answers.outputs:
        if [(array.dtype, array.shape) for array in sample] != wanted:
            raise CompilerCrashed("the reference returned outputs that are not the model's")
    if len(answers.outputs) != GOLDEN_SAMPLES:
        raise CompilerCrashed("the reference returned other samples than requested")
    if not answers.name.isprintable() or not 0 < len(answers.name) <= _LONGEST_NAME:
        raise CompilerCrashed("the reference returned an invalid name")


def _stacked(samples: list[list[Array]]) -> tuple[Array, ...]:
    return tuple(np.stack(tensor) for tensor in zip(*samples, strict=True))


def stored_reference(
    job: CandidateJob, pool: str, store: ObjectStore, compute: Callable[[], Reference]
) -> Reference:
    """Return the outputs that `pool` has stored for the job's model, or compute and store them.

    Raises:
        StoreError: the store fails.
    """
    key = _key(job, pool)
    try:
        return _stored(key, job, store)
    except ObjectNotFound:
        pass
    except (ObjectDamaged, ValueError):
        store.delete(key)  # it is unusable and computed again
    found = compute()
    store.put_if_absent(key, _encoded(found))
    return found


def _key(job: CandidateJob, pool: str) -> keys.Key:
    facts = {
        "service": service_digest(),
        "samples": GOLDEN_SAMPLES,
        "summary": job.task.summary.model_dump(mode="json"),
        "libraries": {name: _version(name) for name in _LIBRARIES},
    }
    return keys.model_reference(pool, job.static_digest, digest_of(facts))


def _version(distribution: str) -> str:
    try:
        return metadata.version(distribution)
    except metadata.PackageNotFoundError:
        return ""


class _Name(Model):
    """The reference's name in a stored file."""

    name: Annotated[str, Field(min_length=1, max_length=_LONGEST_NAME)]
    exact: bool


def _encoded(reference: Reference) -> bytes:
    arrays = {f"input_{i}": array for i, array in enumerate(reference.golden.inputs)}
    arrays |= {f"output_{i}": array for i, array in enumerate(reference.golden.outputs)}
    name = _Name(name=reference.name, exact=reference.exact).model_dump_json().encode()
    file = io.BytesIO()
    np.savez(file, **{_NAME: np.frombuffer(name, np.uint8)}, **arrays)
    return file.getvalue()


def _stored(key: keys.Key, job: CandidateJob, store: ObjectStore) -> Reference:
    """Return the stored reference; refuse to read more bytes than this job's can have.

    Raises:
        ObjectNotFound: there is none.
        ValueError: it is damaged, or belongs to another model.
    """
    summary = job.task.summary
    specs = (*summary.inputs, *summary.outputs)
    members = len(specs) + 1
    bound = GOLDEN_SAMPLES * sum(spec.nbytes for spec in specs) + members * _BESIDES_BYTES
    found = store.head(key)
    if found is None:
        raise ObjectNotFound(f"{key.path} is not there")
    if found.size > bound:
        raise ValueError(f"no reference: {found.size} bytes")
    try:
        file = Npz(store.get(key), key.path, ZipLimits(members=members, unpacked_bytes=bound))
        name = _Name.model_validate_json(_array(file, _NAME).tobytes())
        inputs = _tensors(file, "input", summary.inputs)
        outputs = _tensors(file, "output", summary.outputs)
    except UsageError as error:
        raise ValueError(f"no reference: {error}") from error
    if not name.name.isprintable():
        raise ValueError("no reference: its name is none")
    return Reference(name.name, Golden(inputs, outputs), name.exact)


def _tensors(file: Npz, side: str, specs: Sequence[TensorSpec]) -> tuple[Array, ...]:
    found = tuple(_array(file, f"{side}_{i}") for i in range(len(specs)))
    for array, spec in zip(found, specs, strict=True):
        if array.dtype != spec.dtype.value or array.shape != (GOLDEN_SAMPLES, *spec.shape):
            raise ValueError(f"{side} {spec.name!a} is {array.dtype} {array.shape}")
    return found


def _array(file: Npz, name: str) -> Array:
    array = file.get(name)
    if array is None:
        raise ValueError(f"no reference: {name} is missing")
    return array
