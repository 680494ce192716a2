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

from tinymlaas.contract.codes import Code, about_file
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.text import path_text
from tinymlaas.evaluate.truth import join_truths
from tinymlaas.models.arrays import Array, Call
from tinymlaas.samples import (
    AT_ONCE,
    ArrayFolder,
    Folder,
    FolderChoice,
    IndexFile,
    LogFolder,
    ModelTensors,
    PictureFolder,
    Samples,
    cut_settings,
    load_class_labels,
    load_in_parts,
    load_module_samples,
    number_groups,
    open_folder,
    open_samples,
    open_sound_part,
    pack_folder,
    split_pictures,
    split_sounds,
)
from tinymlaas.user_files.excerpts import UserFile
from tinymlaas.user_files.zipped_folders import unpack_if_zipped
from tinymlaas.verify.replay.archive_run import merge_runs
from tinymlaas.verify.replay.evaluating import may_be_autoencoder
from tinymlaas.verify.replay.long_runs import PieceRunner
from tinymlaas.verify.replay.unrounded import samples_for_evaluation
from tinymlaas.verify.run import can_resume
from tinymlaas.verify.run_job import RunResult

# `Read` reads the same file again for other tensors. `Report` gets the text of a stage.
Read = Callable[[ModelTensors], Samples]
Report = Callable[[str], None]
# The most bytes of samples in one run of the module.
_PIECE_BYTES = 2 * AT_ONCE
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
        if isinstance(data, UserFile):
            if self.index is not None:
                raise UsageError("an index is for files: give the path of the recordings")
            return self._run_on_unpacked(data, limit)
        with unpack_if_zipped(data) as unpacked:
            return self._run_on_unpacked(unpacked, limit)

    def _run_on_unpacked(self, data: Path | UserFile, limit: int | None) -> RunOutcome:
        """Run the module on a file or folder that is not zipped, in the way that suits its kind."""
        name = data.resolve().name if isinstance(data, Path) else data.name
        reported = False

        def report(stage: str) -> None:
            nonlocal reported
            reported = True
            self.progress.stage(name, stage)

        choice = FolderChoice(most=limit, classes=self.tensors.classes, pattern=self.file_pattern)
        # With --sequence the files of a folder continue each other, unless the module is a stream.
        folder = None
        if isinstance(data, Path) and (self.index or data.is_dir()):
            folder = open_folder(data, "data", replace(choice, index=self.index))
        if isinstance(folder, ArrayFolder):
            data = folder.pack()
            folder = None
        if isinstance(data, UserFile):
            outcome = self._run_on_file(data, report, limit)
        elif folder is None:
            outcome = self._run_on_file(open_samples(data, "data", limit), report, limit)
        elif isinstance(folder, LogFolder):
            outcome = self._run_on_file(pack_folder(folder), report)
        elif self.manifest.is_streaming or not self.sequence:
            outcome = self._run_on_folder(folder, report)
        else:
            outcome = self._run_on_file(pack_folder(folder), report, limit)
        if reported:
            self.progress.end(name, "done")
        paths = [path.relative_to(folder.path) for path in folder.paths] if folder else []
        files = [part.file for part in outcome.loaded.parts]
        return replace(outcome, files=files or [path_text(path.as_posix()) for path in paths])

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

    def _run_on_file(
        self, file: UserFile, report: Report, limit: int | None = None, *, aligned: bool = False
    ) -> RunOutcome:
        """Run the module on the samples of one file; see `Cut` for `aligned`."""
        in_one_run = self.on_board or (self.sequence and not self._can_resume_sequence)
        # Each part comes with the number of samples in the whole file.
        parts: Iterable[tuple[Samples, int]]
        loaded = Samples([], None)
        expected = None
        evaluated = None
        # These cases need all samples at once; an autoencoder is judged against its own inputs.
        if in_one_run or self.original is not None or may_be_autoencoder(self.tensors):
            if file.size > _PIECE_BYTES:
                report("reading")
            read = partial(load_module_samples, self.manifest, file, limit=limit, aligned=aligned)
            loaded = read(self.tensors)
            expected = None if self.original is None else self.original(loaded, read)
            evaluated = samples_for_evaluation(self.tensors, loaded, read)
            parts = [(loaded, len(loaded.samples))]
        else:
            parts = load_in_parts(
                file, self.tensors, cut_settings(self.manifest, limit, aligned=aligned)
            )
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
            if end - first < total or file.size > _PIECE_BYTES:
                report(f"running samples {first + 1:,} to {end:,} of {total:,}")

        at_once = sys.maxsize if in_one_run else self._samples_in_a_run
        runner = PieceRunner(self.run, at_once, self.sequence, self._can_resume_sequence)
        runs = list(runner.run_in_pieces(iter_calls(), announce))
        # Only the last part's samples are left, and those alone are of no use.
        if len(loaded.samples) < total:
            loaded = replace(loaded, samples=[])
        return RunOutcome(evaluated or loaded, merge_runs(runs), expected)

    def _run_on_folder(self, folder: Folder | PictureFolder, report: Report) -> RunOutcome:
        """Run the module on a folder's files in batches, and join the batches' outcomes."""
        pieces: Sequence[Folder | PictureFolder] = (
            [*split_sounds(folder, self.tensors, cut_settings(self.manifest))]
            if isinstance(folder, Folder)
            else [*split_pictures(folder, self.tensors)]
        )
        classes = load_class_labels(folder, self.tensors)
        outcomes = list(self._run_on_batches(pieces, report))
        # Each piece numbers its samples from 0, so shift the recordings' bounds when joining them.
        starts = list[int]()
        ends = list[int]()
        offset = 0
        for batch_outcome in outcomes:
            starts += [offset + number for number in batch_outcome.loaded.starts]
            ends += [offset + number for number in batch_outcome.loaded.ends or ()]
            offset += len(batch_outcome.ran.outputs)
        remarks = [f"{folder.path.resolve().name}: {note}" for note in folder.notes]
        remarks += [remark for outcome in outcomes for remark in outcome.loaded.remarks]
        loaded = Samples(
            [sample for outcome in outcomes for sample in outcome.loaded.samples],
            classes.labels,
            tuple(dict.fromkeys([*remarks, *classes.remarks])),
            classes.unlabelled,
            classes.output or outcomes[0].loaded.output,
            starts=tuple(starts),
            ends=ends or None,
            truth=classes.truth or join_truths([outcome.loaded.truth for outcome in outcomes]),
            left_out=classes.left_out,
        )
        if folder.groups is not None:
            groups = number_groups(folder.groups)
            loaded = replace(loaded, groups=groups.numbers, group_names=groups.names)
        expected = zip(*(outcome.expected or () for outcome in outcomes), strict=True)
        merged_run = merge_runs([outcome.ran for outcome in outcomes])
        return RunOutcome(loaded, merged_run, list(map(np.concatenate, expected)) or None)

    def _run_on_batches(
        self, pieces: Sequence[Folder | PictureFolder], report: Report
    ) -> Iterator[RunOutcome]:
        """Yield the outcome of each batch of files. Only an autoencoder's samples are kept."""
        done = 0
        total = sum(len(piece.files) for piece in pieces)
        for piece in pieces:
            last = done + len(piece.files)
            files = f"file {last:,}" if last == done + 1 else f"files {done + 1:,} to {last:,}"
            files += f" of {total:,}"
            if len(pieces) > 1:
                report(f"running {files}")
            outcome = self._run_on_batch(piece, partial(_report_stage_with_prefix, report, files))
            if not may_be_autoencoder(self.tensors):
                outcome = replace(outcome, loaded=replace(outcome.loaded, samples=[]))
            yield outcome
            done = last

    def _run_on_batch(self, piece: Folder | PictureFolder, report: Report) -> RunOutcome:
        """Run the module on one batch of pictures or recordings."""
        if isinstance(piece, PictureFolder):
            return self._run_on_file(pack_folder(piece), report)
        first = piece.files[0]
        if not self.manifest.is_streaming or first.frames <= AT_ONCE:
            return self._run_on_file(pack_folder(piece, padded=False), report)
        # So long a recording is a piece of its own, and is read in parts like a single file.
        outcome = self._run_on_file(open_sound_part(first), report, aligned=True)
        file_samples = outcome.loaded
        last = len(outcome.ran.outputs) - 1
        remarks = (
            *file_samples.remarks,
            about_file(piece.path.resolve().name, Code.JUDGED_AT_END()),
        )
        loaded = Samples(file_samples.samples, None, remarks, starts=(0,), ends=[last])
        return replace(outcome, loaded=loaded)


def _report_stage_with_prefix(report: Report, files: str, stage: str) -> None:
    report(f"{files}: {stage}")
