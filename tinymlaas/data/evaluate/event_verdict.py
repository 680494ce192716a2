"""Judges a stream's new detector against the former one, by misses, false alarms and delay.

Both have heard the same recordings, so their results are compared event by event.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.contract.models.evaluation import TaskName
from tinymlaas.data.evaluate import intervals
from tinymlaas.data.evaluate.events import EventResults
from tinymlaas.data.evaluate.sample_verdict import SampleVerdict
from tinymlaas.data.evaluate.significance import poisson_test
from tinymlaas.data.evaluate.tasks import CLASS_DAMAGE, TASKS
from tinymlaas.data.evaluate.text import name_list, time_text

# A detector is worse if it is beyond one of these, even at the best end of the 95% interval.
_MAX_LOST_SHARE = TASKS[TaskName.MULTI_CLASS].with_truth.mean
_MAX_ALARMS_FACTOR = 1.2
_MAX_FURTHER_DELAY_SECONDS = 1.0
_SIGNIFICANCE = 0.025


def judge_events(former: EventResults, new: EventResults) -> SampleVerdict:
    """Decide whether the `new` detector is worse than the `former` one, on the same events.

    It may trade misses for false alarms, or the reverse, as long as its F1 score does not fall.
    """
    figures = (
        f"{new.misses:,} missed, and {former.misses:,} before; "
        f"{new.false_alarms:,} false alarm{'s' * (new.false_alarms != 1)}, "
        f"and {former.false_alarms:,} before"
    )
    if former.found and new.found:
        now, before = (time_text(float(np.nanmedian(side.delays))) for side in (new, former))
        figures += f"; a delay of {now}, and {before} before"
    faults = [_describe_lost_class(former, new), _describe_further_delay(former, new)]
    if new.f1 < former.f1:
        faults = [_describe_further_mistakes(former, new), *faults]
    least_loss = _find_least_loss(former, new) if len(new.classes) else 0.0
    return SampleVerdict(figures, next(filter(None, faults), ""), least_loss=least_loss)


def _find_least_loss(former: EventResults, new: EventResults, name: str | None = None) -> float:
    """Return the low end of the share of events that are no longer found, of one class or all."""
    is_counted = np.array([name in (None, event_class) for event_class in new.classes], bool)
    lost = (former.is_found & ~new.is_found)[is_counted].sum()
    won = (new.is_found & ~former.is_found)[is_counted].sum()
    counts = np.array([[lost], [won], [is_counted.sum()]], float)
    return intervals.paired_drop_intervals(*counts)[0].low


def _describe_further_mistakes(former: EventResults, new: EventResults) -> str:
    if _find_least_loss(former, new) > _MAX_LOST_SHARE:
        return "it misses more events"
    chance = poisson_test(new.false_alarms, _MAX_ALARMS_FACTOR, former.false_alarms, 1)
    return "it has more false alarms" if chance < _SIGNIFICANCE else ""


def _describe_lost_class(former: EventResults, new: EventResults) -> str:
    """Name the classes that have lost many events, which a rare one can do unnoticed in the sum."""
    names = [
        name
        for name in dict.fromkeys(new.classes)
        if _find_least_loss(former, new, name) > CLASS_DAMAGE
        and new.select(name).f1 < former.select(name).f1
    ]
    return f"it misses more of {name_list(names)}" if names else ""


def _describe_further_delay(former: EventResults, new: EventResults) -> str:
    further_delays = (new.delays - former.delays)[former.is_found & new.is_found]
    is_late = (
        len(further_delays) > 1
        and intervals.median_interval(further_delays).low > _MAX_FURTHER_DELAY_SECONDS
    )
    return "its hits come much later" if is_late else ""
