"""Plants single faults in a module's C, and counts those that verification catches."""

from __future__ import annotations

import contextlib
import os
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np

from tests.support.faults.fault_models import Array, Subject
from tests.support.faults.faulty_module import Fault, FaultyModule
from tinymlaas import sandbox
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.job.jobs import CandidateJob, Inspection
from tinymlaas.contract.module.compiler import ArenaTensor, Compiled
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.summary import inspect
from tinymlaas.models.tflite import tflm_host
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.targets import catalog
from tinymlaas.workers.build.evaluation.sample_selection import count_user_samples, select_samples
from tinymlaas.workers.build.verification.arena_comparison import ArenaView
from tinymlaas.workers.build.verification.layer_probe import CannotProbe, LayerProbe
from tinymlaas.workers.build.verification.output_verification import Verifier, promises_exactness
from tinymlaas.workers.build.verification.reference_outputs import (
    Reference,
    make_reference,
    reference_for_user_samples,
)
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.native import plugin

BOARD = "nucleo-l4r5zi"
KERNELS = ({}, {"specialise": "off"})
COLUMNS = ("generated", "with samples", "no TFLM", "with samples")
_HELD_OUT_MACS = 1_000_000_000  # limits the time that a fault without an effect takes
_DRAWS = 6  # for each fault that is to count
_FLOAT_CHANGE = 1e-4
_COUNTS = 64  # in an exit status

Samples = list[list[Array]]


@dataclass
class Tally:
    """The faults that count, and for each of `COLUMNS` those that verification has missed."""

    faults: int = 0
    missed: list[list[Fault]] = field(default_factory=lambda: [[] for _ in COLUMNS])

    def __str__(self) -> str:
        shares = (1 - len(each) / max(self.faults, 1) for each in self.missed)
        return f"{self.faults:>7}" + "".join(f"{share:>14.1%}" for share in shares)


@dataclass(frozen=True)
class References:
    """What one system expects for the `generated` inputs, and for the samples that are `given`."""

    generated: Reference
    given: Reference


class Check:
    """Verifies a module as a build and the comparison on a user's samples do."""

    def __init__(self, job: CandidateJob, files: ModelFiles, module: FaultyModule) -> None:
        exact = promises_exactness(plugin.describe(), files.summary, job.task.kernels)
        compiler = BuiltInCompiler(plugin.__name__) if job.task.tapped else None
        self._verifier = Verifier(job, files, compiler, exact, Path(), "host", lambda _: None)
        self._module = module
        self._target = job.task.target
        compiled = module.compiled
        self._view = ArenaView(tensors=compiled.visible if exact else (), size=compiled.arena.size)

    def catches(self, references: References) -> tuple[bool, bool]:
        """Return whether the module fails without samples, and whether it fails with them."""
        verifier = self._verifier
        golden = references.generated.golden
        if self.find_fault(references.generated):
            return True, True
        on_samples = partial(verifier.verify_user_data, golden=golden)
        return False, bool(self.find_fault(references.given, on_samples))

    def find_fault(
        self, reference: Reference, verify: Callable[[Reference, Samples], object] | None = None
    ) -> str:
        """Return why the module fails on generated inputs, or with `verify`; "" if it passes."""
        verify = verify or self._verifier.verify_generated_inputs
        shown = set(self._view.samples_to_show(reference.inner, self._target))
        outputs, arenas = zip(*self._module.run(reference.samples, shown), strict=True)
        try:
            self._verifier.verify_arenas(reference, self._view, list(filter(None, arenas)))
            with mock.patch.object(LayerProbe, "_build", self._build_with_taps):
                verify(reference, list(outputs))
        except Failure as error:
            return str(error)
        return ""

    def _build_with_taps(self, _target: object) -> tuple[Compiled, Callable[..., object]]:
        if not self._module.compiled.taps:
            raise CannotProbe("the module keeps no tensors")
        return self._module.compiled, lambda tensors: partial(self._record, tensors)

    def _record(self, tensors: Sequence[ArenaTensor], samples: Samples) -> Samples:
        compiled = self._module.compiled
        every = [*compiled.outputs, *(inner.tensor for inner in compiled.taps)]
        places = [*map(every.index, tensors)]
        return [
            [each[n] for n in places]
            for each, _ in self._module.run(samples, with_inner_tensors=True)
        ]


def measure(subject: Subject, faults: int, seed: int, folder: Path) -> Tally:
    """Plant up to `faults` that count in each build of a model, and verify each."""
    found = inspect(subject.model, "model")
    files = ModelFiles(found.summary, found.model, subject.model)
    jobs = [make_native_job(files, options) for options in KERNELS]
    given, held_out = _split_samples(subject.samples, files)
    tally = Tally()
    built = set()
    with without_sandbox():
        systems = list(_make_references(files, jobs[0], given))
        for number, job in enumerate(jobs):
            module = FaultyModule(job.task, files.static, folder)
            if module.digest in built:  # a float model has only one set of kernels
                continue
            built.add(module.digest)
            check = Check(job, files, module)
            right = [y for y, _ in module.run(held_out)]
            if any(any(check.catches(each)) for each in systems):
                raise AssertionError("the module fails without a fault")
            drawn = module.draw_faults(np.random.default_rng([seed, number]))
            distinct = dict.fromkeys(islice(drawn, _DRAWS * faults))
            tried = ((f, _try_fault(f, module, held_out, right, check, systems)) for f in distinct)
            for fault, caught in islice(filter(lambda pair: pair[1], tried), faults):
                tally.faults += 1
                for missed, each in zip(tally.missed, caught, strict=True):
                    missed.extend([fault] * (not each))
    return tally


def without_sandbox() -> contextlib.AbstractContextManager[Any]:
    """Return a context in which the references run in this process."""
    return mock.patch.object(sandbox, "call", lambda function, *given, **_: function(*given))


def make_native_job(files: ModelFiles, options: dict[str, str]) -> CandidateJob:
    """Return the job that builds a model for `BOARD` with our own kernels."""
    digests = {"source_digest": sha256(files.source or b""), "static_digest": sha256(files.static)}
    job = make_job(
        Candidate(plugin.describe(), "portable", {"objective": "latency", **options}),
        Inspection(**digests, summary=files.summary),
        name="model",
        target=catalog.get(BOARD).capability_class(),
        shapes={},
        service="benchmark",
    )
    tapped = files.quantised and not promises_exactness(plugin.describe(), files.summary)
    return job.model_copy(update={"task": job.task.model_copy(update={"tapped": tapped})})


def _split_samples(real: Array, files: ModelFiles) -> tuple[Samples, Samples]:
    """Return the samples that a user gives, and those that are held out; a recording's halves."""
    (spec,) = files.summary.inputs
    if not files.summary.stateful:
        real = real[np.random.default_rng(0).permutation(len(real))]
    samples = [[each] for each in _quantise(real, spec).reshape(-1, *spec.shape)]
    half = len(samples) // 2
    return samples[:half], samples[half:][: _HELD_OUT_MACS // max(files.summary.macs, 1)]


def _quantise(real: Array, spec: TensorSpec) -> Array:
    if (steps := spec.quantization) is not None:
        limits = np.iinfo(spec.dtype.value)
        real = np.clip(np.rint(real / steps.scale) + steps.zero_point, limits.min, limits.max)
    return real.astype(spec.dtype.value)


def _make_references(files: ModelFiles, job: CandidateJob, given: Samples) -> Iterator[References]:
    """Yield the references with TFLM, and for an integer model those without it."""
    count = budget.GOLDEN_SAMPLES + budget.extra_count(files.summary, job.task.target)
    without_tflm = mock.patch.object(tflm_host, "available", return_value=False)
    for system in (contextlib.nullcontext(), *[without_tflm] * files.quantised):
        with system:
            selected = select_samples(files, given, count_user_samples(job.task))
            found = make_reference(files).head(count), reference_for_user_samples(files, selected)
        yield References(*found)


def _try_fault(
    fault: Fault,
    module: FaultyModule,
    held_out: Samples,
    right: Samples,
    check: Check,
    systems: Sequence[References],
) -> list[bool]:
    """Return for each of `COLUMNS` whether the fault is caught; nothing if it does not count."""
    if (child := os.fork()) == 0:
        status = 0
        try:
            with module.plant(fault), np.errstate(invalid="ignore"):  # a fault may write any NaN
                if _changes_outputs(module, held_out, right):
                    caught = [each for system in systems for each in check.catches(system)]
                    status = _COUNTS + sum(each << n for n, each in enumerate((caught * 2)[:4]))
        except Exception:
            traceback.print_exc()
            status = 1
        finally:
            os._exit(status)
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if status == 1:
        raise AssertionError(f"{fault} could not be judged")
    return [bool(status >> n & 1) for n in range(len(COLUMNS))] if status >= _COUNTS else []


def _changes_outputs(module: FaultyModule, samples: Samples, right: Samples) -> bool:
    columns = [np.stack(each) for each in zip(*right, strict=True)]
    limits = [_FLOAT_CHANGE * np.ptp(each) if each.dtype.kind == "f" else 0 for each in columns]
    return any(
        got.tobytes() != wanted.tobytes() and not np.abs(got - wanted.astype(float)).max() <= limit
        for (outputs, _), expected in zip(module.run(samples), right, strict=False)
        for got, wanted, limit in zip(outputs, expected, limits, strict=True)
    )
