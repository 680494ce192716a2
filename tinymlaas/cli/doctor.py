"""The command `tinymlaas doctor`."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING

import typer

from tinymlaas.cli.arguments import JsonOption
from tinymlaas.cli.errors import silence_logs
from tinymlaas.cli.output import Output

if TYPE_CHECKING:
    from tinymlaas.client.doctor import Diagnosis

_FARM = {
    None: "not configured (TINYMLAAS_API_URL, or TINYMLAAS_AMQP_URL)",
    True: "answers",
    False: "cannot be used",
}


def doctor(as_json: JsonOption = False) -> None:
    """Show what this machine can do, and how to install what is missing.

    The exit status is 0 if the farm that you have named answers or, without one, if Cortex-M
    modules can be built and verified here.
    """
    from tinymlaas.client.doctor import examine

    silence_logs()
    output, found = Output(as_json), examine()
    if as_json:
        output.json(found)
    else:
        _show(output, found)
    raise typer.Exit(0 if found.ok else 1)


def _show(output: Output, found: Diagnosis) -> None:
    """Print lines that are never folded, so that commands can be copied."""
    output.line(found.system)
    width = max(len(each.name) for each in found.findings)
    for area, findings in itertools.groupby(found.findings, lambda each: each.area):
        output.line(f"\n{area}")
        for each in findings:
            need = f"; needed for {each.serves}" if each.serves and not each.ok else ""
            mark = "ok   " if each.ok else "LACKS"
            output.line(f"  {mark} {each.name:<{width}}  {each.detail}{need}")
            if each.remedy:
                output.line(f"        {'':<{width}}  run: {each.remedy}")
    output.line("")
    here = "compiles and verifies" if found.compiles else "cannot compile and verify"
    output.facts([("here", f"{here} modules for Cortex-M"), ("farm", _FARM[found.farm])])
    output.notices(found.notes)
