"""Runs a module on more samples than fit into memory or into a run's time limit, piece by piece.

A *hop* is the inputs of one call. The *arena* is the module's working memory, which holds its
state. The *golden* inputs and outputs are the test vectors in its archive.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np

from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import Failure, VerificationError
from tinymlaas.models.arrays import Call, Hop
from tinymlaas.module.archive import Archive
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.verify.replay.archive_run import Runners, run_archive, verify_golden
from tinymlaas.module.verify.replay.sources_run import HostLibrary
from tinymlaas.module.verify.run import can_resume
from tinymlaas.module.verify.run_job import RunResult

# The most bytes of input, and the most hops, in one piece.
_PIECE_BYTES = 8 << 20
_PIECE_HOPS = 20_000
# Instructions of the module in a piece, which keep it far below the time limit of a run.
_MAX_SIMULATED_INSTRUCTIONS = 2 * 10**9
_MAX_NATIVE_INSTRUCTIONS = 5 * 10**10


@dataclass(frozen=True)
class PieceRunner:
    """Runs any number of samples by calling `run` with about `at_once` of them at a time.

    The samples of a `sequence` depend on those before them. It is cut only where the module is
    reset, unless the module `resumes` from the memory that the previous piece left.
    """

    run: Callable[..., RunResult]
    at_once: int
    sequence: bool
    resumes: bool

    def run_in_pieces(
        self, calls: Iterable[Call], announce: Callable[[int, int], None]
    ) -> Iterator[RunResult]:
        """Yield the result of each piece; before it is run, `announce` gets its start and its end.

        Raises:
            Failure: the module crashed, or a tool failed.
        """
        piece = list[Hop]()
        resets = list[int]()
        done = 0
        arena: bytes | None = None
        carries_arena = self.sequence and self.resumes

        # This reads the current `piece`, `resets`, `done` and `arena`, which the loop rebinds.
        def run_held(*, last: bool) -> RunResult:
            announce(done, done + len(piece))
            # Passing `arena` makes the run return its final arena. An empty one starts afresh.
            if not carries_arena or (last and arena is None):
                return self.run(piece, resets=resets)
            return self.run(piece, resets=resets, arena=b"" if 0 in resets else arena or b"")

        for sample, reset in calls:
            if len(piece) >= self.at_once and (reset or self.resumes or not self.sequence):
                piece_result = run_held(last=False)
                done = done + len(piece)
                arena = piece_result.arena
                piece = []
                resets = []
                yield replace(piece_result, arena=b"")
            resets += [len(piece)] if reset else []
            piece.append(sample)
        if piece:
            yield replace(run_held(last=True), arena=b"")


def choose_fast_runner(
    archive: Archive,
    cache: Path,
    runners: Runners,
    *,
    simulate: bool = False,
    code: Archive | None = None,
) -> tuple[PieceRunner, str | None]:
    """Choose how to run a stream for hours: its C compiled for this machine, or its library.

    The sources are much faster than a simulator, and are used if they reproduce the module's golden
    outputs; the second result then says so. With `simulate` they are never used.
    If `archive` has other weights than it was built with, `code` is the module as it was built.
    """
    manifest = archive.manifest
    verification = archive.manifest.verification
    input_bytes = max(sum(tensor.spec.nbytes for tensor in manifest.inputs), 1)
    call_instructions = (verification.instructions if verification else None) or 1

    def at_once(instructions: int) -> int:
        """Return the hops in a piece that may take so many `instructions`."""
        return max(
            min(_PIECE_BYTES // input_bytes, _PIECE_HOPS, instructions // call_instructions), 1
        )

    native = manifest.target.core is Core.HOST
    if not (simulate or native) and (built := _build_sources(code or archive, cache)) is not None:
        library, description = built
        run_on_host = partial(replace(library, archive=archive).run, cache=cache)
        hops = at_once(_MAX_NATIVE_INSTRUCTIONS)
        return PieceRunner(run_on_host, hops, sequence=True, resumes=True), description
    run = partial(run_archive, archive, cache=cache, runners=runners)
    hops = at_once(_MAX_NATIVE_INSTRUCTIONS if native else _MAX_SIMULATED_INSTRUCTIONS)
    return PieceRunner(run, hops, sequence=True, resumes=can_resume(manifest)), None


def _build_sources(archive: Archive, cache: Path) -> tuple[HostLibrary, str] | None:
    """Compile the module's C sources for this machine; return their library and its description.

    Returns None if they cannot be built here, do not reproduce the golden outputs, or give other
    outputs when a run is split in two.
    """
    manifest = archive.manifest
    if manifest.verification is None or manifest.target.accelerator or manifest.chip:
        return None
    try:
        if (built := HostLibrary.of(archive)) is None:
            return None
        run, golden = partial(built.run, cache=cache), decode_golden(archive.members)
        hops = split_samples(golden.inputs, golden.samples)
        unsplit_run = run(hops)
        exact = verify_golden(archive, golden, unsplit_run).numerics.bit_exact or bool(
            golden.proven
        )
        half = len(hops) // 2
        resumed = run(hops[half:], arena=run(hops[:half], arena=b"").arena)
    except (Failure, VerificationError):  # its C is for its own core alone
        return None
    pairs = zip(unsplit_run.outputs[half:], resumed.outputs, strict=True)
    if not all(all(map(np.array_equal, *pair)) for pair in pairs):  # it has state elsewhere
        return None
    precision = "bit for bit" if exact else "up to rounding"
    return built, f"this machine, with the module's C, which gives its golden outputs {precision}"
