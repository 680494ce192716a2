"""The command `tinymlaas quantize`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli.arguments import model_path
from tinymlaas.cli.options import job_options, with_class_names
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.requests.activations import Activations
from tinymlaas.contract.requests.options import QUANTISING, Options, flag

CalibrationOption = Annotated[
    Path,
    typer.Option(
        "--calibration",
        metavar="FILE.npz",
        readable=False,
        help="Samples: arrays by input name, or x; with labels, accuracy is reported.",
    ),
]


@job_options(*QUANTISING)
def quantize(
    model: Annotated[
        Path,
        typer.Argument(
            metavar="MODEL",
            parser=model_path,
            help="A float model: ONNX, TFLite, .pt2, .keras, .h5 or a SavedModel.",
        ),
    ],
    calibration: CalibrationOption,
    output: Annotated[
        Path | None, typer.Option("-o", "--output", metavar="OUT.tflite", help="The output file.")
    ] = None,
    activations: Annotated[
        Activations, typer.Option(help="Element type of activations, inputs and outputs.")
    ] = Activations.INT8,
    *,
    options: Options,
    as_json: Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")] = False,
) -> None:
    """Quantise a float model to integers, using your samples.

    The result is a TFLite model. It is not written if it is measurably worse than the float model,
    on --data or else on the calibration samples, or if it breaks a --limit.
    """
    from tinymlaas.client.delivery.module_files import choose_output
    from tinymlaas.client.reports.render import reports as render
    from tinymlaas.client.workflows.local import quantisation

    console = Output(as_json)
    default_path = quantisation.default_output_path(model, activations)
    target = choose_output(output, default_path, (model, calibration, *options.list_files()))
    checked = with_class_names(options.checked(flag), console)
    checked = replace(checked, calibration=calibration, activations=activations)
    with console.progress() as progress:
        report, broken = quantisation.quantise_to_file(model, checked, target, progress)
    console.notices(report.warnings)
    if not as_json:
        for line in render.quantisation(report):
            console.line(line)
    if broken:
        raise Rejection(*broken)
    if as_json:
        console.json(report)
