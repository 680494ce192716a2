"""`tinymlaas.quantize`: writes the integer form of a float model, on this machine."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tinymlaas.client.delivery.module_files import choose_output
from tinymlaas.client.orders.model_files import Source, collect_samples_for, load_job_model
from tinymlaas.client.reports.progress.automatic import open_progress
from tinymlaas.client.workflows.local import quantisation
from tinymlaas.contract.errors import Rejection, UsageError
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.python_interface import python_interface, read_keywords, warn
from tinymlaas.contract.requests.options import QUANTISING, Samples
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.sandbox.configuration import require_job_runner
from tinymlaas.system import sandbox_choice


@python_interface
@sandbox_choice.takes_choice
def quantize(
    model: Source,
    calibration: Samples,
    output: Path | str | None = None,
    *,
    example: object = None,
    progress: Progress | bool | None = None,
    sandbox: bool | None = None,
    **keywords: Any,
) -> QuantisationReport:
    """Quantise a float model, and write it as a TFLite file; the report's `model` is its path.

    Args:
        model: A path, an address or a model in memory, as for `compile`.
        calibration: The samples to quantise with, in any form that `compile` takes.
        output: The file to write; by default ``NAME_int8.tflite`` in the current folder.
        example: An example input, for a framework's model in memory.
        progress: False hides the progress.
        sandbox: False turns the sandbox off.
        keywords: The other options of ``tinymlaas quantize``, such as `data` and `activations`.

    Raises:
        Rejection: an argument is not acceptable, or the result is measurably worse than the model.
        Failure: something broke on this machine.
    """
    keywords["calibration"] = calibration
    options = read_keywords(
        keywords, (*QUANTISING, "calibration", "activations", "groups"), "quantize"
    )
    if options.calibration is None:
        raise UsageError("quantising needs samples: give --calibration")
    require_job_runner()
    inputs = (model, *options.list_files())
    options, sample_notes = collect_samples_for(model, options, example)
    loaded = load_job_model(model, options, example)
    name = Path(loaded.name or "model")
    default_path = quantisation.default_output_path(name, options["activations"])
    target = choose_output(output, default_path, inputs, "`output`")
    with open_progress(progress) as display:
        report, broken_limits = quantisation.quantise_to_file(loaded, options, target, display)
    warn((*sample_notes, *report.warnings), stacklevel=4)
    if broken_limits:
        raise Rejection(*broken_limits)
    return report
