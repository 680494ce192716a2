"""The command `tinymlaas inspect`."""

from __future__ import annotations

from tinymlaas.cli.arguments import JsonOption, ModelPath
from tinymlaas.cli.options import job_options
from tinymlaas.cli.output import Output
from tinymlaas.contract.requests.options import Options, flag


@job_options("shapes", "signature")
def inspect(model: ModelPath, options: Options, as_json: JsonOption = False) -> None:
    """Show a model's operators, tensors, work and size."""
    from tinymlaas.reports.render import reports as render
    from tinymlaas.tools.model_tools.this_machine import LocalMachine

    output = Output(as_json)
    found = LocalMachine().inspect(model, options.checked(flag))
    output.notices(found.notes)
    if as_json:
        output.json(found.summary)
    else:
        output.show(render.render_model_summary(model.name, found.summary))
