"""Shares a large float module's test inputs between a simulated Linux core and the host.

The host runs the same sources with their scalar kernels, many times as fast as the simulator. It
cannot show a fault of the core's vector kernels, so the core keeps the inputs that show most:

- The first typical ones, in arenas of garbage. Only these are golden: the module stores no input
  that its own code has not passed.
- The loudest one. If the module has Winograd layers, it makes them take their direct convolution.
- A loud one that is partly zero. It runs in the arena that the loudest one has left.

The host decides nothing. An input goes to the core too unless the host's outputs *agree*, which
means that they are within the usual tolerance and need no allowance for rounding. If the core's
outputs for a golden input do not agree, or a constant could pass both, all inputs go there.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np

from tinymlaas.contract.compiler_names import NATIVE, has_weights_block
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.contract.progress import get_input_listener, report_inputs_to
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import compare, float_tolerances, is_within
from tinymlaas.module.golden_vectors import split_samples, stack
from tinymlaas.module.toolchain.static_library import Library, build_library
from tinymlaas.module.verify.harness_streams import Sample
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.noisy_models import is_flat
from tinymlaas.module.verify.reference.random_inputs import flatten_sample
from tinymlaas.module.verify.repeats import GARBAGE_ORDERS, plan_fills
from tinymlaas.module.verify.run import RunResult, run_module
from tinymlaas.module.verify.run_job import StackUse
from tinymlaas.module.verify.sample_errors import sample_errors
from tinymlaas.system import side_work
from tinymlaas.workers.build.verification.reference_outputs import Reference
from tinymlaas.workers.build.verification.stand_in_build import HOST, link_stand_ins
from tinymlaas.workers.build.verification.weak_checks import flat_outputs
from tinymlaas.workers.compilers.interface import CompilerOutput

_GOLDEN_COUNT = 2
_MIN_ZERO_SHARE = 0.25  # of the elements of an input that is partly zero
_FALLBACK_CHECK = b"vec_winograd_suits("  # the function in ``nn_winograd_check.h``


def can_share(job: CandidateJob, compiled: Compiled) -> bool:
    """Return whether a module is slow to simulate, and its sources run on the host too."""
    task = job.task
    is_portable = job.compiler == NATIVE and not compiled.objects
    return (
        is_portable
        and budget.is_slow_on_linux(task)
        and budget.is_plain_float(task.summary)
        and not has_weights_block(task.options)  # new weights get all inputs on the core
    )


def has_fallback(library: Library) -> bool:
    """Return whether a module has Winograd layers, which compute some inputs in another way."""
    return any(_FALLBACK_CHECK in source for source in library.sources.values())


def choose_loud_inputs(samples: Sequence[list[Array]]) -> list[int]:
    """Return the indices of the loudest input after the golden ones, and of a partly zero one."""
    points = {row: flatten_sample(samples[row]) for row in range(_GOLDEN_COUNT, len(samples))}

    def rate_loudness(row: int) -> tuple[bool, float]:
        return not is_flat(samples[row]), np.abs(points[row]).max()

    def rate_zeros(row: int) -> tuple[bool, bool]:
        return not is_flat(samples[row]), np.mean(points[row] == 0) >= _MIN_ZERO_SHARE

    loudest, *quieter_rows = sorted(points, key=rate_loudness, reverse=True)
    return [loudest, max(quieter_rows, key=rate_zeros)]


class SharedRun:
    """One run of a module on the inputs of a reference. A *row* is the index of an input."""

    def __init__(
        self,
        task: CompileTask,
        output: CompilerOutput,
        library: Library,
        reference: Reference,
        cache: Path,
    ) -> None:
        """Prepare to run `library`, which was built for the core from a compiler's `output`."""
        self._task = task
        self._output = output
        self._library = library
        self._reference = reference
        self._samples = reference.samples
        self._cache = cache
        self._core_runs: list[tuple[Sequence[int], RunResult]] = []
        self._listener = get_input_listener()
        self._done_rows: set[int] = set()
        self._lock = threading.Lock()

    def run(self, report_instructions: Callable[[int | None], None]) -> tuple[Reference, RunResult]:
        """Return the reference with its golden inputs, and the result for all inputs.

        For an input that ran only on the host, the result has the reference's own outputs, so that
        the host's rounding does not reach the module's certificate.

        Raises:
            RunFailed, ToolchainError: see `run_module`.
        """
        loud_rows = choose_loud_inputs(self._samples)
        host_rows = [
            row for row in range(_GOLDEN_COUNT, len(self._samples)) if row not in loud_rows
        ]
        doubtful_rows: list[int] = []
        first_garbage, second_garbage, third_garbage = GARBAGE_ORDERS
        # Idle processors begin with the last step, which is the longest.
        steps: list[Callable[[], object]] = [
            lambda: report_instructions(self._run_on_core([0], [first_garbage]).instructions),
            lambda: self._run_on_core([1], [second_garbage]),
            lambda: doubtful_rows.extend(self._check_on_host(host_rows)),
            lambda: self._run_on_core(loud_rows, [third_garbage, 0]),
        ]
        with report_inputs_to(lambda *_: None):  # a single run knows only its own inputs
            side_work.run_all(steps)
            reference = replace(self._reference, golden_count=_GOLDEN_COUNT)
            if not (self._golden_outputs_agree() and self._golden_outputs_vary()):
                reference = self._reference
                doubtful_rows = host_rows
            side_work.run_all([partial(self._run_on_core, [row], [0]) for row in doubtful_rows])
        return reference, self._merge_core_runs(reference.golden_count)

    def _run_on_core(self, rows: Sequence[int], garbage: Sequence[int]) -> RunResult:
        result = self._run_rows(self._library, self._task.target, rows, garbage)
        self._core_runs.append((rows, result))
        self._count_done(rows)
        return result

    def _check_on_host(self, rows: Sequence[int]) -> list[int]:
        """Run the inputs at `rows` on the host, and return those whose outputs do not agree."""
        compiled = link_stand_ins(self._output.compiled)
        files = self._output.files
        library = build_library(files, compiled, self._task.name, HOST, cache=self._cache)
        result = self._run_rows(library, HOST, rows, plan_fills(len(rows)))
        agrees = self._find_agreeing(self._merge_outputs([(rows, result)]))
        self._count_done([row for row in rows if agrees[row]])
        return [row for row in rows if not agrees[row]]

    def _run_rows(
        self, library: Library, target: CapabilityClass, rows: Sequence[int], garbage: Sequence[int]
    ) -> RunResult:
        return run_module(
            library,
            self._task.name,
            target,
            self._output.compiled,
            [self._samples[row] for row in rows],
            cache=self._cache,
            macs=self._task.summary.macs,
            thorough=True,
            skip_repeats=True,
            garbage=garbage,
        )

    def _count_done(self, rows: Sequence[int]) -> None:
        with self._lock:
            self._done_rows.update(rows)
            self._listener(len(self._done_rows), len(self._samples))

    def _merge_outputs(self, runs: Sequence[tuple[Sequence[int], RunResult]]) -> list[Sample]:
        """Return the outputs for all inputs: those of `runs`, and otherwise the reference's."""
        vectors = self._reference.vectors
        outputs: list[Sample] = [*split_samples(vectors.outputs, vectors.samples)]
        for rows, result in runs:
            for row, sample_outputs in zip(rows, result.outputs, strict=True):
                outputs[row] = sample_outputs
        return outputs

    def _find_agreeing(self, outputs: Sequence[Sample]) -> Array:
        """Return for each input whether its `outputs` agree."""
        expected = self._reference.vectors.outputs
        errors = sample_errors(expected, stack(outputs), expected, stepped=False)
        bounds = float_tolerances(self._task.summary.outputs)
        return np.asarray(~errors.exceeding(bounds).any(axis=1))

    def _golden_outputs_agree(self) -> bool:
        """Return whether the golden inputs alone make a self-test that the core passes."""
        golden = self._reference.vectors.select(slice(_GOLDEN_COUNT))
        outputs = self._merge_outputs(self._core_runs)[:_GOLDEN_COUNT]
        expected = split_samples(golden.outputs, _GOLDEN_COUNT)
        bounds = float_tolerances(self._task.summary.outputs)
        is_finite = all(np.isfinite(output).all() for output in golden.outputs)
        return is_finite and is_within(compare(expected, outputs, bounds))

    def _golden_outputs_vary(self) -> bool:
        """Return whether the golden inputs move each output that the usual five would move."""
        list_flat = partial(flat_outputs, self._task.summary, exact=False)
        usual_golden = self._reference.golden
        golden = usual_golden.select(slice(_GOLDEN_COUNT))
        return set(list_flat(golden.outputs)) <= set(list_flat(usual_golden.outputs))

    def _merge_core_runs(self, golden_count: int) -> RunResult:
        """Return one result for all runs on the core. Its time is that of the golden inputs."""
        runs = sorted(self._core_runs, key=lambda run: run[0][0])
        results = [result for _, result in runs]
        counts = tuple(
            count
            for rows, result in runs
            for row, count in zip(rows, result.costs, strict=False)
            if row < golden_count
        )
        depths = [result.stack.deepest for result in results if result.stack]
        stack_bytes = max(depths) if len(depths) == len(results) else None
        return replace(
            results[0],
            outputs=tuple(map(tuple, self._merge_outputs(runs))),
            instructions=max(counts, default=None),
            instructions_by_sample=counts,
            costs=(),
            stack_bytes=stack_bytes,
            stack=None if stack_bytes is None else StackUse(stack_bytes),
            samples_on_host=len(self._samples) - sum(len(rows) for rows, _ in runs),
        )
