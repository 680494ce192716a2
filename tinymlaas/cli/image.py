"""The command `tinymlaas image`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli.arguments import JsonOption, KeyOption, MeaningOption, model_path
from tinymlaas.cli.fleet_options import AcceptWorseOption, DropLimitOption, SignWithOption
from tinymlaas.cli.options import job_options, with_class_names
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.requests.options import READING, WEIGHTS_LIMITS, Options, flag


@job_options("calibration", "data", "classes", "features", "detector", *WEIGHTS_LIMITS, *READING)
def image(
    module: Annotated[
        Path,
        typer.Argument(
            metavar="MODULE", parser=model_path, help="A module; with --for, a newly trained model."
        ),
    ],
    code: Annotated[
        Path | None,
        typer.Option(
            "--for",
            metavar="MODULE.zip",
            readable=False,
            help="Make weights for this updatable module, which the devices have.",
        ),
    ] = None,
    output: Annotated[
        Path | None,
        typer.Option("-o", "--output", metavar="FILE", help="Default: MODULE.tmi."),
    ] = None,
    version: Annotated[
        int | None,
        typer.Option(metavar="N", help="Devices refuse older versions. Default: the Unix time."),
    ] = None,
    address: Annotated[
        str | None, typer.Option(metavar="0x10000", help="For AVR: the slot's address, in bytes.")
    ] = None,
    meaning: MeaningOption = None,
    key: KeyOption = None,
    as_json: JsonOption = False,
    sign_with: SignWithOption = None,
    accept_worse: AcceptWorseOption = False,
    drop_limits: DropLimitOption = None,
    *,
    options: Options,
) -> None:
    """Make a module's image, which devices install over the air.

    The module is verified first, and the image is run in the simulator.
    The image for an updatable module holds only weights: its own, or those of a new model.
    New weights must meet the module's limits, unless you give others.
    On labelled --data, they must not be clearly worse than the module's own.
    """
    from tinymlaas.client.delivery.module_files import choose_output
    from tinymlaas.client.fleet import images
    from tinymlaas.client.inference import modules

    printer = Output(as_json)
    try:
        slot = None if address is None else int(address, 0)
    except ValueError:
        raise UsageError("--address takes a number, as in 0x10000 or 65536") from None
    inputs = (module, code, key, sign_with, *options.list_files())
    target = choose_output(output, module.with_suffix(".tmi"), inputs)
    if code is None:
        if stray_option := next((x for x in options.keys() if options[x] != Options()[x]), None):  # noqa: SIM118 - no dictionary
            raise UsageError(
                f"{flag(stray_option)} is for a new model: give MODEL --for MODULE.zip"
            )
        if accept_worse or drop_limits:
            stray_flag = "--accept-worse" if accept_worse else "--drop-limit"
            raise UsageError(f"{stray_flag} is for a new model: give MODEL --for MODULE.zip")
        checked = modules.verify(module, key)
        report = images.write_image(
            checked, target, version, slot, meaning=meaning, sign_with=sign_with, module=module
        )
    elif slot is not None:
        raise UsageError("an image of weights works at any address: leave --address out")
    else:
        from tinymlaas.client.fleet.weights.new_weights import write_weights_image

        options = with_class_names(options.checked(flag), printer)
        report = write_weights_image(
            model=module,
            module=modules.verify(code, key),
            target=target,
            options=replace(options, drop_limits=drop_limits),
            version=version,
            meaning=meaning,
            sign_with=sign_with,
            accept_worse=accept_worse,
        )
    if as_json:
        printer.json(report)
        return
    printer.notices(report.remarks)
    weights_suffix = f" of weights for the code {report.code_id[:12]}" if report.code_id else ""
    size = f"{report.bytes:,} bytes{weights_suffix}"
    printer.line(f"{report.file}: {size}, version {report.version}, run on {report.machine}")
