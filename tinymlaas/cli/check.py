"""The command `tinymlaas check`, which tests models against their limits in CI."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli.arguments import JsonOption
from tinymlaas.cli.errors import silence_logs
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import UsageError

_FILE = Path("tinymlaas.toml")


def check(
    config: Annotated[
        Path, typer.Argument(metavar="FILE", readable=False, help="Models, boards and limits.")
    ] = _FILE,
    base: Annotated[
        str | None,
        typer.Option(metavar="COMMIT", help="Compare with this commit. Default: the previous one."),
    ] = None,
    baseline: Annotated[
        Path | None,
        typer.Option(metavar="FILE", readable=False, help="Compare with an earlier --json."),
    ] = None,
    farm: Annotated[bool, typer.Option("--farm", help="Compile on the farm, not here.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Fail if a model breaks a limit or has got worse; for CI.

    It prints a table in Markdown.
    """
    from tinymlaas.client.ci_gate import checking, verdict
    from tinymlaas.client.ci_gate.config import read_config
    from tinymlaas.client.jobs.client import Client
    from tinymlaas.contract.requests.spelling import TOML

    if base is not None and baseline is not None:
        raise UsageError("give --base or --baseline, not both: each names what to compare with")
    output = Output(as_json)
    silence_logs()
    path = config / _FILE if config.is_dir() else config
    with (
        output.progress() as progress,
        Client() if farm else Client.local(progress=progress) as client,
    ):
        report = checking.check(path, client, base, baseline, progress)
    for entry in read_config(path).model:
        output.reasons("warning", (f"{entry.label}: {TOML(warning)}" for warning in entry.warnings))
    output.notices(client.remarks)
    if as_json:
        output.json(report)
    else:
        for line in verdict.markdown(report):
            output.line(line)
    if not report.passed:
        raise typer.Exit(1)
