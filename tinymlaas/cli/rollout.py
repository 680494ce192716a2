"""The commands of `tinymlaas rollout`, which update a fleet of devices in stages."""

from __future__ import annotations

import re
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from tinymlaas.cli import rollout_view as view
from tinymlaas.cli.arguments import JsonOption, MeaningOption, model_path
from tinymlaas.cli.fleet_options import (
    AcceptWorseOption,
    DropLimitOption,
    SignWithOption,
    ToOption,
    open_fleet,
    parse_share,
    parse_small_share,
    split_pairs,
)
from tinymlaas.cli.options import job_options, with_class_names
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import Rejection, UsageError
from tinymlaas.contract.fleets.field import Signal
from tinymlaas.contract.patterns import GROUP
from tinymlaas.contract.quantities import parse, parse_positive_seconds, parse_seconds
from tinymlaas.contract.requests.options import SAMPLE_SWITCHES, WEIGHTS_LIMITS, Options, flag
from tinymlaas.system.inputs import read_input

if TYPE_CHECKING:
    from tinymlaas.client.fleet.fleet import Fleet
    from tinymlaas.client.jobs.http.fleet import HttpFleet

app = typer.Typer(
    help="Roll a module out to many devices.", no_args_is_help=True, add_completion=False
)

RolloutId = Annotated[str, typer.Argument(metavar="ROLLOUT", help="The id that 'start' printed.")]
_MAX_IMAGE_BYTES = 64 << 20
_DEFAULT_LATER_GROUPS = "20%,100%"


@app.callback()
def rollout() -> None:
    """Bring a module to many devices: a few first, then ever more, and back if it fails."""


@app.command("start")
@job_options("compiler", "objective", "calibration", "classes", *WEIGHTS_LIMITS, "average_channels")
def start(
    files: Annotated[
        list[Path] | None,
        typer.Argument(
            metavar="MODEL", parser=model_path, help="An ONNX or TFLite file, or images (.tmi)."
        ),
    ] = None,
    modules: Annotated[
        list[Path] | None,
        typer.Option(
            "--for",
            metavar="MODULE.zip",
            readable=False,
            help="Send only weights, for this updatable module in the firmware; repeatable.",
        ),
    ] = None,
    firmware: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            readable=False,
            help="Send a firmware instead: an MCUboot image or any binary.",
        ),
    ] = None,
    firmware_version: Annotated[
        str | None,
        typer.Option(
            metavar="TEXT", help="The version that devices report once they run the firmware."
        ),
    ] = None,
    firmware_as_is: Annotated[
        bool,
        typer.Option("--firmware-as-is", help="Send a HEX, ELF, UF2 or zip file unchanged."),
    ] = False,
    to: ToOption = None,
    canary: Annotated[str, typer.Option(metavar="5", help="The first devices: 5, or 1%.")] = "1",
    then: Annotated[
        str,
        typer.Option(
            metavar="20%,100%", help="The groups after the canary, as running totals: 20%,50%,100%."
        ),
    ] = _DEFAULT_LATER_GROUPS,
    stop_at: Annotated[
        str,
        typer.Option(
            metavar="2%", help="Give up if the update fails on more than this share of devices."
        ),
    ] = "2%",
    min_failed: Annotated[
        int,
        typer.Option(min=1, metavar="N", help="Give up only after this many devices have failed."),
    ] = 1,
    on_failure: Annotated[
        str,
        typer.Option(
            metavar="back|pause", help="After giving up: roll back, or wait for your decision."
        ),
    ] = "back",
    soak: Annotated[
        str, typer.Option(metavar="1h", help="Watch each group for this long before going on.")
    ] = "0s",
    approve: Annotated[
        bool,
        typer.Option("--approve", help="Wait for 'rollout approve' before each further group."),
    ] = False,
    worse: Annotated[
        list[str] | None,
        typer.Option(
            metavar="'time=20% …'",
            help="How much worse than the former version a signal may get, or 'off'. Signals: "
            "errors, crashes, resets, time, saturated, confidence, classes, rates, values.",
        ),
    ] = None,
    done_at: Annotated[
        str,
        typer.Option(
            metavar="80%", help="The share of devices that must be updated for a success."
        ),
    ] = "80%",
    change_interface: Annotated[
        bool,
        typer.Option(
            "--change-interface",
            help="Allow inputs and outputs that differ from the running module's.",
        ),
    ] = False,
    change_scales: Annotated[
        bool,
        typer.Option(
            "--change-scales",
            help="Allow scales and zero points that differ from the running module's.",
        ),
    ] = False,
    change_answers: Annotated[
        bool,
        typer.Option(
            "--change-answers",
            help="Allow answers to change, unless they become constant or are worse on labelled "
            "samples.",
        ),
    ] = False,
    accept_worse: AcceptWorseOption = False,
    drop_limits: DropLimitOption = None,
    data: Annotated[
        Path | None,
        typer.Option(
            metavar="SAMPLES",
            readable=False,
            help="Samples on which to compare the new and the running module; default: "
            "--calibration.",
        ),
    ] = None,
    meaning: MeaningOption = None,
    timeout: Annotated[
        str,
        typer.Option(
            metavar="15m", help="Postpone an update that makes no progress for this long."
        ),
    ] = "15m",
    at_once: Annotated[
        int, typer.Option(min=1, max=2000, metavar="N", help="Devices updated at a time.")
    ] = 250,
    sign_with: SignWithOption = None,
    *,
    options: Options,
    as_json: JsonOption = False,
) -> None:
    """Compile a model for each class of devices, sign it, and bring it to them."""
    from tinymlaas.contract.fleets.rollout_order import OnFailure, RolloutPlan

    if bool(files) == bool(firmware):
        raise UsageError(
            "give a model, images (.tmi), or --firmware FILE: a rollout sends exactly one of these"
        )
    if (firmware_version is not None or firmware_as_is) and not firmware:
        stray_flag = "--firmware-as-is" if firmware_version is None else "--firmware-version"
        raise UsageError(f"{stray_flag} needs --firmware")
    if (data is not None or modules) and firmware:
        raise UsageError(
            "--for is for new weights: leave it out to roll out a firmware"
            if modules
            else "--data needs a model or images: a firmware cannot be run on samples"
        )
    if on_failure.lower() not in tuple(OnFailure):
        raise UsageError(f"--on-failure takes back or pause, not {on_failure[:40]!a}")
    output = Output(as_json)
    options = with_class_names(
        replace(options, data=data, drop_limits=drop_limits).checked(flag), output
    )
    limits = _find_stated_limits(options, has_modules=bool(modules))
    plan = RolloutPlan(
        to=split_pairs(to, "--to"),
        groups=_parse_group_sizes(canary, then),
        stop_at=parse_small_share(stop_at, "--stop-at"),
        timeout=parse(parse_positive_seconds, timeout, "--timeout"),
        at_once=at_once,
        soak=parse(parse_seconds, soak, "--soak"),
        approve=approve,
        on_failure=OnFailure(on_failure.lower()),
        min_failed=min_failed,
        done_at=parse_share(done_at, "--done-at"),
        worse=_parse_worse_limits(worse),
        change_interface=change_interface,
        change_scales=change_scales,
        change_answers=change_answers,
        accept_worse=accept_worse,
        classes=_check_class_names(options),
    )
    files = files or []
    # Images (.tmi) need no compiling. This also holds for a firmware, as `files` is then empty.
    ready_made = all(path.suffix.lower() == ".tmi" for path in files)
    if ready_made and options != Options(classes=options.classes, data=data, **limits):
        raise UsageError(
            "--compiler, --objective and --calibration need a model to compile; "
            "leave them out when rolling out images or firmware"
        )
    if ready_made and meaning is not None:
        raise UsageError(
            "--meaning needs a model to compile; for a ready-made image, say what its output is "
            "when you make it, with 'tinymlaas image --meaning'"
        )
    if ready_made and sign_with is not None:
        raise UsageError(
            "--sign-with needs a model: images and firmware are signed already. Leave --sign-with "
            "out"
        )
    with open_fleet(output) as fleet, output.progress():
        if firmware:
            file = read_input(firmware, "firmware", _MAX_IMAGE_BYTES)
            order = fleet.start_firmware(
                file, plan, name=firmware.name, version=firmware_version, as_is=firmware_as_is
            )
        elif ready_made:
            images = [read_input(path, "image", _MAX_IMAGE_BYTES) for path in files]
            order = fleet.start_images(images, plan, data=data, modules=modules or (), **limits)
        elif len(files) > 1 or files[0].suffix.lower() == ".zip":
            raise UsageError(
                "a rollout takes neither a ZIP file nor several models: give one model, or "
                "images that 'tinymlaas image MODULE.zip' made"
            )
        else:
            order = fleet.start(
                files[0],
                plan,
                compiler=options.compiler,
                objective=options["objective"],
                calibration=options.calibration,
                meaning=meaning,
                say=(lambda _: None) if as_json else output.line,
                sign_with=sign_with,
                data=data,
                modules=modules or (),
                **limits,
            )
    if as_json:
        output.json(order)
        return
    output.line(f"rollout     {order.rollout_id}")
    output.line(f"next        tinymlaas rollout watch {order.rollout_id}")


def _find_stated_limits(options: Options, *, has_modules: bool) -> dict[str, Any]:
    """Return the given options on samples, and those for new weights, which need ``--for``."""
    names = (*WEIGHTS_LIMITS, *SAMPLE_SWITCHES)
    stated_limits = {name: options[name] for name in names if options[name] != Options()[name]}
    if (for_weights := stated_limits.keys() - SAMPLE_SWITCHES) and not has_modules:
        raise UsageError(f"{flag(min(for_weights))} is for new weights: give --for MODULE.zip")
    if options.drop_limits:
        if not has_modules:
            raise UsageError("--drop-limit is for new weights: give --for MODULE.zip")
        stated_limits["drop_limits"] = options.drop_limits
    return stated_limits


@app.command("status")
def status(rollout_id: RolloutId, as_json: JsonOption = False) -> None:
    """Show a rollout's state, why devices have failed, and what they have counted."""
    output = Output(as_json)
    with open_fleet(output) as fleet:
        view.show(output, fleet.status(rollout_id, limit=_device_row_limit(as_json)))


@app.command("watch")
def watch(rollout_id: RolloutId) -> None:
    """Follow a rollout to its end; fail unless it is done, and enough devices have it."""
    output = Output()
    with open_fleet(output) as fleet:
        fleet.status(rollout_id, limit=0)
        output.notices(fleet.remarks)  # now: without a server the wait has no end
        fleet.remarks.clear()
        final_status = view.print_status_changes(output, fleet.watch(rollout_id, limit=0))
    view.show_details(output, final_status)
    if (problem := view.explain_unsuccessful_rollout(final_status)) is not None:
        raise Rejection(
            f"rollout {final_status.rollout_id} {problem}. 'tinymlaas rollout status' shows each "
            "device"
        )


@app.command("list")
def list_rollouts(
    most: Annotated[int, typer.Option(min=1, metavar="N", help="How many to list.")] = 50,
    after: Annotated[
        str | None,
        typer.Option(metavar="ROLLOUT", help="List only rollouts that are older than this one."),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """List rollouts, the newest first."""
    output = Output(as_json)
    with open_fleet(output) as fleet:
        page = fleet.rollouts(most, after=after)
    if as_json:
        output.json(page)
    elif page.rollouts:
        output.columns(
            (summary.rollout_id, summary.state, view.counts(summary)) for summary in page.rollouts
        )
        if len(page.rollouts) == most:
            output.notices([f"there may be more: add --after {page.rollouts[-1].rollout_id}"])
    else:
        output.line("there are no rollouts")


@app.command("pause")
def pause(rollout_id: RolloutId, as_json: JsonOption = False) -> None:
    """Pause a rollout: no further device is updated until 'resume'."""
    _send_rollout_command(rollout_id, "pause", as_json)


@app.command("resume")
def resume(rollout_id: RolloutId, as_json: JsonOption = False) -> None:
    """Continue a rollout, accepting what holds it back, and try its excluded devices again."""
    _send_rollout_command(rollout_id, "resume", as_json)


@app.command("approve")
def approve_group(rollout_id: RolloutId, as_json: JsonOption = False) -> None:
    """Let the next group of devices update, in a rollout that was started with --approve."""
    output = Output(as_json)
    with open_fleet(output) as fleet:
        _check_approval(fleet, rollout_id)
        view.show(output, fleet.steer(rollout_id, "resume", limit=_device_row_limit(as_json)))


@app.command("stop")
def stop(rollout_id: RolloutId, as_json: JsonOption = False) -> None:
    """End a rollout: devices keep the module that they have."""
    _send_rollout_command(rollout_id, "stop", as_json)


@app.command("back")
def back(rollout_id: RolloutId, as_json: JsonOption = False) -> None:
    """End a rollout, and return its devices to their former module."""
    _send_rollout_command(rollout_id, "back", as_json)


@app.command("delete")
def delete(
    rollout_ids: Annotated[
        list[str], typer.Argument(metavar="ROLLOUT…", help="The rollouts' ids.")
    ],
) -> None:
    """Delete rollouts that have ended: devices keep their module, but no other gets it."""
    output = Output()
    with open_fleet(output) as fleet:
        for rollout_id in dict.fromkeys(rollout_ids):
            output.line(f"deleted {fleet.delete(rollout_id).rollout_id}")


def _send_rollout_command(rollout_id: str, command: str, as_json: bool) -> None:
    output = Output(as_json)
    with open_fleet(output) as fleet:
        view.show(output, fleet.steer(rollout_id, command, limit=_device_row_limit(as_json)))


def _device_row_limit(as_json: bool) -> int | None:
    """Return how many devices a status lists: all for JSON, and none for text."""
    return None if as_json else 0


def _check_approval(fleet: Fleet | HttpFleet, rollout_id: str) -> None:
    rollout_status = fleet.status(rollout_id, limit=0)
    if rollout_status.detail is None or rollout_status.detail.hold != "approval":
        raise UsageError(
            f"{rollout_status.rollout_id} is not waiting for approval: see 'tinymlaas rollout "
            f"status {rollout_status.rollout_id}'"
        )


def _check_class_names(options: Options) -> tuple[str, ...]:
    from tinymlaas.contract.fleets.rollout_order import MAX_NAMED_CLASSES

    names = tuple(options["classes"] or ())
    if len(names) > MAX_NAMED_CLASSES:
        raise UsageError(f"a rollout keeps up to {MAX_NAMED_CLASSES:,} names: leave --labels out")
    return names


def _parse_worse_limits(texts: list[str] | None) -> dict[Signal, float | None]:
    """Parse ``--worse`` into a fraction for each signal; None switches a signal off."""
    limits: dict[Signal, float | None] = {}
    for pair in split_pairs(texts, "--worse"):
        name, _, value = pair.lower().partition("=")
        if name not in tuple(Signal):
            raise UsageError(f"--worse takes {', '.join(Signal)}, not {name[:40]!a}")
        # These two may get worse by more than 100%, which `parse_share` would refuse.
        if name in (Signal.TIME, Signal.VALUES) and re.fullmatch(r"[0-9]{3,6}\s*%", value):
            limits[Signal(name)] = int(value[:-1]) / 100
        else:
            limits[Signal(name)] = None if value == "off" else parse_share(value, f"--worse {name}")
    return limits


def _parse_group_sizes(canary: str, then: str) -> tuple[str, ...]:
    """Return the sizes of a rollout's groups as running totals, such as ("5", "20%", "100%")."""
    groups = re.split(r"[\s,;]+", re.sub(r"\s+%", "%", f"{canary},{then}").strip(" ,;"))
    for group in groups:
        if not re.fullmatch(GROUP, group):
            raise UsageError(f"--canary and --then take devices as 5 or 20%, not {group[:40]!a}")
    # A large canary group may exceed the first default group, which is allowed.
    for before, after in pairwise(groups[1:] if then == _DEFAULT_LATER_GROUPS else groups):
        same_unit = before.endswith("%") == after.endswith("%")
        if same_unit and float(after.rstrip("%")) < float(before.rstrip("%")):
            raise UsageError(
                "--then must not decrease: each group includes those before it, as in 20%,50%,100%"
            )
    return tuple(groups)
