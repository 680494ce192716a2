"""Defines the statistics that devices report on their module, and when a new version is worse.

*Field* data are what deployed devices report. The *former* module is the one that a device ran
before the new version. A device may run both on the same inputs to compare them.
"""

from __future__ import annotations

import math
from enum import StrEnum
from typing import Annotated, NamedTuple, Self

from pydantic import Field, model_validator

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.models.evaluation import Meaning


class Counters(Model):
    """A device's statistics for one module `version`: inferences, errors, resets and timings.

    A device's totals count from the module's activation, at the time `since` (0 if that is not
    known), `until` they last changed. In a single reading, all but `resets` and `crashes` count
    from the start of its `series`. `saturated` inferences had an input that was clipped or not
    finite. Durations are in microseconds, and 0 without a clock. `classes` (the best output, modulo
    16) and `confidence` (its probability, in eighths) are histograms, for which the device took the
    first output to have this `meaning`. `comparing_us` of the mean went into running the former
    module too, and `obstacle` is the agent's number for why it does not do that.
    """

    # The module version that is counted.
    version: int = 0
    inferences: int = 0
    # The inferences that returned an error.
    errors: int = 0
    # The inferences with an input that was clipped or not finite.
    saturated: int = 0
    # The mean time of an inference in microseconds; 0 without a clock.
    mean_us: int = 0
    # The longest time of an inference in microseconds.
    max_us: int = 0
    resets: int = 0
    # Those of the resets that a crash has caused.
    crashes: int = 0
    # A histogram of the best output, modulo 16.
    classes: tuple[int, ...] = ()
    # A histogram of its probability, in eighths.
    confidence: tuple[int, ...] = ()
    # Identifies the stretch of counting that a single reading belongs to.
    series: int = omittable(0)
    # What the device took the first output to be, for the histograms.
    meaning: Meaning | None = omittable(None)
    # The Unix time of the module's activation; 0 if it is not known.
    since: float = omittable(0.0)
    # The Unix time at which the totals last changed.
    until: float = omittable(0.0)
    # The microseconds of `mean_us` that went into running the former module too.
    comparing_us: int = omittable(0)
    # The agent's number for why it does not run the former module too.
    obstacle: int = omittable(0)


class FieldReport(Counters):
    """The counters of `devices` that run one version, taken together; histograms in inferences.

    With `linked`, the version stands for the weights that their firmware was built with.
    """

    devices: int = 0
    linked: bool = omittable(False)

    @property
    def version_label(self) -> str:
        """The version as tables show it."""
        return "linked" if self.linked else str(self.version)

    @property
    def class_shares(self) -> list[float]:
        """The share of the devices' inferences that predicted each class."""
        return _normalise_histogram(self.classes)

    @property
    def confidence_shares(self) -> list[float]:
        """The share of the devices' inferences in each bin of the confidence histogram."""
        return _normalise_histogram(self.confidence)

    @property
    def mean_confidence(self) -> float:
        """The mean score of the predicted class, from the histogram's bin centres."""
        shares = self.confidence_shares
        return sum(
            share * (bin_index + 0.5) / len(shares) for bin_index, share in enumerate(shares)
        )

    @property
    def classes_told(self) -> str:
        """The predicted classes and their shares, most frequent first: ``0: 99.9%, 3: 0.1%``."""
        ranked = sorted(enumerate(self.class_shares), key=lambda item: -item[1])
        return ", ".join(
            f"{class_number}: {_format_share(share)}" for class_number, share in ranked if share
        )

    @property
    def confidence_told(self) -> str:
        """The confidence histogram as text, the highest bin first: ``0.88-1.00: 90%``."""
        shares = self.confidence_shares
        return ", ".join(
            f"{bin_index / len(shares):.2f}-{(bin_index + 1) / len(shares):.2f}: {share:.0%}"
            for bin_index, share in reversed(list(enumerate(shares)))
            if share >= 0.005  # a smaller share would be printed as 0%
        )


def _format_share(share: float) -> str:
    """Return a percentage with as many decimals as it needs to differ from 0% and from 100%."""
    distance = min(share, 1 - share)  # from 0% or 100%, whichever is nearer
    # The epsilon keeps a rounding error just below a power of ten from adding a decimal.
    decimals = max(0, -math.floor(math.log10(100 * distance + 1e-9))) if distance else 0
    return f"{share:.{decimals}%}"


def _normalise_histogram(histogram: tuple[int, ...]) -> list[float]:
    total = sum(histogram)
    return [count / total for count in histogram] if total else []


class Moments(NamedTuple):
    """The means and variances of two modules' outputs, and the mean of their squared difference."""

    former_mean: float
    former_variance: float
    mean: float
    variance: float
    squared_difference: float


class AnswerComparison(Model):
    """How the modules `version` and `former` have answered the same inputs on one device.

    Both have answered `compared` inputs, and put `changed` of them into different classes. Only the
    new module has `failed` on others. `skipped` inputs repeated the last, or the former module
    failed on them. Where that one gave its class a probability of 3/4 or more, `former_classes`
    counts that class, `classes` the new module's, and `kept` the class if they agree; modulo 16.

    The first output has `elements` (255 stands for more), and element n counts in row n modulo 4 of
    `values`. `step` is the former output's scale. The counts begin at 0 with each `series`. The
    device is still `running` both modules, or has `no_room` for that in its arena. The server
    notes when it began (`since`), and when the counts last grew (`until`).
    """

    # The new module's version.
    version: int = 0
    # The former module's version.
    former: int = 0
    # Identifies the stretch of counting; each begins at 0.
    series: int = 0
    # Whether the device still runs both modules.
    running: bool = False
    # Whether its arena is too small for both.
    no_room: bool = False
    # The inputs that both have answered.
    compared: int = 0
    # The inputs that repeated the last, or on which the former module failed.
    skipped: int = 0
    # The inputs on which only the new module failed.
    failed: int = 0
    # The inputs that the two have put into different classes.
    changed: int = 0
    # The size of the first output; 255 stands for more.
    elements: int = 0
    # The scale of the former module's output.
    step: float = 0.0
    # A histogram of the former module's class where it was sure, modulo 16.
    former_classes: tuple[int, ...] = ()
    # A histogram of the new module's class for the same inputs.
    classes: tuple[int, ...] = ()
    # A histogram of those of these inputs on which both agree.
    kept: tuple[int, ...] = ()
    # Four rows of moments; output element n counts in row n modulo 4.
    values: tuple[Moments, ...] = ()
    # The Unix time at which the comparison began.
    since: float = 0.0
    # The Unix time at which the counts last grew.
    until: float = 0.0

    @property
    def is_fruitless(self) -> bool:
        """Whether there is nothing to judge or wait for: no input is compared, or only one."""
        answered = self.compared + self.failed
        return answered < 2 and (not answered or self.skipped > 1 or not self.running)


_Share = Annotated[float, Field(ge=0, le=1)]
_ClassShares = Annotated[tuple[_Share, ...], Field(min_length=16, max_length=16)]


class ExpectedChange(Model):
    """How a new module should differ from the version `former`, as labelled samples have shown.

    Only what corrects the former module counts: it `changed` this share of the answers. For each
    class, modulo 16, the former module had `known` this share of what the new one rightly finds,
    and the class is `dropped` for up to this share of the inputs. `values` are as in an
    `AnswerComparison`, and empty unless the samples justify their difference.
    """

    former: int = 0
    changed: _Share = 0.0
    known: _ClassShares = (1.0,) * 16
    dropped: _ClassShares = (0.0,) * 16
    values: Annotated[tuple[Moments, ...], Field(max_length=4)] = ()

    @model_validator(mode="after")
    def _check_moments(self) -> Self:
        for row in self.values:
            squares = row.former_variance, row.variance, row.squared_difference
            if not all(map(math.isfinite, row)) or min(squares) < 0:
                raise ValueError("expected values must be finite, and their squares not negative")
        return self


class Signal(StrEnum):
    """A statistic by which a rollout's new module can be judged worse than the previous one."""

    ERRORS = "errors"
    CRASHES = "crashes"
    RESETS = "resets"
    TIME = "time"
    SATURATED = "saturated"
    CONFIDENCE = "confidence"
    CLASSES = "classes"
    RATES = "rates"
    VALUES = "values"


LIMITS = {
    Signal.ERRORS: 0.01,  # rise of the share of inferences
    Signal.CRASHES: 0.02,  # share of devices that crash more than before
    Signal.RESETS: 0.2,  # share of devices that reset much more than before
    Signal.TIME: 1.0,  # rise of the mean, relative to the former
    Signal.SATURATED: 0.25,  # rise of the share of inferences
    Signal.CONFIDENCE: 0.25,  # fall of the mean score
    Signal.CLASSES: 0.25,  # share of inferences that have moved to another class
    Signal.RATES: 0.45,  # fall of one class, relative to its former rate, or the inverse rise
    Signal.VALUES: 0.6,  # typical difference on the same input, relative to the former spread
}
"""By how much a version may be worse, unless a rollout's plan says otherwise."""
ANSWER_SIGNALS = (Signal.CLASSES, Signal.RATES, Signal.VALUES)
"""The signals that tell whether a module gives the former one's answers."""


class Verdict(StrEnum):
    """The result of comparing a rollout's module with the previous one, on device statistics."""

    NO_WORSE = "no-worse"
    WORSE = "worse"
    NOT_ENOUGH = "not-enough-evidence"


class EventRate(Model):
    """How often a device gives the rare class `number`, with the new module and with the former.

    Both are 0 if the time is not known. There may have been `too_few` such events to judge.
    """

    number: int
    per_hour: float
    former_per_hour: float
    too_few: bool = False

    @property
    def summary(self) -> str:
        """The two rates as text."""
        new, former = (
            f"{x:,.0f}" if x >= 10 else f"{x:.2g}" for x in (self.per_hour, self.former_per_hour)
        )
        doubt = " (too few to judge)" if self.too_few else ""
        return (
            f"class {self.number}: {new} an hour per device, compared with {former} before{doubt}"
        )


class Evidence(Model):
    """How a rollout's module compares with the previous one in the latest group of devices.

    `why` says what is worse, or what is missing. The `signals` were compared over `inferences` of
    `devices` that run the module. `controls` ran the previous one during the same hours; without
    any, devices are compared only with their own past. The rollout may be `waiting` for more
    evidence. `unjudged` counts the groups that passed without enough.

    `paired_devices` have run both modules on the same `paired_inputs`. `values` is set if that
    signal was compared: it is never among the `signals`.
    Answers of which nothing shows that they are worse have that verdict, and are marked as ones
    that only `differ`. With too little evidence, `differ` marks a difference that is neither
    proven nor accepted. `events` are the rates of a detector's rare classes.
    """

    # The outcome of the comparison.
    verdict: Verdict
    # What is worse, or what is missing.
    why: str = ""
    # The signals that were compared.
    signals: tuple[Signal, ...] = ()
    # The devices that run the new module.
    devices: int = 0
    # The devices that ran the previous module during the same hours.
    controls: int = 0
    # The inferences of the `devices`.
    inferences: int = 0
    # Whether the rollout waits for more evidence.
    waiting: bool = False
    # The groups that passed without enough evidence.
    unjudged: int = 0
    # The devices that have run both modules on the same inputs.
    paired_devices: int = omittable(0)
    # The number of those inputs.
    paired_inputs: int = omittable(0)
    # Whether the signal of that name was compared.
    values: bool = omittable(False)
    # Whether the answers only differ, and nothing shows that they are worse.
    differ: bool = omittable(False)
    # The rates of a detector's rare classes.
    events: tuple[EventRate, ...] = omittable(())

    @property
    def open_difference(self) -> str:
        """How the answers to the same inputs exceed their limit, until proven or accepted."""
        return self.why if self.differ and self.verdict is Verdict.NOT_ENOUGH else ""

    @property
    def summary(self) -> str:
        """The verdict on a rollout's module as text, with the devices and inferences behind it."""
        control = f"{self.controls:,} in the control" if self.controls else "no control"
        devices = f"devices: {self.devices:,} updated, {control}"
        basis = f" (inferences compared: {self.inferences:,}; {devices})"
        if self.paired_devices:
            basis = (
                f" (inputs that both modules ran: {self.paired_inputs:,}; devices: "
                f"{self.paired_devices:,})"
            )
        # `values` is a bool, so this adds that signal once or not at all.
        signals = [*self.signals, *[Signal.VALUES] * self.values]
        passed = f"no worse in {', '.join(signals)}"
        if not set(signals) & set(ANSWER_SIGNALS):  # as in old records
            passed = "not enough evidence: its answers were not compared"
        text = {
            Verdict.NO_WORSE: passed,
            Verdict.WORSE: f"{'differs' if self.differ else 'worse'}: {self.why}",
            Verdict.NOT_ENOUGH: f"not enough evidence: {self.why}",
        }[self.verdict] + (basis if self.devices or self.paired_devices else "")
        if self.verdict is Verdict.NO_WORSE and self.why:
            text += f"; {self.why}"
        if self.unjudged:
            text += f"; groups let through without enough evidence: {self.unjudged}"
        return text


class Watch(Model):
    """The state of the statistical test of a rollout's current group against the old module.

    It was tested `looks` times since it began or came to be `at_gate`, last at this `size` of the
    counts. An earlier group may have passed against a control group (`controlled`), or `unjudged`.
    """

    at_gate: bool = False
    looks: int = 0
    size: int = 0
    controlled: bool = False
    unjudged: int = 0
