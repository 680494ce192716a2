"""Runs a module's samples on a board."""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.manifest import Level
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.verify import harness_streams
from tinymlaas.verify.board.links import Link
from tinymlaas.verify.board.protocol import Board, HarnessInfo
from tinymlaas.verify.board.stopwatch import time_inference
from tinymlaas.verify.harness_streams import Sample
from tinymlaas.verify.run_job import RunResult


def run_on_board(
    link: Link,
    module: str,
    inputs: Sequence[TensorSpec],
    outputs: Sequence[TensorSpec],
    samples: Sequence[Sample],
    patience: float,
) -> RunResult:
    """Run `samples` on the board's module, whose archive must have the SHA-256 `module`.

    Instructions are known if the core counts them, the stack never.

    Raises:
        BoardFailed: the board is silent for `patience` seconds, or reports a failure.
        LinkFailed: the connection failed.
        VerificationError: the board has another module.
    """
    board = Board(link, patience)
    facts = board.hello()
    _check(facts, module, link)
    empty = board.init().count
    answers, counts = [], []
    for number, sample in enumerate(samples):
        counts.append(board.run(number, harness_streams.raw(sample, inputs)).count - empty)
        got = b"".join(board.read(i, spec.nbytes) for i, spec in enumerate(outputs))
        answers.append(harness_streams.arrays(got, 0, outputs))
    counted = tuple(counts) if facts.counts_instructions and min(counts, default=0) > 0 else ()
    indices = any(spec.dtype in (DType.INT32, DType.INT64) for spec in inputs)
    seconds = time_inference(board, harness_streams.raw(samples[0], inputs), repeatable=not indices)
    return RunResult(
        outputs=tuple(answers),
        instructions=max(counted, default=None),
        instructions_by_sample=counted,
        stack_bytes=None,
        machine=f"the board at {link.name}",
        simulator="",
        level=Level.MEASURED,
        milliseconds=None if seconds is None else round(1e3 * seconds, 6),
    )


def _check(facts: HarnessInfo, module: str, link: Link) -> None:
    if facts.module != module:
        raise VerificationError(
            f"the board at {link.name} runs another module (archive {facts.module[:12]}…, not "
            f"{module[:12]}…): flash this module's harness"
        )
