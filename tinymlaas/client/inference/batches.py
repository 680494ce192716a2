"""Runs a module on a user's data piece by piece, so that a whole test set fits into memory.

A stream is a module that takes a live signal a few readings at a time. It keeps state between
calls, and is reset at the `starts` of the samples, where a new recording begins.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np

from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.progress import Progress
from tinymlaas.data.samples import (
    Batch,
    FolderBatches,
    IndexFile,
    ModelTensors,
    Samples,
    open_batches,
)
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.arrays import Array, Call
from tinymlaas.module.verify.replay.archive_run import merge_runs
from tinymlaas.module.verify.replay.evaluating import may_be_autoencoder
from tinymlaas.module.verify.replay.long_runs import PieceRunner
from tinymlaas.module.verify.replay.unrounded import samples_for_evaluation
from tinymlaas.module.verify.run import can_resume
from tinymlaas.module.verify.run_job import RunResult

# `Read` reads the same file again for other tensors. `Report` gets the text of a stage.
Read = Callable[[ModelTensors], Samples]
Report = Callable[[str], None]
# The most bytes of samples in one run of the module.
_PIECE_BYTES = 8 << 20
_RUN_INSTRUCTIONS = 4 * 10**9  # well within the time that QEMU has for a run


@dataclass(frozen=True)
class RunOutcome:
    """The result of running a module on a file or a folder.

    `ran` has the module's outputs, and `expected` those of the original model, if that was run.
    `loaded` has the labels and remarks. For a folder or a long recording it keeps the samples only
    if the evaluation needs them. `files` are the paths within a folder, in the order in which they
    were run; a file that was run in several takes is listed for each.
    """

    loaded: Samples
    ran: RunResult
    expected: list[Array] | None
    files: Sequence[str] = ()


@dataclass(frozen=True)
class BatchRunner:
    """Runs a module on data in pieces that fit into memory and into a simulator's time limit.

    Attributes:
        manifest: The module's manifest.
        tensors: The inputs and outputs that the samples are read for.
        run: Runs a list of samples; see `run_module`. Its keyword `resets` lists the samples before
            which a stream is reset. Its keyword `arena` continues a sequence from the memory that
            the previous piece left.
        original: Computes the original model's outputs for the same samples.
        sequence: Whether the samples continue each other, so that state is kept between them.
        progress: Is told which piece runs.
        on_board: Whether a whole file is run at once, since a board takes no arena and has no time
            limit.
        file_pattern: Selects and labels the files of a folder.
        index: The user's table of the takes.
    """

    manifest: ModuleManifest
    tensors: ModelTensors
    run: Callable[..., RunResult]
    original: Callable[[Samples, Read], list[Array]] | None
    sequence: bool
    progress: Progress
    on_board: bool = False
    file_pattern: str | None = None
    index: IndexFile | None = None

    def run_on_data(self, data: Path | UserFile, limit: int | None) -> RunOutcome:
        """Run the module on the first `limit` samples of a file or a folder.

        Progress is reported unless there are few enough samples to run at once.

        Raises:
            UsageError: they cannot be read, or do not go with the module.
        """
        name = data.resolve().name if isinstance(data, Path) else data.name
        reported = False

        def report(stage: str) -> None:
            nonlocal reported
            reported = True
            self.progress.stage(name, stage)

        with open_batches(
            data,
            self.manifest,
            self.tensors,
            limit,
            is_sequence=self.sequence,
            pattern=self.file_pattern,
            index=self.index,
        ) as source:
            if isinstance(source, Batch):
                outcome = self._run_on_batch(source, report)
            else:
                outcome = self._run_on_folder(source, report)
        if reported:
            self.progress.end(name, "done")
        files = [part.file for part in outcome.loaded.parts]
        return replace(outcome, files=files or source.paths)

    @property
    def _can_resume_sequence(self) -> bool:
        """Whether a sequence of samples can be run in parts, passing the module's memory on."""
        return self.sequence and not self.on_board and can_resume(self.manifest)

    @property
    def _samples_in_a_run(self) -> int:
        """How many samples one run may have, by their size and by the instructions of each."""
        count = _PIECE_BYTES // max(self.tensors.sample_bytes, 1)
        verified = self.manifest.verification
        if verified is not None and verified.instructions:
            count = min(count, _RUN_INSTRUCTIONS // verified.instructions)
        return max(count, 1)

    def _run_on_batch(self, batch: Batch, report: Report) -> RunOutcome:
        """Run the module on the samples of one file."""
        is_large = batch.file.size > _PIECE_BYTES
        in_one_run = self.on_board or (self.sequence and not self._can_resume_sequence)
        # Each part comes with the number of samples in the whole file.
        parts: Iterable[tuple[Samples, int]]
        loaded = Samples([], None)
        expected = None
        evaluated = None
        # These cases need all samples at once; an autoencoder is judged against its own inputs.
        if in_one_run or self.original is not None or may_be_autoencoder(self.tensors):
            if is_large:
                report("reading")
            loaded = batch.load(self.tensors)
            expected = None if self.original is None else self.original(loaded, batch.load)
            evaluated = samples_for_evaluation(self.tensors, loaded, batch.load)
            parts = [(loaded, len(loaded.samples))]
        else:
            parts = batch.load_in_parts(self.tensors)
        # `iter_calls` updates `loaded` and `total` as it reads each part.
        total = 0

        # A call is a sample, and whether the stream is reset before it.
        def iter_calls() -> Iterator[Call]:
            nonlocal loaded, total
            for loaded, total in parts:  # noqa: B007 - the last part has the labels and remarks
                starts = set(loaded.starts if self.manifest.is_streaming else ())
                yield from (
                    (sample, index in starts) for index, sample in enumerate(loaded.samples)
                )

        def announce(first: int, end: int) -> None:
            if end - first < total or is_large:
                report(f"running samples {first + 1:,} to {end:,} of {total:,}")

        at_once = sys.maxsize if in_one_run else self._samples_in_a_run
        runner = PieceRunner(self.run, at_once, self.sequence, self._can_resume_sequence)
        runs = list(runner.run_in_pieces(iter_calls(), announce))
        # Only the last part's samples are left, and those alone are of no use.
        if len(loaded.samples) < total:
            loaded = replace(loaded, samples=[])
        return RunOutcome(evaluated or loaded, merge_runs(runs), expected)

    def _run_on_folder(self, folder: FolderBatches, report: Report) -> RunOutcome:
        """Run the module on a folder's files in batches, and join the batches' outcomes."""
        outcomes = list(self._run_on_batches(folder, report))
        loaded = folder.join_samples(
            [outcome.loaded for outcome in outcomes],
            [len(outcome.ran.outputs) for outcome in outcomes],
        )
        expected = zip(*(outcome.expected or () for outcome in outcomes), strict=True)
        merged_run = merge_runs([outcome.ran for outcome in outcomes])
        return RunOutcome(loaded, merged_run, list(map(np.concatenate, expected)) or None)

    def _run_on_batches(self, folder: FolderBatches, report: Report) -> Iterator[RunOutcome]:
        """Yield the outcome of each batch of files. Only an autoencoder's samples are kept."""
        done = 0
        total = sum(folder.file_counts)
        for number, count in enumerate(folder.file_counts):
            last = done + count
            files = f"file {last:,}" if count == 1 else f"files {done + 1:,} to {last:,}"
            files += f" of {total:,}"
            if len(folder.file_counts) > 1:
                report(f"running {files}")
            report_with_files = partial(_report_stage_with_prefix, report, files)
            outcome = self._run_on_batch(folder.open_batch(number), report_with_files)
            if not may_be_autoencoder(self.tensors):
                outcome = replace(outcome, loaded=replace(outcome.loaded, samples=[]))
            yield outcome
            done = last


def _report_stage_with_prefix(report: Report, files: str, stage: str) -> None:
    report(f"{files}: {stage}")
