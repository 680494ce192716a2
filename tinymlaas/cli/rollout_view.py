"""Prints the state of a rollout, and the counters that its devices report from the field.

A rollout updates devices in groups. Its `hold` says why it does not go on, for example that it
waits for approval or was halted. Its `evidence` compares the new version's counters with the former
version's. `going_back` is the reason if it is being undone, and `revoked` counts the devices that
stopped running it because its signing key was revoked.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from tinymlaas.cli.output import Output

if TYPE_CHECKING:
    from tinymlaas.contract.fleets.field import FieldReport
    from tinymlaas.contract.fleets.rollout_status import RolloutStatus, RolloutSummary

_TITLES = ("version", "devices", "inferences", "errors", "saturated", "mean", "longest", "resets")
# What the devices' steps are called while a rollout is being undone.
_WHEN_GOING_BACK = {"waiting": "not updated", "updating": "going back", "done": "not back"}
_TOTALS = "totals for each version, including inferences that were not compared:"
_OTHER_ROLLOUT_FIRST = (
    "no device is being updated: another rollout with a higher version may be updating them first; "
    "see 'tinymlaas rollout list'"
)
_STILL_JUDGED = "the rollout is monitored for a day after it is done, and may still be rolled back"


def show(output: Output, rollout: RolloutStatus) -> None:
    """Print a rollout's state, its devices' progress and their counters, as text or JSON."""
    if output.as_json:
        output.json(rollout)
        return
    for line in state_lines(rollout):
        output.line(line)
    show_details(output, rollout)


def counts(rollout: RolloutSummary) -> str:
    """Say how many of a rollout's devices are at each step, such as "2 waiting, 1 done"."""
    steps = dict(rollout.devices) | {"done": rollout.devices.done - rollout.revoked}
    words = _WHEN_GOING_BACK if rollout.going_back else {}
    parts = [f"{count:,} {words.get(step, step)}" for step, count in steps.items() if count]
    if rollout.revoked:
        parts.append(f"{rollout.revoked:,} stopped by a revoked key")
    return ", ".join(parts) or "no device"


def state_lines(rollout: RolloutSummary) -> list[str]:
    """Return the lines on a rollout's state, what it waits for, and the command to run next."""
    lines = [f"{rollout.state:<12}{counts(rollout)}"]
    detail = rollout.detail
    name = rollout.rollout_id
    if rollout.revoked:
        lines.append(f"revoked     {_describe_key_revocation(rollout)}")
        lines.append("next        roll out your model again: tinymlaas rollout start MODEL")
    elif detail is not None and detail.hold is not None:
        lines.append(f"{'reason' if detail.hold == 'halted' else 'waiting':<12}{detail.why}")
        if detail.hold == "approval":
            lines.append(f"next        tinymlaas rollout approve {name}")
        elif detail.evidence is not None and detail.evidence.waiting:
            advice = f"go on without it: tinymlaas rollout resume {name}"
            if detail.evidence.open_difference:
                advice = (
                    f"undo it: tinymlaas rollout back {name}; to accept the difference: "
                    f"tinymlaas rollout resume {name}"
                )
            lines.append(f"next        wait, or {advice}")
        elif detail.hold == "halted" and rollout.going_back:
            lines.append(
                "next        roll out the model that they should run: tinymlaas rollout start MODEL"
            )
        elif detail.hold == "halted" and not detail.replaced:
            advice = f"to go on anyway: tinymlaas rollout resume {name}"
            if not detail.firmware:
                advice = f"to undo it: tinymlaas rollout back {name}; {advice}"
            lines.append(f"next        {advice}")
    elif rollout.going_back and rollout.state != "back":
        lines.append(f"next        see whether it has ended: tinymlaas rollout status {name}")
    if detail is not None and detail.replaced:
        other = "a newer rollout" if detail.firmware else "a newer module or firmware"
        lines.append(f"replaced    {other} has superseded this rollout on its devices")
    return lines


def print_status_changes(output: Output, statuses: Iterable[RolloutStatus]) -> RolloutStatus:
    """Print what changes between a rollout's successive statuses, and return the last status.

    `statuses` must not be empty.
    """
    printed: list[str] = []
    for rollout in statuses:
        lines = state_lines(rollout)
        for line in lines:
            if line not in printed:
                output.line(line)
        printed = lines
    return rollout


def show_details(output: Output, rollout: RolloutStatus) -> None:
    """Print how many devices run a rollout's module, why the others do not, and their counters."""
    if (detail := rollout.detail) is not None:
        special_cases = (
            (detail.on_trial, "on trial"),
            (detail.unreachable, "cannot be reached"),
            (detail.excluded, "excluded for trouble of their own"),
            (detail.damaged, "had a damaged slot"),
        )
        suffix = "".join(f", {count:,} {words}" for count, words in special_cases if count)
        output.line(f"devices     {detail.running:,} of {_count_devices(rollout):,} run it{suffix}")
        is_quiet = not (rollout.devices.updating or rollout.reasons or detail.hold or suffix)
        if rollout.state == "running" and rollout.devices.waiting and is_quiet:
            output.line(f"{'':<12}{_OTHER_ROLLOUT_FIRST}")
        if detail.evidence is not None:
            output.line(f"evidence    {detail.evidence.summary}")
            for rate in detail.evidence.events:
                output.line(f"events      {rate.summary}")
            if detail.evidence.verdict == "not-enough-evidence" and _is_still_judged(rollout):
                output.line(f"{'':<12}{_STILL_JUDGED}")
    if rollout.going_back:
        output.line(f"{rollout.rollback_label:<12}{rollout.going_back}")
    for reason, count in rollout.reasons.items():
        names = rollout.examples.get(reason, ())
        suffix = f" and {count - len(names):,} more" if count > len(names) else ""
        output.line(f"{', '.join(names)}{suffix}: {reason}" if names else f"{count:,}: {reason}")
    show_field_counters(output, rollout.field, _TOTALS if detail and detail.evidence else "")


def show_field_counters(output: Output, reports: Sequence[FieldReport], title: str = "") -> None:
    """Print the devices' inference counters, a line for each module version, then histograms."""
    if not reports:
        return
    output.line("")
    if title:
        output.line(title)
    output.columns([_TITLES, *map(_counter_row_cells, reports)])
    for report in reports:
        # The fields that end in `_told` are histograms, already put into words.
        if report.classes_told:
            output.facts([("classes", f"{report.version_label}  {report.classes_told}")])
    for report in reports:
        if report.confidence_told:
            output.facts([("confidence", f"{report.version_label}  {report.confidence_told}")])


def explain_unsuccessful_rollout(rollout: RolloutSummary) -> str | None:
    """Return why a finished rollout does not count as a success, or None if it does."""
    detail = rollout.detail
    if rollout.state != "done":
        reason = detail is not None and not rollout.going_back and detail.why
        return f"is {rollout.state}" + (f": {reason}" if reason else "")
    if rollout.revoked:
        return f"must be replaced: {_describe_key_revocation(rollout)}"
    if detail is not None and detail.evidence is not None and detail.evidence.open_difference:
        return (
            f"is done, but since then {detail.evidence.open_difference}: "
            f"'tinymlaas rollout resume {rollout.rollout_id}' accepts that"
        )
    if detail is not None and detail.incomplete:
        if not _count_devices(rollout) and detail.replaced:
            return "was replaced before it had reached a device"
        return f"has reached only {rollout.devices.done:,} of {_count_devices(rollout):,} devices"
    return None


def _describe_key_revocation(rollout: RolloutSummary) -> str:
    return (
        f"its signing key was revoked, so {rollout.revoked:,} of {_count_devices(rollout):,} "
        "devices no longer run it"
    )


def _is_still_judged(rollout: RolloutStatus) -> bool:
    is_replaced = rollout.detail is not None and rollout.detail.replaced
    judging_end = rollout.gates.judged_until if rollout.gates else 0.0
    return rollout.state == "done" and not is_replaced and judging_end > time.time()


def _count_devices(rollout: RolloutSummary) -> int:
    return sum(count for _, count in rollout.devices)


def _counter_row_cells(report: FieldReport) -> list[str]:
    numbers = (report.devices, report.inferences, report.errors, report.saturated)
    times = [
        f"{microseconds / 1000:,.3f} ms" if microseconds else "-"
        for microseconds in (report.mean_us, report.max_us)
    ]
    crashes = f" ({report.crashes:,} by a crash)" if report.crashes else ""
    resets = f"{report.resets:,}{crashes}"
    return [report.version_label, *(f"{number:,}" for number in numbers), *times, resets]
