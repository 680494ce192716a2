"""Gets inputs for a model and the references' outputs from the sandbox, once for all candidates.

Each pool stores its own, since its workers judge by them what they sign.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Any

import numpy as np
from pydantic import Field, ValidationError

from tinymlaas import sandbox
from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import CompilerCrashed, Rejection, UsageError
from tinymlaas.contract.jobs import CandidateJob
from tinymlaas.contract.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.user_files.npz import Npz
from tinymlaas.models.user_files.zip_files import ZipLimits
from tinymlaas.module.golden_vectors import Golden, samples_of
from tinymlaas.module.materials import installed
from tinymlaas.module.source_digest import service_digest
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.calls import Job
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore
from tinymlaas.system.startup import module_names
from tinymlaas.verify.reference import budget, jobs
from tinymlaas.verify.reference.budget import GOLDEN_SAMPLES
from tinymlaas.verify.reference.jobs import Effort, Findings
from tinymlaas.verify.reference.runners import ModelFiles
from tinymlaas.workers.build.model_inspection import check_boundary

_FACTS = "facts"
_BESIDES_BYTES = (
    2048  # for each array: its header, its directory entries, and all of `ReferenceInfo`
)
_LIBRARIES = ("onnx", "onnxruntime", "ai-edge-litert", "tflite-micro", "numpy")

_Line = Annotated[str, Field(max_length=400, pattern=r"^[ -~]*$")]
_Name = Annotated[_Line, Field(min_length=1, max_length=100)]


class ReferenceInfo(Model):
    """The reference's `name`, whether the bits must match, and the rest of its `Findings`."""

    name: _Name
    exact: bool = False
    second: _Name | None = None
    as_given: bool = True
    needed: int = 0
    remark: _Line = ""


@dataclass(frozen=True)
class Reference:
    """Inputs with the reference's outputs, and the `second` reference's for the first few."""

    facts: ReferenceInfo
    vectors: Golden
    second: tuple[Array, ...] = ()

    @property
    def name(self) -> str:
        """The implementation and its version."""
        return self.facts.name

    @property
    def golden(self) -> Golden:
        """The first of the generated inputs, which modules carry with them."""
        return self.vectors.part(slice(GOLDEN_SAMPLES))

    @property
    def samples(self) -> list[list[Array]]:
        """The inputs one by one."""
        return samples_of(self.vectors.inputs, self.vectors.samples)

    def first(self, count: int) -> Reference:
        """Return it with only the first `count` inputs."""
        second = tuple(each[:count] for each in self.second)
        return replace(self, vectors=self.vectors.part(slice(count)), second=second)


def model_files(job: CandidateJob, store: ObjectStore) -> ModelFiles:
    """Return the job's model; without the user's file if the store has lost it."""
    static, source = store.get(keys.blob(job.static_digest)), None
    if job.source_digest != job.static_digest:
        try:
            source = store.get(keys.blob(job.source_digest))
        except ObjectNotFound:
            source = b""  # no reference runs it, so the result says that it is not as given
    return ModelFiles(job.task.summary, static, source, job.signature)


def reference_of(files: ModelFiles) -> Reference:
    """Return the golden inputs and the further ones, as one sequence, with the outputs for them.

    Raises:
        UnsupportedModel: the reference lacks an operator, or refuses the model.
        CompilerCrashed: it crashed, or returned tensors that are not the model's; or the summary is
            beyond the limits.
    """
    summary = files.summary
    check_boundary(summary)
    found = _tried(
        lambda effort: sandbox.call(jobs.generated, files, effort, **_job(files)), *Effort
    )
    return _checked(found, summary, range(GOLDEN_SAMPLES, _most(summary) + 1))


def reference_for(files: ModelFiles, samples: Sequence[Sequence[Array]]) -> Reference:
    """Return the user's `samples` that the model has finite outputs for, with these outputs.

    Raises:
        UnsupportedModel: there are none. For other errors see `reference_of`.
    """
    lists, job = [list(sample) for sample in samples], _job(files)
    found = _tried(
        lambda effort: sandbox.call(jobs.given, files, lists, effort, **job),
        Effort.BOTH,
        Effort.ONE,
    )
    return _checked(found, files.summary, range(1, len(samples) + 1))


def outputs_for(
    files: ModelFiles, samples: list[list[Array]], *, sequence: bool, resets: tuple[int, ...] = ()
) -> list[Array]:
    """Return each output of the model for all `samples`, which may continue a `sequence`.

    The model's state is reset before each sample whose index is in `resets`.

    Raises:
        UnsupportedModel, CompilerCrashed: see `reference_of`.
    """
    found = sandbox.call(jobs.outputs_of, files, samples, sequence, resets, **_job(files)).outputs
    wanted = [(np.dtype(s.dtype.value), (len(samples), *s.shape)) for s in files.summary.outputs]
    if [(each.dtype, each.shape) for each in found] != wanted:
        raise CompilerCrashed("the reference returned tensors that are not the model's")
    return found


def leeway_of(files: ModelFiles, name: str, vectors: Golden, *, sequence: bool) -> Array:
    """Return for each sample and output how far rounding alone moves the reference `name`."""
    samples = samples_of(vectors.inputs, vectors.samples)
    found = sandbox.call(jobs.leeway_of, files, samples, name, sequence, **_job(files))
    if found.shape != (vectors.samples, len(vectors.outputs)) or not (found >= 0).all():
        raise CompilerCrashed("the reference returned the wrong tolerances")
    return found


def float64_of(files: ModelFiles, vectors: Golden, *, sequence: bool) -> tuple[Array, ...]:
    """Return the outputs for the inputs of `vectors` as float64 computes them.

    Where it cannot, because it lacks an operator or would take too long, they are those of
    `vectors`.
    """
    samples = samples_of(vectors.inputs, vectors.samples)
    found = sandbox.call(jobs.in_float64, files, samples, sequence, **_job(files))
    if not found:
        return vectors.outputs
    forms = [[(each.dtype, each.shape[1:]) for each in side] for side in (found, vectors.outputs)]
    if forms[0] != forms[1] or any(not each.ndim or len(each) > len(samples) for each in found):
        raise CompilerCrashed("the reference returned tensors that are not the model's")
    pairs = zip(found, vectors.outputs, strict=True)
    return tuple(np.concatenate([exact, own[len(exact) :]]) for exact, own in pairs)


def _job(files: ModelFiles) -> Job:
    runners = _for_onnx if files.summary.format is ModelFormat.ONNX else _for_tflite
    return Job(step=WorkKind.REFERENCE, what="the reference", imports=module_names(runners))


def _for_onnx() -> None:
    import onnx.reference.ops  # noqa: F401

    import tinymlaas.models.onnx.ort  # noqa: F401


def _for_tflite() -> None:
    import ai_edge_litert.interpreter  # noqa: F401
    import tflite  # noqa: F401
    import tflite_micro  # noqa: F401


def _tried(ask: Callable[[Effort], Findings], *efforts: Effort) -> Findings:
    """Ask with less and less effort: the second reference or an unusual input may be to blame."""
    for effort in efforts[:-1]:
        try:
            return ask(effort)
        except (Rejection, CompilerCrashed):
            continue
    return ask(efforts[-1])


def _most(summary: ModelSummary) -> int:
    return GOLDEN_SAMPLES + budget.further(summary)


def _checked(found: Findings, summary: ModelSummary, counts: range) -> Reference:
    second = found.second
    try:
        facts = ReferenceInfo(
            name=found.answers.name,
            exact=found.answers.exact,
            second=second.name if second else None,
            as_given=found.as_given,
            needed=found.needed,
            remark=found.remark,
        )
    except ValidationError:
        raise CompilerCrashed("the reference returned an invalid name or remark") from None
    vectors = Golden(tuple(found.inputs), tuple(found.answers.outputs))
    reference = Reference(facts, vectors, tuple(second.outputs) if second else ())
    if (fault := _fault(reference, summary, counts)) is not None:
        raise CompilerCrashed(f"the reference returned {fault}")
    return reference


def _fault(reference: Reference, summary: ModelSummary, counts: range) -> str | None:
    """Return what is wrong with the arrays of a reference, if anything."""
    vectors, second = reference.vectors, reference.second
    sides = [(vectors.inputs, summary.inputs), (vectors.outputs, summary.outputs)]
    sides += [(second, summary.outputs)] * (reference.facts.second is not None)
    for arrays, specs in sides:
        forms = [(each.dtype, each.shape[1:]) for each in arrays if each.ndim]
        if len(arrays) != len(specs) or forms != [
            (np.dtype(s.dtype.value), s.shape) for s in specs
        ]:
            return "tensors that are not the model's"
    lengths = {len(each) for each in (*vectors.inputs, *vectors.outputs)}
    seconds = {len(each) for each in second}
    if len(lengths) != 1 or vectors.samples not in counts or len(seconds) > 1:
        return "the wrong samples"
    return None if all(0 < n <= vectors.samples for n in seconds) else "too many samples"


def stored_reference(
    job: CandidateJob, pool: str, store: ObjectStore, compute: Callable[[], Reference]
) -> Reference:
    """Return the outputs that `pool` has stored for the job's model, or compute and store them.

    Raises:
        StoreError: the store fails.
    """
    key = _key(job, pool)
    try:
        return _stored(key, job.task.summary, store)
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
        "source": job.source_digest,
        "summary": job.task.summary.model_dump(mode="json"),
        "libraries": installed(set(_LIBRARIES)),
    }
    return keys.model_reference(pool, job.static_digest, digest_of(facts))


def _encoded(reference: Reference) -> bytes:
    vectors = reference.vectors
    sides = {"input": vectors.inputs, "output": vectors.outputs, "second": reference.second}
    arrays: dict[str, Any] = {
        f"{side}_{i}": each for side, tensors in sides.items() for i, each in enumerate(tensors)
    }
    arrays[_FACTS] = np.frombuffer(reference.facts.model_dump_json().encode(), np.uint8)
    file = io.BytesIO()
    np.savez(file, **arrays)
    return file.getvalue()


def _stored(key: keys.Key, summary: ModelSummary, store: ObjectStore) -> Reference:
    """Return the stored reference; refuse to read more bytes than this model's can have.

    Raises:
        ObjectNotFound: there is none.
        ValueError: it is damaged, or belongs to another model.
    """
    specs = (*summary.inputs, *summary.outputs, *summary.outputs)
    members = len(specs) + 1
    bound = _most(summary) * sum(spec.nbytes for spec in specs) + members * _BESIDES_BYTES
    found = store.head(key)
    if found is None:
        raise ObjectNotFound(f"{key.path} is missing")
    if found.size > bound:
        raise ValueError(f"no reference: {found.size} bytes")
    try:
        file = Npz(store.get(key), key.path, ZipLimits(members=members, unpacked_bytes=bound))
        facts = ReferenceInfo.model_validate_json(_array(file, _FACTS).tobytes())
        inputs = _tensors(file, "input", summary.inputs)
        outputs = _tensors(file, "output", summary.outputs)
        second = _tensors(file, "second", summary.outputs) if facts.second else ()
    except UsageError as error:
        raise ValueError(f"no reference: {error}") from error
    reference = Reference(facts, Golden(inputs, outputs), second)
    if fault := _fault(reference, summary, range(GOLDEN_SAMPLES, _most(summary) + 1)):
        raise ValueError(f"no reference: {fault}")
    return reference


def _tensors(file: Npz, side: str, specs: Sequence[TensorSpec]) -> tuple[Array, ...]:
    return tuple(_array(file, f"{side}_{i}") for i in range(len(specs)))


def _array(file: Npz, name: str) -> Array:
    array = file.get(name)
    if array is None:
        raise ValueError(f"no reference: {name} is missing")
    return array
