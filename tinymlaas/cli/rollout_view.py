"""Shows the state of a rollout, and what its devices have counted."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from tinymlaas.cli.output import Output

if TYPE_CHECKING:
    from tinymlaas.contract.field import FieldReport
    from tinymlaas.contract.fleet import RolloutStatus, RolloutSummary

_TITLES = ("version", "devices", "inferences", "errors", "saturated", "mean", "longest", "resets")


def show(output: Output, found: RolloutStatus) -> None:
    """Print all about a rollout."""
    if output.as_json:
        output.json(found)
        return
    for line in state_lines(found):
        output.line(line)
    show_details(output, found)


def counts(found: RolloutSummary) -> str:
    """Return a rollout's devices by their step."""
    return ", ".join(f"{count:,} {step}" for step, count in found.devices if count) or "no device"


def state_lines(found: RolloutSummary) -> list[str]:
    """Return a rollout's state, and what it waits for."""
    lines, detail, name = [f"{found.state:<12}{counts(found)}"], found.detail, found.rollout_id
    if detail is not None and detail.hold is not None:
        lines.append(f"{'halted' if detail.hold == 'halted' else 'waiting':<12}{detail.why}")
        if detail.hold == "approval":
            lines.append(f"next        tinymlaas rollout approve {name}")
        elif detail.evidence is not None and detail.evidence.waiting:
            lines.append(f"next        wait, or go on without it: tinymlaas rollout resume {name}")
        elif detail.hold == "halted" and not (found.going_back or detail.replaced):
            advice = f"to go on anyway: tinymlaas rollout resume {name}"
            if not detail.firmware:
                advice = f"to undo it: tinymlaas rollout back {name}; {advice}"
            lines.append(f"next        {advice}")
    if detail is not None and detail.replaced:
        lines.append("replaced    a newer rollout has taken over its devices")
    return lines


def show_details(output: Output, found: RolloutStatus) -> None:
    """Print how many devices run it, why others do not, and their counters."""
    if (detail := found.detail) is not None:
        others = (
            (detail.on_trial, "on trial"),
            (detail.unreachable, "cannot be reached"),
            (detail.excluded, "excluded for trouble of their own"),
            (detail.damaged, "had a damaged slot"),
        )
        more = "".join(f", {count:,} {words}" for count, words in others if count)
        output.line(f"devices     {detail.running:,} of {_total(found):,} run it{more}")
        if detail.evidence is not None:
            output.line(f"evidence    {detail.evidence.summary}")
    if found.going_back:
        output.line(f"rolled back {found.going_back}")
    for reason, count in found.reasons.items():
        names = found.examples.get(reason, ())
        more = f" and {count - len(names):,} more" * (count > len(names))
        output.line(f"{', '.join(names)}{more}: {reason}" if names else f"{count:,}: {reason}")
    show_field(output, found.field)


def show_field(output: Output, reports: Sequence[FieldReport]) -> None:
    """Print counters, a line for each version, and then their histograms."""
    if not reports:
        return
    output.line("")
    output.columns([_TITLES, *map(_cells, reports)])
    for each in reports:
        if each.classes_told:
            output.facts([("classes", f"{each.version}  {each.classes_told}")])
    for each in reports:
        if each.confidence_told:
            output.facts([("confidence", f"{each.version}  {each.confidence_told}")])


def shortfall(found: RolloutSummary) -> str | None:
    """Return why a rollout that has ended is no success; None if it is one."""
    detail = found.detail
    if found.state != "done":
        why = detail is not None and not found.going_back and detail.why
        return f"is {found.state}" + (f": {why}" if why else "")
    if detail is not None and detail.incomplete:
        if not _total(found) and detail.replaced:
            return "was replaced before it had reached a device"
        return f"has reached only {found.devices.done:,} of {_total(found):,} devices"
    return None


def _total(found: RolloutSummary) -> int:
    return sum(count for _, count in found.devices)


def _cells(report: FieldReport) -> list[str]:
    numbers = (report.devices, report.inferences, report.errors, report.saturated)
    times = [f"{each / 1000:,.3f} ms" if each else "-" for each in (report.mean_us, report.max_us)]
    resets = f"{report.resets:,}" + f" ({report.crashes:,} by a crash)" * bool(report.crashes)
    return [str(report.version), *(f"{each:,}" for each in numbers), *times, resets]
