"""The command `tinymlaas integer-io`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli.options import job_options
from tinymlaas.cli.output import Output
from tinymlaas.contract.requests.options import Options, flag


@job_options("shapes")
def integer_io(
    model: Annotated[
        Path, typer.Argument(metavar="MODEL", readable=False, help="A quantised ONNX model.")
    ],
    output: Annotated[
        Path | None, typer.Option("-o", "--output", metavar="OUT.onnx", help="The output file.")
    ] = None,
    *,
    options: Options,
    as_json: Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")] = False,
) -> None:
    """Give a quantised ONNX model int8 inputs and outputs.

    They take a quarter of the RAM. The module's header has their scales and zero points.
    """
    from tinymlaas.client.delivery.module_files import choose_output
    from tinymlaas.client.workflows.local import quantisation

    console = Output(as_json)
    target = choose_output(output, Path(f"{model.stem}_int8_io.onnx"), [model])
    summary = quantisation.write_with_integer_io(
        model, target, options.checked(flag)["shapes"] or {}
    )
    if as_json:
        console.json(summary)
        return
    console.line(f"model   {target}")
    for side, specs in (("input ", summary.inputs), ("output", summary.outputs)):
        for spec in specs:
            steps = spec.quantization
            scale_text = (
                f"scale {steps.scale:.6g}, zero point {steps.zero_point}" if steps else "unchanged"
            )
            console.line(f"{side}  {spec.name!r} {spec.dtype}{list(spec.shape)}, {scale_text}")
