"""Prints the state of a rollout, and the counters that its devices report from the field."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from tinymlaas.cli.output import Output

if TYPE_CHECKING:
    from tinymlaas.contract.fleets.field import FieldReport
    from tinymlaas.contract.fleets.rollout_status import RolloutStatus, RolloutSummary

_TITLES = ("version", "devices", "inferences", "errors", "saturated", "mean", "longest", "resets")
_WHEN_GOING_BACK = {"waiting": "not updated", "updating": "going back", "done": "not back"}
_TOTALS = "totals for each version, including inferences that were not compared:"
_OTHER_ROLLOUT_FIRST = (
    "no device is being updated: another rollout with a higher version may be updating them first; "
    "see 'tinymlaas rollout list'"
)
_STILL_JUDGED = "the rollout is monitored for a day after it is done, and may still be rolled back"


def show(output: Output, found: RolloutStatus) -> None:
    """Print a rollout's state, its devices' progress and their counters, as text or JSON."""
    if output.as_json:
        output.json(found)
        return
    for line in state_lines(found):
        output.line(line)
    show_details(output, found)


def counts(found: RolloutSummary) -> str:
    """Say how many of a rollout's devices are at each step, such as "2 waiting, 1 done"."""
    steps = dict(found.devices) | {"done": found.devices.done - found.revoked}
    words = _WHEN_GOING_BACK if found.going_back else {}
    parts = [f"{count:,} {words.get(step, step)}" for step, count in steps.items() if count]
    if found.revoked:
        parts.append(f"{found.revoked:,} stopped by a revoked key")
    return ", ".join(parts) or "no device"


def state_lines(found: RolloutSummary) -> list[str]:
    """Return the lines on a rollout's state, what it waits for, and the command to run next."""
    lines = [f"{found.state:<12}{counts(found)}"]
    detail = found.detail
    name = found.rollout_id
    if found.revoked:
        lines.append(f"revoked     {_describe_key_revocation(found)}")
        lines.append("next        roll out your model again: tinymlaas rollout start MODEL")
    elif detail is not None and detail.hold is not None:
        lines.append(f"{'reason' if detail.hold == 'halted' else 'waiting':<12}{detail.why}")
        if detail.hold == "approval":
            lines.append(f"next        tinymlaas rollout approve {name}")
        elif detail.evidence is not None and detail.evidence.waiting:
            lines.append(f"next        wait, or go on without it: tinymlaas rollout resume {name}")
        elif detail.hold == "halted" and found.going_back:
            lines.append(
                "next        roll out the model that they should run: tinymlaas rollout start MODEL"
            )
        elif detail.hold == "halted" and not detail.replaced:
            advice = f"to go on anyway: tinymlaas rollout resume {name}"
            if not detail.firmware:
                advice = f"to undo it: tinymlaas rollout back {name}; {advice}"
            lines.append(f"next        {advice}")
    elif found.going_back and found.state != "back":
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
    for found in statuses:
        lines = state_lines(found)
        for line in lines:
            if line not in printed:
                output.line(line)
        printed = lines
    return found


def show_details(output: Output, found: RolloutStatus) -> None:
    """Print how many devices run a rollout's module, why the others do not, and their counters."""
    if (detail := found.detail) is not None:
        others = (
            (detail.on_trial, "on trial"),
            (detail.unreachable, "cannot be reached"),
            (detail.excluded, "excluded for trouble of their own"),
            (detail.damaged, "had a damaged slot"),
        )
        more = "".join(f", {count:,} {words}" for count, words in others if count)
        output.line(f"devices     {detail.running:,} of {_count_devices(found):,} run it{more}")
        is_quiet = not (found.devices.updating or found.reasons or detail.hold or more)
        if found.state == "running" and found.devices.waiting and is_quiet:
            output.line(f"{'':<12}{_OTHER_ROLLOUT_FIRST}")
        if detail.evidence is not None:
            output.line(f"evidence    {detail.evidence.summary}")
            for rate in detail.evidence.events:
                output.line(f"events      {rate.summary}")
            if detail.evidence.verdict == "not-enough-evidence" and _is_still_judged(found):
                output.line(f"{'':<12}{_STILL_JUDGED}")
    if found.going_back:
        output.line(f"{found.rollback_label:<12}{found.going_back}")
    for reason, count in found.reasons.items():
        names = found.examples.get(reason, ())
        more = f" and {count - len(names):,} more" if count > len(names) else ""
        output.line(f"{', '.join(names)}{more}: {reason}" if names else f"{count:,}: {reason}")
    show_field_counters(output, found.field, _TOTALS if detail and detail.evidence else "")


def show_field_counters(output: Output, reports: Sequence[FieldReport], title: str = "") -> None:
    """Print the devices' inference counters, a line for each module version, then histograms."""
    if not reports:
        return
    output.line("")
    if title:
        output.line(title)
    output.columns([_TITLES, *map(_counter_row_cells, reports)])
    for each in reports:
        if each.classes_told:
            output.facts([("classes", f"{each.version_label}  {each.classes_told}")])
    for each in reports:
        if each.confidence_told:
            output.facts([("confidence", f"{each.version_label}  {each.confidence_told}")])


def explain_unsuccessful_rollout(found: RolloutSummary) -> str | None:
    """Return why a finished rollout does not count as a success, or None if it does."""
    detail = found.detail
    if found.state != "done":
        why = detail is not None and not found.going_back and detail.why
        return f"is {found.state}" + (f": {why}" if why else "")
    if found.revoked:
        return f"must be replaced: {_describe_key_revocation(found)}"
    if detail is not None and detail.incomplete:
        if not _count_devices(found) and detail.replaced:
            return "was replaced before it had reached a device"
        return f"has reached only {found.devices.done:,} of {_count_devices(found):,} devices"
    return None


def _describe_key_revocation(found: RolloutSummary) -> str:
    return (
        f"its signing key was revoked, so {found.revoked:,} of {_count_devices(found):,} devices "
        "no longer run it"
    )


def _is_still_judged(found: RolloutStatus) -> bool:
    is_replaced = found.detail is not None and found.detail.replaced
    until = found.gates.judged_until if found.gates else 0.0
    return found.state == "done" and not is_replaced and until > time.time()


def _count_devices(found: RolloutSummary) -> int:
    return sum(count for _, count in found.devices)


def _counter_row_cells(report: FieldReport) -> list[str]:
    numbers = (report.devices, report.inferences, report.errors, report.saturated)
    times = [f"{each / 1000:,.3f} ms" if each else "-" for each in (report.mean_us, report.max_us)]
    crashes = f" ({report.crashes:,} by a crash)" if report.crashes else ""
    resets = f"{report.resets:,}{crashes}"
    return [report.version_label, *(f"{each:,}" for each in numbers), *times, resets]
