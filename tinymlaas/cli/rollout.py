"""The commands `tinymlaas rollout …`."""

from __future__ import annotations

import re
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli.arguments import JsonOption
from tinymlaas.cli.fleet_options import ToOption, opened, pairs, share
from tinymlaas.cli.options import job_options
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import Rejection, UsageError
from tinymlaas.contract.options import Options, flag
from tinymlaas.contract.patterns import GROUP
from tinymlaas.contract.quantities import parsed, positive_seconds
from tinymlaas.system.inputs import read_input

if TYPE_CHECKING:
    from tinymlaas.contract.fleet import RolloutStatus, RolloutSummary

app = typer.Typer(
    help="Roll a module out to many devices.", no_args_is_help=True, add_completion=False
)

RolloutId = Annotated[str, typer.Argument(metavar="ROLLOUT", help="The id that 'start' printed.")]
_IMAGE_BYTES = 64 << 20
_THEN = "20%,100%"
_NAMED = 3  # devices for each reason


@app.callback()
def rollout() -> None:
    """Bring a module to many devices: a few first, then ever more, and back if it fails."""


@app.command("start")
@job_options("compiler", "objective", "calibration")
def start(
    files: Annotated[
        list[Path],
        typer.Argument(
            metavar="MODEL", readable=False, help="An ONNX or TFLite file, or images (.tmi)."
        ),
    ],
    to: ToOption = None,
    canary: Annotated[str, typer.Option(metavar="5", help="The first devices: 5, or 1%.")] = "1",
    then: Annotated[
        str, typer.Option(metavar="20%,100%", help="The total after each further group.")
    ] = _THEN,
    stop_at: Annotated[
        str, typer.Option(metavar="2%", help="Roll back if more than this share fails.")
    ] = "2%",
    timeout: Annotated[
        str,
        typer.Option(metavar="15m", help="Fail an update that makes no progress for this long."),
    ] = "15m",
    at_once: Annotated[
        int, typer.Option(min=1, max=2000, metavar="N", help="Devices updated at a time.")
    ] = 250,
    *,
    options: Options,
    as_json: JsonOption = False,
) -> None:
    """Compile a model for each class of devices, sign it, and bring it to them."""
    from tinymlaas.contract.fleet import RolloutPlan

    options = options.checked(flag)
    plan = RolloutPlan(
        to=pairs(to, "--to"),
        groups=_groups(canary, then),
        stop_at=share(stop_at, "--stop-at"),
        timeout=parsed(positive_seconds, timeout, "--timeout"),
        at_once=at_once,
    )
    output = Output(as_json)
    with opened(output) as fleet:
        if all(path.suffix.lower() == ".tmi" for path in files):
            if options != Options():
                raise UsageError("--compiler, --objective and --calibration need a model")
            images = [read_input(path, "image", _IMAGE_BYTES) for path in files]
            order = fleet.start_images(images, plan)
        elif len(files) > 1 or files[0].suffix.lower() == ".zip":
            raise UsageError("give one model, or images that 'tinymlaas image MODULE.zip' made")
        else:
            order = fleet.start(
                files[0],
                plan,
                compiler=options.compiler,
                objective=options["objective"],
                calibration=options.calibration,
                say=(lambda _: None) if as_json else output.line,
            )
    if as_json:
        output.json(order)
        return
    output.line(f"rollout     {order.rollout_id}")
    output.line(f"next        tinymlaas rollout watch {order.rollout_id}")


@app.command("status")
def status(rollout_id: RolloutId, as_json: JsonOption = False) -> None:
    """Show a rollout's state, and why devices have failed."""
    output = Output(as_json)
    with opened(output) as fleet:
        _show(output, fleet.status(rollout_id))


@app.command("watch")
def watch(rollout_id: RolloutId) -> None:
    """Follow a rollout to its end; fail unless it is done."""
    output = Output()
    with opened(output) as fleet:
        found = fleet.status(rollout_id)
        output.notices(fleet.remarks)  # now: without a server the wait has no end
        fleet.remarks.clear()
        for found in fleet.watch(rollout_id):
            output.line(f"{found.state:<12}{_counts(found)}")
    _show_reasons(output, found)
    if found.state != "done":
        raise Rejection(f"rollout {found.rollout_id} is {found.state}")


@app.command("list")
def list_rollouts(
    most: Annotated[int, typer.Option(min=1, metavar="N", help="How many to list.")] = 50,
    as_json: JsonOption = False,
) -> None:
    """List rollouts, the newest first."""
    output = Output(as_json)
    with opened(output) as fleet:
        found = fleet.rollouts(most)
    if as_json:
        output.json(found)
    elif found.rollouts:
        output.columns((each.rollout_id, each.state, _counts(each)) for each in found.rollouts)
    else:
        output.line("there are no rollouts")


@app.command("pause")
def pause(rollout_id: RolloutId, as_json: JsonOption = False) -> None:
    """Start no further update until 'resume'."""
    _steer(rollout_id, "pause", as_json)


@app.command("resume")
def resume(rollout_id: RolloutId, as_json: JsonOption = False) -> None:
    """Continue a rollout that was paused or stopped."""
    _steer(rollout_id, "resume", as_json)


@app.command("stop")
def stop(rollout_id: RolloutId, as_json: JsonOption = False) -> None:
    """End a rollout: devices keep the module that they have."""
    _steer(rollout_id, "stop", as_json)


@app.command("back")
def back(rollout_id: RolloutId, as_json: JsonOption = False) -> None:
    """End a rollout, and return its devices to their former module."""
    _steer(rollout_id, "back", as_json)


def _steer(rollout_id: str, command: str, as_json: bool) -> None:
    output = Output(as_json)
    with opened(output) as fleet:
        _show(output, fleet.steer(rollout_id, command))


def _show(output: Output, found: RolloutStatus) -> None:
    if output.as_json:
        output.json(found)
        return
    output.line(f"{found.state:<12}{_counts(found)}")
    _show_reasons(output, found)


def _show_reasons(output: Output, found: RolloutStatus) -> None:
    if found.going_back:
        output.line(f"rolled back {found.going_back}")
    for reason, count in found.reasons.items():
        names = sorted(name for name, each in found.progress.items() if each.reason == reason)
        more = f" and {count - _NAMED:,} more" if count > _NAMED else ""
        output.line(f"{', '.join(names[:_NAMED])}{more}: {reason}")


def _counts(found: RolloutSummary) -> str:
    return ", ".join(f"{count:,} {step}" for step, count in found.devices if count) or "no device"


def _groups(canary: str, then: str) -> tuple[str, ...]:
    groups = re.split(r"[\s,;]+", re.sub(r"\s+%", "%", f"{canary},{then}").strip(" ,;"))
    for group in groups:
        if not re.fullmatch(GROUP, group):
            raise UsageError(f"--canary and --then take devices as 5 or 20%, not {group[:40]!a}")
    # A large canary may swallow the first of the usual groups.
    for before, after in pairwise(groups[1:] if then == _THEN else groups):
        alike = before.endswith("%") == after.endswith("%")
        if alike and float(after.rstrip("%")) < float(before.rstrip("%")):
            raise UsageError("--then: each group includes those before it, as in 20%,50%,100%")
    return tuple(groups)
