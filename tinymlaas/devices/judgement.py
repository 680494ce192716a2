"""Decides whether a rollout's module is bad, from failed updates and from what devices count.

Where devices run both modules on the same inputs, `answers` judges what the module answers. All
else is judged from counters: `events` has rare classes, and `comparison` the control group.

Each group has its own `Watch`: the period in which updated devices are compared with a control.
Repeated testing would sooner or later halt a good module by chance. So the counts are tested only
when they have grown, and all these tests ("looks") share one small false-alarm probability.

A *signal* is one measure of a module, such as its errors or its classes. A *straggler* is a device
whose former module is not the one that most devices had. The *soak* is the time for which a group
is watched before its *gate*, the checks that let the next group start.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import zip_longest
from typing import NamedTuple

from tinymlaas.contract.fleets.field import (
    ANSWER_SIGNALS,
    LIMITS,
    AnswerComparison,
    Counters,
    Evidence,
    ExpectedChange,
    Signal,
    Verdict,
    Watch,
)
from tinymlaas.contract.fleets.rollout_status import DeviceProgress, Gates, RolloutStatus, Step
from tinymlaas.devices import field
from tinymlaas.devices.answer_pool import AnswerPool
from tinymlaas.devices.answers import AnswerVerdict, describe_difference, judge_answers
from tinymlaas.devices.control_group import ControlGroupComparison, Regression, Snapshots
from tinymlaas.devices.differences import MIN_SITUATIONS, ModuleDifference
from tinymlaas.devices.events import ClassHistory, EventVerdict
from tinymlaas.devices.membership import Membership
from tinymlaas.devices.uncompared import explain_no_pairs, find_obstacle

# The devices' counters are summed at most every two seconds, and more rarely in a large fleet.
_FIELD_SECONDS = 2.0
_FIELD_DEVICES_A_SECOND = 100
_FIELD_VERSIONS = 4
# The probability of halting an equally good module, over all groups, looks and signals.
_FALSE_ALARM_RISK = 0.02
_AT_ANY_TIME = 1e-9  # errors or crashes with a p-value this low halt a rollout between looks too
# factor by which counts must grow between looks
_GROWTH = 2.0
_GROWTH_AT_THE_GATE = 1.25
# Only the module can be the cause of these. Other changes may be intended, or environmental.
_CERTAIN_SIGNALS = (Signal.ERRORS, Signal.CRASHES)
_NEED_A_CONTROL = (Signal.RESETS, Signal.RATES)  # weather or seasons also change these
_CLASS_SIGNALS = (Signal.CLASSES, Signal.RATES)
_COUNTED_SIGNALS = len(Signal) - 1  # all but the values
_ADVICE = (
    "if that is meant, start again with labelled samples from these devices (--data), or with "
    "--change-answers and no --data"
)


class HaltReason(NamedTuple):
    """Why a rollout must not go on. Only a `certain` fault of the module leads to a rollback.

    Answers that only `differ` may be better ones.
    """

    why: str
    certain: bool = True
    signal: Signal | None = None
    differ: bool = False


class RolloutEvaluator:
    """Judges one rollout's module. `changed` is set when its part of the status changes.

    `field` has the devices' counters by version, and `evidence` the result of the last comparison.
    It `awaits_answers` while devices compare the two modules, and more of that could change it.
    """

    def __init__(self, members: Membership, before: RolloutStatus) -> None:
        """Restore the evidence about a rollout's module from the stored status `before`."""
        self._members = members
        self._order = members.order
        self.field = before.field
        self.watch = before.watch or Watch()
        self.changed = False
        self._expected: ExpectedChange | None = None
        self.evidence = before.detail.evidence if before.detail else None
        # The earliest time at which the counters are summed again.
        self._due = -math.inf
        self._is_current = False  # whether the last comparison still stands, given the counters
        # The last comparison's outcome: a signal may be beyond its limit (`_suspects`), more counts
        # could settle the verdict (`_may_improve`), or no signal is beyond it (`_within_limits`).
        self._suspects = self._may_improve = self._within_limits = self.awaits_answers = False

    def check_failed_updates(self, gates: Gates) -> HaltReason | None:
        """Return a finding if too many updates have failed since the owner last accepted that."""
        members = self._members
        order = self._order
        names = members.at[Step.FAILED] - members.roster.excluded
        failed = members.count_changed_since(names, gates.accepted)
        started = members.num_started()
        if failed >= order.min_failed and failed > order.stop_at * started + 1e-9:
            return HaltReason(f"{failed:,} of {started:,} devices failed")
        return None

    def aggregate_counters(self, now: float, *, at_gate: bool = False) -> bool:
        """Aggregate the devices' counters when due; return whether a new comparison is needed."""
        members = self._members
        if at_gate and not self.watch.at_gate:
            self._update_watch(at_gate=True, looks=0, size=0)
            self._is_current = False
        news = members.counters_changed and now >= self._due
        if not (news or (at_gate and not self._is_current)):
            return False
        started = (row for row in members.progress.values() if row.after)
        counters = (snapshot for row in started for snapshot in (row.before, row.after) if snapshot)
        of_weights = any(image.code_id for image in self._order.images)
        self.field = field.sum_by_version(counters, _FIELD_VERSIONS, of_weights=of_weights)
        self._due = now + max(_FIELD_SECONDS, len(members.progress) / _FIELD_DEVICES_A_SECOND)
        members.counters_changed = False
        self.changed = True
        return True

    def force_new_comparison(self) -> None:
        """Force a new comparison before the next gate opens, after the owner overrode a halt."""
        self._is_current = False

    def end_group(self, *, last: bool) -> None:
        """Record that a group has passed its gate, and start the next comparison period."""
        verdict = self.evidence.verdict if self.evidence else Verdict.NO_WORSE
        controlled = self._within_limits and bool(self.evidence and self.evidence.controls)
        self.watch = Watch(
            controlled=self.watch.controlled or controlled,
            unjudged=self.watch.unjudged + int(verdict is Verdict.NOT_ENOUGH),
        )
        self.changed = True
        if self.evidence:
            self.evidence = self.evidence.model_copy(update={"unjudged": self.watch.unjudged})
        self._members.clear_control_group()
        if not last:
            self._members.restart_measurement_period()

    @property
    def seen_difference(self) -> str:
        """How the answers to the same inputs exceed their limit, while that is not yet proven."""
        return self.evidence.open_difference if self.evidence else ""

    def accept_difference(self) -> None:
        """Note that the owner has accepted the `seen_difference`; the evidence still names it."""
        if self.evidence:
            self.evidence = self.evidence.model_copy(update={"differ": False})
            self.changed = True

    def why_wait(self, *, last: bool) -> str:
        """Return why a group should wait at its gate for more evidence; empty if it need not.

        A group always waits if the module is suspected of being worse. If data is merely scarce, it
        waits only when the plan has a soak time and it is not the `last` group, after which waiting
        would protect no device.
        """
        waits = self._suspects or (self._may_improve and bool(self._order.soak) and not last)
        return self.evidence.why if waits and self.evidence else ""

    def compare_with_former_module(self, gates: Gates) -> HaltReason | None:
        """Return a finding if the devices prove that the module is worse, or answers otherwise."""
        # Stragglers had another former module than most devices, so their answers are left out.
        stragglers = self._members.find_stragglers()
        self._expected = self._find_expected_change()
        limits = self._active_signal_limits(gates)
        order = self._order
        ignores_classes = (
            Signal.CLASSES in gates.waived or order.worse.get(Signal.CLASSES, 0) is None
        )
        stops_if_dead = not (ignores_classes or order.returns_to)
        # Gather three kinds of evidence: answers on the same inputs, rare classes, and counters.
        answers = self._judge_answers(limits, stragglers, stops_if_dead=stops_if_dead)
        events = self._judge_events(limits, stragglers, answers, stops_if_dead=stops_if_dead)
        unsettled = self._find_unsettled_classes(answers, events)
        snapshots = self._counter_snapshots(stragglers)
        comparison = ControlGroupComparison(*snapshots, self._expected, unsettled)
        counter_limits = self._limits_for_counters(limits, gates, comparison)
        regressions = list(comparison.differences(counter_limits, order.min_failed))
        proven, suspected = self._test_regressions(regressions, counter_limits, comparison.size)
        self._is_current = True
        self._suspects = bool(suspected)
        self._may_improve = False
        self.awaits_answers = bool(answers and (answers.awaited or events.confirmed))
        finding = _choose_finding(
            proven, answers, events, finished=gates.finished, has_labels=bool(self._expected)
        )
        signals = [regression.signal for regression in regressions]
        difference = self._describe_seen_difference(limits, stragglers, answers, events)
        if gates.finished and self.evidence:
            if not (finding or answers or events.difference or difference or self.seen_difference):
                # The evidence of the last group says more.
                self.evidence = self.evidence.model_copy(update={"events": events.rates})
                return None
            signals += (signal for signal in self.evidence.signals if signal not in ANSWER_SIGNALS)
        # Find the reason, if any, why the module cannot be called no worse.
        if finding or difference or suspected:
            reason = finding.why if finding else difference or _describe_doubt(suspected)
            self._within_limits = False
        elif answers:
            reason = self._doubt_about_answers(answers, events)
            is_scarce = bool(unsettled and comparison.insufficient_data_reason(counter_limits))
            self._may_improve = is_scarce and bool(events.missing)
            self._within_limits = True
        else:
            reason = self._doubt_about_counters(comparison, counter_limits, signals)
            reason = _describe_doubt(events.difference) or reason or events.missing
        signals += answers.signals if answers else ()
        self.evidence = Evidence(
            verdict=Verdict.WORSE
            if finding
            else Verdict.NOT_ENOUGH
            if reason
            else Verdict.NO_WORSE,
            why=reason,
            signals=tuple(signal for signal in Signal if signal in {*signals} - {Signal.VALUES}),
            devices=comparison.devices,
            controls=comparison.controls,
            inferences=comparison.inferences,
            unjudged=self.watch.unjudged,
            paired_devices=answers.devices if answers else 0,
            paired_inputs=answers.pool.inputs if answers else 0,
            values=Signal.VALUES in signals,
            differ=finding.differ if finding else bool(difference) and not gates.accepts_difference,
            events=events.rates,
        )
        return finding and finding._replace(why=self._describe_finding(finding))

    def _test_regressions(
        self, regressions: Sequence[Regression], limits: Mapping[Signal, float], size: int
    ) -> tuple[Regression | None, Regression | None]:
        """Return the first that is proven to be beyond its limit, and the first that may be."""
        beyond = [
            regression
            for regression in regressions
            if regression.excess > limits[regression.signal] + 1e-9
        ]
        level = self._next_significance_level(size) / _COUNTED_SIGNALS
        proven = (
            regression
            for regression in beyond
            if regression.is_significant(_alpha_for(regression, level))
        )
        return next(proven, None), next(
            (regression for regression in beyond if regression.is_suspicious), None
        )

    def _find_expected_change(self) -> ExpectedChange | None:
        """Return what the samples have shown, if that was about most devices' former module."""
        expected = self._order.expected
        return (
            expected if expected and expected.former == self._members.find_usual_former() else None
        )

    def _describe_finding(self, finding: HaltReason) -> str:
        if not finding.differ:
            return f"it is worse than the former version: {finding.why}"
        qualifier = " more than on your samples" if self._expected else ""
        return f"it differs from the former version{qualifier}: {finding.why}; {_ADVICE}"

    def _select_comparisons(self, stragglers: set[str]) -> dict[str, AnswerComparison]:
        comparisons = self._members.comparisons.items()
        return {name: comparison for name, comparison in comparisons if name not in stragglers}

    def _describe_seen_difference(
        self,
        limits: Mapping[Signal, float],
        stragglers: set[str],
        answers: AnswerVerdict | None,
        events: EventVerdict,
    ) -> str:
        """Describe how the answers to the same inputs exceed their limit; empty if they do not.

        A device whose input never changes can prove nothing, but its one answer has been seen too.
        """
        if difference := answers and answers.difference:
            return _describe_doubt(difference)
        if events.certain and events.difference:
            return _describe_doubt(events.difference)
        if answers and answers.may_differ:
            return answers.missing
        comparisons = [row for row in self._select_comparisons(stragglers).values() if row.compared]
        if not comparisons:  # a device takes its comparison along when it leaves the rollout
            return self.seen_difference
        resting = sum(comparison.is_fruitless for comparison in comparisons)
        if not resting:
            return ""
        image = self._order.images[0]
        fleet = max(len(self._members.progress), len(comparisons))
        pool = AnswerPool(comparisons, fleet, self._expected)
        words = describe_difference(pool, image.task, image.meaning, limits)
        doubt = f"the inputs of {resting:,} of {len(comparisons):,} devices do not vary"
        return words and f"{words}; {doubt}, so chance may explain that"

    def _judge_answers(
        self, limits: Mapping[Signal, float], stragglers: set[str], *, stops_if_dead: bool
    ) -> AnswerVerdict | None:
        """Judge the devices that run both modules on the same inputs; None if there are none.

        With `stops_if_dead`, a constant output counts against the module whatever the `limits`.
        """
        members = self._members
        order = self._order
        pairs = self._select_comparisons(stragglers)
        if not pairs:
            return None
        counters = (row.after for name in pairs if (row := members.progress.get(name)))
        histograms = (snapshot.classes for snapshot in counters if snapshot)
        return judge_answers(
            [*pairs.values()],
            order.images[0].task,
            order.images[0].meaning,
            limits,
            order.min_failed,
            fleet=max(len(members.progress), len(pairs)),
            classes=[*map(sum, zip_longest(*histograms, fillvalue=0))],
            expected=self._expected,
            stops_if_dead=stops_if_dead,
        )

    def _judge_events(
        self,
        limits: Mapping[Signal, float],
        stragglers: set[str],
        answers: AnswerVerdict | None,
        *,
        stops_if_dead: bool,
    ) -> EventVerdict:
        """Judge the updated devices' rare classes, and a constant output, by their own past."""
        rows = (self._members.progress[name] for name in self._members.at[Step.DONE] - stragglers)
        history = ClassHistory([(r.before, r.after) for r in rows if r.before and r.after])
        events = EventVerdict()
        if Signal.RATES in (answers.signals if answers else limits):
            pool = answers.pool if answers else None
            events = history.judge_events(limits[Signal.RATES], pool, self._expected)
            if pool and not events.missing:
                events = replace(events, missing=history.describe_unmet_class(pool))
        dead = history.find_dead_output() if stops_if_dead else None
        if dead and dead.proven:
            return replace(events, difference=dead, certain=True)
        return replace(events, looks_dead=bool(dead))

    def _find_unsettled_classes(
        self, answers: AnswerVerdict | None, events: EventVerdict
    ) -> set[int]:
        """Return the classes that are too rare on the same inputs, and are left to the control.

        Without a soak nobody has asked to wait for them, unless there is a sign of a difference.
        """
        if not answers or Signal.RATES not in answers.signals:
            return set()
        rare = {
            class_index
            for class_index, former_count in enumerate(answers.pool.former)
            if former_count < MIN_SITUATIONS
        }
        return rare if self._order.soak else rare & events.confirmed

    def _limits_for_counters(
        self, limits: Mapping[Signal, float], gates: Gates, comparison: ControlGroupComparison
    ) -> dict[Signal, float]:
        """Return those of `limits` by which the counters can be judged at this stage."""
        disabled_signals = set[Signal]()
        if self.watch.controlled and not comparison.controls:  # an earlier group has settled these
            disabled_signals.update(_NEED_A_CONTROL)
        if gates.finished:  # there is no control, and the world changes within a day
            disabled_signals.update(limits.keys() - set(_CERTAIN_SIGNALS))
        return {name: limit for name, limit in limits.items() if name not in disabled_signals}

    def _doubt_about_answers(self, answers: AnswerVerdict, events: EventVerdict) -> str:
        """Return why the comparisons on the same inputs do not clear the module, if they do not."""
        if doubt := _describe_doubt(events.difference):
            return doubt
        if not (answers.signals or answers.missing):
            return self._explain_uncompared_answers()
        return "; ".join(filter(None, (answers.missing, events.missing)))

    def _doubt_about_counters(
        self,
        comparison: ControlGroupComparison,
        limits: Mapping[Signal, float],
        signals: Sequence[Signal],
    ) -> str:
        """Return why counters alone do not clear the module, if they do not."""
        self._within_limits = False
        if not comparison.devices:
            return "no updated device has reported counters"
        if not comparison.has_past:
            return "its devices have no counters of a former module"
        if reason := comparison.insufficient_data_reason(limits):
            self._may_improve = True
            obstacle = find_obstacle(self._members)
            return (
                f"{reason}; nothing was compared on the same inputs, since {obstacle}"
                if obstacle
                else reason
            )
        self._within_limits = True
        if not set(signals) & set(_CLASS_SIGNALS):
            return self._explain_uncompared_answers()
        # Waiting would not help: a site may see only one class for weeks.
        return "nearly all inferences had one class" if comparison.predicts_single_class() else ""

    def _explain_uncompared_answers(self) -> str:
        """Return a sentence for the user on why the two modules' answers were not compared."""
        order = self._order
        pairs = self._members.comparisons
        stragglers = self._members.find_stragglers()
        if order.returns_to and not self._expected:
            reason = f"it is the model of {order.returns_to} again"
        elif (
            order.change_answers or order.change_interface or order.accept_worse
        ) and not self._expected:
            reason = "they are meant to change"
        elif order.worse.get(Signal.CLASSES, 0) is None or any(
            not comparison.is_fruitless and name not in stragglers
            for name, comparison in pairs.items()
        ):
            reason = "the rollout's settings switch that check off"
        else:
            reason = explain_no_pairs(self._members)
        return f"its answers were not compared, since {reason}"

    def _counter_snapshots(self, stragglers: set[str]) -> tuple[list[Snapshots], list[Snapshots]]:
        """Return the snapshots of the updated devices' counters, and those of the controls."""
        members = self._members
        paired = {
            name for name, comparison in members.comparisons.items() if not comparison.is_fruitless
        }
        # Only devices that are done count: a trial has its own rules, which forgive a crash or two.
        done = ((name, members.progress[name]) for name in sorted(members.at[Step.DONE]))
        controls = (members.progress[name] for name in sorted(members.controls))
        marked = (
            (_start_counters(control, control.before), control.before) for control in controls
        )
        return (
            [
                Snapshots(
                    row.before,
                    _start_counters(row, row.after),
                    row.after,
                    with_answers=name not in stragglers,
                    paired=name in paired,
                )
                for name, row in done
                if row.after
            ],
            [Snapshots(mark, mark, latest) for mark, latest in marked if mark and latest],
        )

    def _active_signal_limits(self, gates: Gates) -> dict[Signal, float]:
        """Return the limit of each signal that neither the plan nor the owner has switched off."""
        order = self._order
        disabled_signals = set(gates.waived)
        if self._expected:  # labels say more than confidence
            disabled_signals |= {Signal.CONFIDENCE} - order.worse.keys()
        elif (
            order.change_interface or order.change_answers or order.accept_worse or order.returns_to
        ):
            disabled_signals |= {*ANSWER_SIGNALS, Signal.CONFIDENCE} - order.worse.keys()
        if Signal.CLASSES in gates.waived:
            disabled_signals.update(ANSWER_SIGNALS)
        # An owner who has set a limit for a change of the classes must not be stopped by the same
        # change under its other name.
        if Signal.CLASSES in order.worse and Signal.RATES not in order.worse:
            disabled_signals.add(Signal.RATES)
        limits = (LIMITS | order.worse).items()
        return {
            name: limit
            for name, limit in limits
            if limit is not None and name not in disabled_signals
        }

    def _next_significance_level(self, size: int) -> float:
        """Return the significance level for this test, or 0 if the counts have hardly grown.

        This is alpha spending. `_FALSE_ALARM_RISK` is split into two equal shares for each group:
        one for its soak and one for its gate. The nth test spends 1/(n(n+1)) of a share, and these
        fractions add up to 1.
        """
        watch = self.watch
        if size <= watch.size * (_GROWTH_AT_THE_GATE if watch.at_gate else _GROWTH):
            return 0.0
        look = watch.looks + 1
        self._update_watch(looks=look, size=size)
        return _FALSE_ALARM_RISK / (2 * len(self._order.groups)) / (look * (look + 1))

    def _update_watch(self, **changes: object) -> None:
        self.watch = self.watch.model_copy(update=changes)
        self.changed = True


def _choose_finding(
    regression: Regression | None,
    answers: AnswerVerdict | None,
    events: EventVerdict,
    *,
    finished: bool,
    has_labels: bool,
) -> HaltReason | None:
    """Return what is proven against the module. On the same inputs, only it can be the cause.

    Until the rollout is `finished`, the control group says more than the devices' own past.
    All signals of the answers are accepted together, under the name ``classes``.
    """
    of_events = events.difference if events.certain or finished else None
    for difference, certain in (
        (answers and answers.difference, True),
        (of_events, events.certain),
    ):
        if difference and difference.proven:
            signal = Signal.CLASSES if difference.signal in ANSWER_SIGNALS else difference.signal
            return HaltReason(difference.words, certain, signal, differ=not difference.defect)
    if regression is None:
        return None
    if regression.signal not in ANSWER_SIGNALS:
        return HaltReason(
            regression.words, regression.signal in _CERTAIN_SIGNALS, regression.signal
        )
    is_certain = bool(events.confirmed) or (events.looks_dead and has_labels)
    return HaltReason(regression.words, is_certain, Signal.CLASSES, differ=True)


def _describe_doubt(difference: ModuleDifference | Regression | None) -> str:
    return (
        f"{difference.words}, but chance or the devices' surroundings may explain that"
        if difference
        else ""
    )


def _start_counters(device: DeviceProgress, latest: Counters | None) -> Counters | None:
    """Return the device's counters at the start of the period, if of the version in `latest`."""
    return device.mark if device.mark and latest and device.mark.version == latest.version else None


def _alpha_for(difference: Regression, level: float) -> float:
    return max(level, _AT_ANY_TIME) if difference.signal in _CERTAIN_SIGNALS else level
