"""Runs a module's samples on a board that has the module's harness."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.module.manifest import Level
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.module.verify import harness_streams
from tinymlaas.module.verify.board.links import BoardLink
from tinymlaas.module.verify.board.protocol import HarnessClient, HarnessInfo
from tinymlaas.module.verify.board.sample_progress import with_progress
from tinymlaas.module.verify.board.stopwatch import InferenceTime, time_inference
from tinymlaas.module.verify.harness_streams import Sample
from tinymlaas.module.verify.run_job import RunResult

# Espressif's counter has 32 bits, which last for 26 s at 160 MHz.
_MAX_COUNTED_SECONDS = 25


def run_on_board(
    link: BoardLink,
    module: str,
    inputs: Sequence[TensorSpec],
    outputs: Sequence[TensorSpec],
    samples: Sequence[Sample],
    patience: float,
    *,
    resets: Collection[int] = (),
    progress: Progress | None = None,
) -> RunResult:
    """Run `samples` on the board's module, whose archive must have the SHA-256 `module`.

    The module forgets its state before the samples whose numbers are in `resets`. The time is that
    of the first sample. Instructions are known if the core counts them, the stack never.

    Raises:
        BoardFailed: the board is silent for `patience` seconds, or reports a failure.
        LinkFailed: the connection failed.
        VerificationError: the board has another module.
    """
    board = HarnessClient(link, patience)
    facts = board.read_harness_info()
    _check_harness_module(facts, module, link)
    # This is the count of an empty call, which every other count includes.
    overhead = board.init().count
    answers = []
    counts = []
    for number, sample in enumerate(with_progress(samples, progress or Silent())):
        if number in resets:
            board.init()
        counts.append(board.run(number, harness_streams.to_bytes(sample, inputs)).count - overhead)
        output_bytes = b"".join(board.read_output(i, spec.nbytes) for i, spec in enumerate(outputs))
        answers.append(harness_streams.parse_outputs(output_bytes, 0, outputs))
    valid_counts = tuple(counts) if min(counts, default=0) > 0 else ()
    instructions, cycles = (valid_counts, ()) if facts.counts_instructions else ((), valid_counts)
    # An inference may overwrite its inputs, and running again on overwritten indices is not safe.
    may_have_indices = any(spec.dtype in (DType.INT32, DType.INT64) for spec in inputs)
    timing = time_inference(
        board, harness_streams.to_bytes(samples[0], inputs), repeatable=not may_have_indices
    )
    result = RunResult(
        outputs=tuple(answers),
        instructions=max(instructions, default=None),
        instructions_by_sample=instructions,
        stack_bytes=None,
        machine=f"the board at {link.name}",
        simulator="",
        level=Level.MEASURED,
        cycles=min(cycles, default=None),
    )
    return result if timing is None else _with_timing(result, timing)


def _with_timing(result: RunResult, took: InferenceTime) -> RunResult:
    """Return `result` with the measured time, and with the cycles if they are known.

    A cycle count that may have wrapped is dropped. Without a count, the cycles are computed from
    the board's timer and the core's frequency.
    """
    cycles = result.cycles if took.seconds < _MAX_COUNTED_SECONDS else None
    if cycles is None and took.timer_hz and took.clock_hz:
        cycles = round(took.seconds * took.clock_hz)
    timed_by = "this computer's clock"
    if took.timer_hz:
        timed_by = f"the board's timer at {took.timer_hz / 1e6:g} MHz"
    milliseconds = round(1e3 * took.seconds, 6)
    return replace(
        result, milliseconds=milliseconds, cycles=cycles, clock_hz=took.clock_hz, timed_by=timed_by
    )


def _check_harness_module(facts: HarnessInfo, module: str, link: BoardLink) -> None:
    if facts.module != module:
        raise VerificationError(
            f"the board at {link.name} runs another module (archive {facts.module[:12]}…, not "
            f"{module[:12]}…): flash this module's harness"
        )
