"""Generates test inputs for a model and caches the reference runtime's outputs for them.

The reference runtime is the interpreter that modules are compared with. All builds of a model share
its outputs. Each pool, the workers of one compiler, stores its own copy, since they rely on it when
they sign a module.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Mapping, Sequence, Sized
from dataclasses import dataclass, replace
from typing import Annotated, Any

import numpy as np
from pydantic import Field, ValidationError

from tinymlaas import sandbox
from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import CompilerCrashed, Rejection, UsageError
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.data.user_files.npz import Npz
from tinymlaas.data.user_files.zip_files import ZipLimits
from tinymlaas.models.arrays import Array
from tinymlaas.module.golden_vectors import Vectors, split_samples
from tinymlaas.module.materials import installed_versions
from tinymlaas.module.source_digest import service_digest
from tinymlaas.module.verify.reference import budget, inner_tensors, jobs
from tinymlaas.module.verify.reference.budget import GOLDEN_SAMPLES
from tinymlaas.module.verify.reference.inner_tensors import InnerTensors
from tinymlaas.module.verify.reference.jobs import Effort, GoldenVectors
from tinymlaas.module.verify.reference.rounding_tolerance import measure_summation_error
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.reference.selections import Selection, find_selection
from tinymlaas.module.verify.reference.singularities import find_singularities
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.calls import JobOptions
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import discard
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore
from tinymlaas.workers.build.size_limits import check_size_limits

_FACTS = "facts"  # the stored array that holds the `ReferenceInfo` as JSON
# An allowance for each stored array: its header, its directory entries, and all of `ReferenceInfo`.
_OVERHEAD_BYTES = 2048
# The libraries whose versions are part of the cache key.
_LIBRARIES = ("onnx", "onnxruntime", "ai-edge-litert", "tflite-micro", "numpy")

_Line = Annotated[str, Field(max_length=400, pattern=r"^[ -~]*$")]
_Name = Annotated[_Line, Field(min_length=1, max_length=100)]
# The Python modules to preload for the sandbox job that runs a model of each format.
_ONNX_MODULES = ("numpy.ma", "numpy.random", "onnx.reference.ops", "tinymlaas.models.onnx.ort")
_TFLITE_MODULES = (
    "ai_edge_litert.interpreter",
    "ai_edge_litert.schema_py_generated",
    "numpy.ma",
    "numpy.random",
    "tflite_micro",
)


class ReferenceInfo(Model):
    """Describes the reference runtime that checked a model, and whether bits must match."""

    # The runtime whose outputs the module is held to.
    name: _Name
    # Whether a module that promises exact results must give this runtime's bits.
    exact: bool = False
    # The other runtime that ran the first few inputs, if there was one.
    second: _Name | None = None
    # Whether the first runtime ran the user's file itself.
    as_given: bool = True
    # How many inputs it takes to reach all leaves of trees and rows of tables.
    needed: int = 0
    # Where the two runtimes disagree; usually empty.
    remark: _Line = ""
    # How many calls of the reference it took to find the inputs.
    searched: Annotated[int, Field(ge=0, lt=1 << 32)] = 0
    # The layer and the output's position of each recorded intermediate tensor.
    inner_places: tuple[tuple[int, int], ...] = ()
    # The indices of the inputs after which those tensors were recorded.
    inner_samples: tuple[int, ...] = ()


@dataclass(frozen=True)
class Reference:
    """Test inputs with the reference runtime's outputs, and a second runtime's for a few.

    `inner_arrays` are the first one's tensors between layers; see `inner`.
    A module stores the first `golden_count` inputs.
    """

    facts: ReferenceInfo
    vectors: Vectors
    second: tuple[Array, ...] = ()
    inner_arrays: tuple[Array, ...] = ()
    golden_count: int = GOLDEN_SAMPLES

    @property
    def inner(self) -> InnerTensors:
        """The reference's intermediate tensors and state, if it is exact."""
        all_tensors = InnerTensors(
            self.facts.inner_places, self.facts.inner_samples, self.inner_arrays
        )
        return all_tensors.head(self.vectors.samples)

    @property
    def name(self) -> str:
        """The name and version of the reference runtime, such as onnxruntime."""
        return self.facts.name

    @property
    def golden(self) -> Vectors:
        """The first few test inputs and outputs, which a module stores as golden vectors."""
        return self.vectors.select(slice(self.golden_count))

    @property
    def samples(self) -> list[list[Array]]:
        """The test inputs as a list of samples, each with one array per model input."""
        return split_samples(self.vectors.inputs, self.vectors.samples)

    def head(self, count: int) -> Reference:
        """Return this reference data cut down to its first `count` test inputs."""
        second = tuple(output[:count] for output in self.second)
        return replace(self, vectors=self.vectors.select(slice(count)), second=second)


def fetch_model_files(
    job: CandidateJob, store: ObjectStore, user_files: Mapping[str, UserFile] | None = None
) -> ModelFiles:
    """Fetch a job's model from the store: the static-shape version, and the user's original.

    A file that is in memory among the `user_files`, by its digest, is not read a second time.

    Raises:
        ObjectUnusable: one of them is missing or damaged.
    """

    def fetch(digest: str) -> bytes:
        file = (user_files or {}).get(digest)
        return (file and file.data) or store.get(keys.blob(digest))

    source = fetch(job.source_digest) if job.source_digest != job.static_digest else None
    return ModelFiles(job.task.summary, fetch(job.static_digest), source, job.signature)


def make_reference(files: ModelFiles) -> Reference:
    """Generate a sequence of test inputs for a model, and run the reference runtime on them.

    Raises:
        UnsupportedModel: the reference lacks an operator, or refuses the model.
        CompilerCrashed: it crashed, or returned tensors that are not the model's; or the summary is
            beyond the limits.
    """
    summary = files.summary
    check_size_limits(summary)
    golden_vectors = _with_fallbacks(
        lambda effort: sandbox.call(jobs.generate_vectors, files, effort, **_sandbox_job(files)),
        *Effort,
    )
    return _validate_reference(
        golden_vectors, summary, range(GOLDEN_SAMPLES, _max_samples(summary) + 1)
    )


def reference_for_user_samples(files: ModelFiles, samples: Sequence[Sequence[Array]]) -> Reference:
    """Run the reference runtime on the user's `samples`, keeping those with finite outputs.

    Raises:
        UnsupportedModel: there are none. For other errors see `make_reference`.
    """
    lists = [list(sample) for sample in samples]
    job = _sandbox_job(files)
    golden_vectors = _with_fallbacks(
        lambda effort: sandbox.call(jobs.vectors_for_samples, files, lists, effort, **job),
        Effort.BOTH,
        Effort.ONE_REFERENCE,
    )
    return _validate_reference(golden_vectors, files.summary, range(1, len(samples) + 1))


def compute_model_outputs(
    files: ModelFiles, samples: list[list[Array]], *, sequence: bool, resets: tuple[int, ...] = ()
) -> list[Array]:
    """Return each output of the model for all `samples`, which may continue a `sequence`.

    The model's state is reset before each sample whose index is in `resets`.

    Raises:
        UnsupportedModel, CompilerCrashed: see `make_reference`.
    """
    outputs = sandbox.call(
        jobs.run_samples, files, samples, sequence, resets, **_sandbox_job(files)
    ).outputs
    types_and_shapes = [
        (np.dtype(s.dtype.value), (len(samples), *s.shape)) for s in files.summary.outputs
    ]
    if [(output.dtype, output.shape) for output in outputs] != types_and_shapes:
        raise CompilerCrashed(
            "the reference interpreter, which computes the expected outputs, returned tensors "
            "that are not the model's"
        )
    return outputs


def classify_samples(files: ModelFiles, samples: Sequence[Sequence[Array]]) -> list[int]:
    """Return the class that wins for each of a sequence of `samples`; none if that is unknown."""
    lists = [list(sample) for sample in samples]
    try:
        classes = sandbox.call(jobs.classify_samples, files, lists, **_sandbox_job(files))
    except (Rejection, CompilerCrashed):  # the comparison that follows reports it
        return []
    return classes if len(classes) == len(samples) else []


def rank_samples(files: ModelFiles, samples: Sequence[Sequence[Array]], count: int) -> list[int]:
    """Return the indices of up to `count` samples that together reach most of the model."""
    lists = [list(sample) for sample in samples]
    try:
        ranking = sandbox.call(jobs.rank_samples, files, lists, count, **_sandbox_job(files))
    except (Rejection, CompilerCrashed):  # the comparison that follows reports it
        return []
    return [number for number in dict.fromkeys(ranking) if 0 <= number < len(samples)][:count]


def rate_singularities(files: ModelFiles, vectors: Vectors) -> list[int]:
    """Rate the huge, infinite or NaN values that the model computes for each input.

    Each rating is a `Singularity`. All are 0 if the reference cannot show its tensors.
    """
    samples = split_samples(vectors.inputs, vectors.samples)
    try:
        singularities = sandbox.call(find_singularities, files, samples, **_sandbox_job(files))
    except (Rejection, CompilerCrashed):
        singularities = []
    return singularities if len(singularities) == len(samples) else [0] * len(samples)


def measure_tolerance(files: ModelFiles, name: str, vectors: Vectors, *, sequence: bool) -> Array:
    """Measure, per sample and output, how much rounding alone changes the reference's result."""
    samples = split_samples(vectors.inputs, vectors.samples)
    rounding_errors = sandbox.call(
        jobs.measure_tolerance, files, samples, name, sequence, **_sandbox_job(files)
    )
    return _validate_tolerances(rounding_errors, vectors)


def measure_summation_tolerance(files: ModelFiles, vectors: Vectors) -> Array:
    """Measure the same as `measure_tolerance` for the rounding of sums inside a float model."""
    samples = split_samples(vectors.inputs, vectors.samples)
    summation_errors = sandbox.call(measure_summation_error, files, samples, **_sandbox_job(files))
    return _validate_tolerances(summation_errors, vectors)


def _validate_tolerances(rounding_errors: Array, vectors: Vectors) -> Array:
    if (
        rounding_errors.shape != (vectors.samples, len(vectors.outputs))
        or not (rounding_errors >= 0).all()
    ):
        raise CompilerCrashed(
            "the reference interpreter, which computes the expected outputs, returned invalid "
            "estimates of its rounding error"
        )
    return rounding_errors


def run_in_float64(files: ModelFiles, vectors: Vectors, *, sequence: bool) -> tuple[Array, ...]:
    """Evaluate the model in float64 on the inputs of `vectors`, and return its outputs.

    Where it cannot, because it lacks an operator or would take too long, they are those of
    `vectors`.
    """
    samples = split_samples(vectors.inputs, vectors.samples)
    exact_outputs = sandbox.call(
        jobs.run_in_float64, files, samples, sequence, **_sandbox_job(files)
    )
    if not exact_outputs:
        return vectors.outputs
    forms = [
        [(output.dtype, output.shape[1:]) for output in side]
        for side in (exact_outputs, vectors.outputs)
    ]
    if forms[0] != forms[1] or any(
        not output.ndim or len(output) > len(samples) for output in exact_outputs
    ):
        raise CompilerCrashed(
            "the reference interpreter, which computes the expected outputs, returned tensors "
            "that are not the model's"
        )
    pairs = zip(exact_outputs, vectors.outputs, strict=True)
    return tuple(
        np.concatenate([exact, reference_output[len(exact) :]]) for exact, reference_output in pairs
    )


def run_in_litert(files: ModelFiles, vectors: Vectors, *, fast: bool) -> tuple[str, list[Array]]:
    """Run the inputs of `vectors` in LiteRT as one sequence; return its name and its outputs.

    Raises:
        Rejection, CompilerCrashed: it cannot run the model.
    """
    samples = split_samples(vectors.inputs, vectors.samples)
    answers = sandbox.call(jobs.run_in_litert, files, samples, fast, **_sandbox_job(files))
    if [x.shape for x in answers.outputs] != [x.shape for x in vectors.outputs]:
        raise CompilerCrashed(
            "the reference interpreter, which computes the expected outputs, returned tensors "
            "that are not the model's"
        )
    return answers.name, answers.outputs


def read_selection(files: ModelFiles, vectors: Vectors) -> Selection | None:
    """Return the scores by which the reference selects its boxes for the inputs of `vectors`."""
    samples = split_samples(vectors.inputs, vectors.samples)
    selection = sandbox.call(find_selection, files, samples, **_sandbox_job(files))
    if selection is not None and not (
        selection.scores.shape[:-1] == (len(samples),)
        and selection.scores.shape == selection.is_contested.shape
        and set(selection.outputs) <= set(range(len(vectors.outputs)))
    ):
        raise CompilerCrashed(
            "the reference interpreter, which computes the expected outputs, returned tensors "
            "that are not the model's"
        )
    return selection


def _sandbox_job(files: ModelFiles) -> JobOptions:
    runners = _ONNX_MODULES if files.summary.format is ModelFormat.ONNX else _TFLITE_MODULES
    return JobOptions(step=WorkKind.REFERENCE, what="the reference", imports=runners)


def _with_fallbacks(ask: Callable[[Effort], GoldenVectors], *efforts: Effort) -> GoldenVectors:
    """Run the reference, retrying with simpler settings each time that it fails.

    The second reference runtime or an unusual input may be to blame.
    """
    for effort in efforts[:-1]:
        try:
            return ask(effort)
        except (Rejection, CompilerCrashed):
            continue
    return ask(efforts[-1])


def _max_samples(summary: ModelSummary) -> int:
    return GOLDEN_SAMPLES + budget.extra_count(summary) + budget.contrast_count(summary)


def _validate_reference(
    golden_vectors: GoldenVectors, summary: ModelSummary, counts: range
) -> Reference:
    """Check the sandbox's answer, and convert it. `counts` are the allowed numbers of samples."""
    second = golden_vectors.second
    try:
        facts = ReferenceInfo(
            name=golden_vectors.answers.name,
            exact=golden_vectors.answers.exact,
            second=second.name if second else None,
            as_given=golden_vectors.as_given,
            needed=golden_vectors.needed,
            remark=golden_vectors.remark,
            searched=golden_vectors.searched,
            inner_places=golden_vectors.inner.tensor_ids,
            inner_samples=golden_vectors.inner.samples,
        )
    except ValidationError:
        raise CompilerCrashed(
            "the reference interpreter, which computes the expected outputs, returned an invalid "
            "name or remark"
        ) from None
    vectors = Vectors(tuple(golden_vectors.inputs), tuple(golden_vectors.answers.outputs))
    reference = Reference(
        facts, vectors, tuple(second.outputs) if second else (), golden_vectors.inner.arrays
    )
    if (fault := _find_fault(reference, summary, counts)) is not None:
        raise CompilerCrashed(
            f"the reference interpreter, which computes the expected outputs, returned {fault}"
        )
    return reference


def _find_fault(reference: Reference, summary: ModelSummary, counts: range) -> str | None:
    """Say how the reference's arrays mismatch the model's tensors or sample count, if they do."""
    facts = reference.facts
    vectors = reference.vectors
    second = reference.second
    sides = [(vectors.inputs, summary.inputs), (vectors.outputs, summary.outputs)]
    if reference.facts.second is not None:
        sides.append((second, summary.outputs))
    for arrays, specs in sides:
        types_and_shapes = [(array.dtype, array.shape[1:]) for array in arrays if array.ndim]
        if len(arrays) != len(specs) or types_and_shapes != [
            (np.dtype(s.dtype.value), s.shape) for s in specs
        ]:
            return "tensors that are not the model's"
    lengths = {len(array) for array in (*vectors.inputs, *vectors.outputs)}
    second_lengths = {len(array) for array in second}
    if len(lengths) != 1 or vectors.samples not in counts or len(second_lengths) > 1:
        return "the wrong samples"
    inner = InnerTensors(facts.inner_places, facts.inner_samples, reference.inner_arrays)
    if not inner.is_consistent(vectors.samples):
        return "the wrong intermediate tensors"
    return None if all(0 < n <= vectors.samples for n in second_lengths) else "too many samples"


def load_or_make_reference(
    job: CandidateJob, pool: str, store: ObjectStore, compute: Callable[[], Reference]
) -> Reference:
    """Return the outputs that `pool` has stored for the job's model, or compute and store them.

    Raises:
        StoreError: the store fails.
    """
    key = _cache_key(job, pool)
    try:
        return _load_cached_reference(key, job.task.summary, store)
    except ObjectNotFound:
        pass
    except ObjectDamaged as error:
        discard(store, key, error)
    except ValueError as error:
        discard(store, key, ObjectDamaged(f"{key.path} is damaged: {error}"))
    reference = compute()
    store.put_if_absent(key, _encode_reference(reference))
    return reference


def _cache_key(job: CandidateJob, pool: str) -> keys.Key:
    facts = {
        "service": service_digest(),
        "source": job.source_digest,
        "summary": job.task.summary.model_dump(mode="json"),
        "libraries": installed_versions(set(_LIBRARIES)),
    }
    return keys.model_reference(pool, job.static_digest, digest_of(facts))


def _encode_reference(reference: Reference) -> bytes:
    vectors = reference.vectors
    sides = {"input": vectors.inputs, "output": vectors.outputs, "second": reference.second}
    sides["inner"] = reference.inner_arrays
    arrays: dict[str, Any] = {
        f"{side}_{i}": array for side, tensors in sides.items() for i, array in enumerate(tensors)
    }
    arrays[_FACTS] = np.frombuffer(reference.facts.model_dump_json().encode(), np.uint8)
    file = io.BytesIO()
    np.savez(file, **arrays)
    return file.getvalue()


def _load_cached_reference(key: keys.Key, summary: ModelSummary, store: ObjectStore) -> Reference:
    """Load a model's cached reference outputs, reading no more bytes than they can need.

    Raises:
        ObjectNotFound: there is none.
        ValueError: it is damaged, or belongs to another model.
    """
    # The outputs count twice, since a second runtime's are stored too.
    specs = (*summary.inputs, *summary.outputs, *summary.outputs)
    members = len(specs) + 1
    bound = _max_samples(summary) * sum(spec.nbytes for spec in specs)
    if summary.format is ModelFormat.TFLITE:
        members = members + inner_tensors.MAX_TENSOR_IDS
        bound = bound + inner_tensors.MAX_BYTES
    bound += members * _OVERHEAD_BYTES
    object_info = store.head(key)
    if object_info is None:
        raise ObjectNotFound(f"{key.path} is missing")
    if object_info.size > bound:
        raise ValueError(
            f"the cached reference outputs are too large for the model: {object_info.size} bytes"
        )
    try:
        file = Npz(store.get(key), key.path, ZipLimits(members=members, unpacked_bytes=bound))
        facts = ReferenceInfo.model_validate_json(_read_array(file, _FACTS).tobytes())
        inputs = _read_tensors(file, "input", summary.inputs)
        outputs = _read_tensors(file, "output", summary.outputs)
        second = _read_tensors(file, "second", summary.outputs) if facts.second else ()
        inner = _read_tensors(file, "inner", facts.inner_places)
    except UsageError as error:
        raise ValueError(f"the cached reference outputs cannot be read: {error}") from error
    reference = Reference(facts, Vectors(inputs, outputs), second, inner)
    if fault := _find_fault(reference, summary, range(GOLDEN_SAMPLES, _max_samples(summary) + 1)):
        raise ValueError(f"the cached reference outputs are invalid: they hold {fault}")
    return reference


def _read_tensors(file: Npz, side: str, tensors: Sized) -> tuple[Array, ...]:
    return tuple(_read_array(file, f"{side}_{i}") for i in range(len(tensors)))


def _read_array(file: Npz, name: str) -> Array:
    array = file.get(name)
    if array is None:
        raise ValueError(f"the cached reference outputs lack the array {name}")
    return array
