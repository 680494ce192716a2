"""Finds the best generated student for given limits.

Each design is made as wide as the limits allow and trained briefly; the best is trained to the end.

There are up to four designs. They learn from the user's samples, augmented to about 100,000 and
labelled by the original model.

A student is a new, smaller network that is trained to imitate the original. A design is a family of
such networks, and the width is the number of channels in the first layer.
"""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.contract.codes import Code
from tinymlaas.prepare.compression import running
from tinymlaas.prepare.compression.architectures import Generator, NetworkFamily
from tinymlaas.prepare.compression.compressor import Compressor
from tinymlaas.prepare.compression.costs import ModuleCosts, Options
from tinymlaas.prepare.compression.network import Network
from tinymlaas.prepare.compression.request import Watcher

_WIDTHS = (4, 5, 6, 8, 10, 12, 14, *range(16, 48, 2), 48, 52, 56, 64, 72, 80, 96)
# The limit on a student's `running.macs_per_sample`. A larger one would get too little training.
_MAX_WORK = 2_500_000
TRIAL_SHARE = 0.06
"""The length of a brief training, as a share of a whole one."""


@dataclass(frozen=True)
class StudentTrial:
    """A student after its brief training, with its expected `loss` at that point."""

    design: NetworkFamily
    width: int
    network: Network
    loss: float

    @property
    def name(self) -> str:
        """The name of the variants that are made from it."""
        return f"student-{self.design.name}-{self.width}"


class StudentSearch:
    """Generates and trains students for the original of a `Compressor`."""

    def __init__(self, compressor: Compressor, generator: Generator, watcher: Watcher) -> None:
        """Prepare the search; nothing is computed yet."""
        self._compressor = compressor
        self._generator = generator
        self._watcher = watcher
        self._sizes: dict[tuple[NetworkFamily, int], ModuleCosts] = {}
        self._trained: set[tuple[NetworkFamily, int]] = set()

    @staticmethod
    def create(compressor: Compressor, watcher: Watcher, notes: list[str]) -> StudentSearch | None:
        """Return the search, or None if the original is not of a kind that students can replace.

        If its state, its inputs or its ending are in the way, that is added to `notes`.
        """
        if compressor.student is not None:
            return None
        if (inputs := len(compressor.base.inputs)) > 1:
            has = "keeps state" if compressor.has_state else f"has {inputs} inputs"
            reason = f"the model {has}; --student trains a smaller model that you provide"
            notes.append(Code.NO_NEW_NETWORK(why=reason))
            return None
        # Students convolve along time, so the input must have a time axis.
        if compressor.layout is None:
            return None
        generator = Generator(compressor.base, compressor.layout, streams=compressor.may_stream)
        if generator.barrier is not None:
            reason = (
                f"the model ends with {generator.barrier}, which training cannot backpropagate "
                "through; export it without that operator"
            )
            notes.append(Code.NO_NEW_NETWORK(why=reason))
            return None
        return StudentSearch(compressor, generator, watcher) if generator.can_replace else None

    def choose_student(self, limits: ModuleCosts, options: Options) -> StudentTrial | None:
        """Return the student within `limits` that learns best; None if no new one fits."""
        self._watcher.report_stage("sizing new networks")
        designs = self._generator.distinct_designs()
        sized = [(candidate, self._find_width(candidate, limits, options)) for candidate in designs]
        sized = [
            design_and_width
            for design_and_width in sized
            if design_and_width[1] and design_and_width not in self._trained
        ]
        compressor = self._compressor
        trials = []
        for number, (design, width) in enumerate(sized, 1):
            network = compressor.standardise(self._generator.generate(design, width))
            self._watcher.report_stage(
                f"trying new network {number} of {len(sized)}: {design.name}"
            )
            network = compressor.train_student(network, TRIAL_SHARE)
            trials.append(StudentTrial(design, width, network, compressor.expected_loss(network)))
        return min(trials, key=lambda trial: trial.loss, default=None)

    def finish(self, trial: StudentTrial) -> Compressor:
        """Train the student of `trial` to the end, and return the compressor for it."""
        self._trained.add((trial.design, trial.width))
        network = self._compressor.train_student(trial.network, 1.0, trial.name)
        return self._compressor.with_student(network, trial.name)

    def _find_width(self, design: NetworkFamily, limits: ModuleCosts, options: Options) -> int:
        """Return the largest width at which `design` meets the limits, or 0."""
        low, high = 0, len(_WIDTHS)
        while low < high:
            middle = (low + high) // 2
            fits = self._fits(design, _WIDTHS[middle], limits, options)
            low, high = (middle + 1, high) if fits else (low, middle)
        return _WIDTHS[low - 1] if low else 0

    def _fits(
        self, design: NetworkFamily, width: int, limits: ModuleCosts, options: Options
    ) -> bool:
        if (design, width) not in self._sizes:
            network = self._generator.generate(design, width)
            if running.macs_per_sample(network) > _MAX_WORK and width > _WIDTHS[0]:
                return False
            self._sizes[design, width] = self._compressor.estimate_untrained(network, options)
        return self._sizes[design, width].within(limits)
