"""The command `tinymlaas doctor`."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli.arguments import JsonOption
from tinymlaas.cli.errors import silence_logs
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quantities import parse, parse_positive_seconds

if TYPE_CHECKING:
    from tinymlaas.checks.doctor.checks import Diagnosis, FarmOptions
    from tinymlaas.checks.doctor.connections import Connection
    from tinymlaas.system.routes import Route

_FARM_STATES = {
    None: "not configured (TINYMLAAS_API_URL, or TINYMLAAS_AMQP_URL)",
    True: "answers",
    False: "cannot be used",
}


def doctor(
    farm_only: Annotated[
        bool, typer.Option("--farm-only", help="Test the farm, and not this machine.")
    ] = False,
    pool: Annotated[
        list[str] | None,
        typer.Option("--pool", metavar="NAME", help="A pool of the farm to test; default: all."),
    ] = None,
    board: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="The board to compile the test jobs for."),
    ] = None,
    timeout: Annotated[
        str, typer.Option(metavar="TIME", help="How long to wait for the test jobs.")
    ] = "10m",
    tenant: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="The test jobs' tenant; default: $TINYMLAAS_TENANT."),
    ] = None,
    no_jobs: Annotated[
        bool, typer.Option("--no-jobs", help="Only ask whether the farm answers.")
    ] = False,
    as_json: JsonOption = False,
) -> None:
    """Show what this machine can do, and how to install what is missing.

    If you have named a farm, one small job is sent through each of its pools, and the exit status
    is 0 if their modules verify. Without a farm it is 0 if Cortex-M modules can be built and
    verified here.
    """
    from tinymlaas.checks.doctor.checks import FarmOptions, run_checks

    if no_jobs and (pool or board):
        raise UsageError("--no-jobs cannot be combined with --pool or --board")
    seconds = parse(parse_positive_seconds, timeout, "--timeout")
    pools = tuple(name.strip().lower() for each in pool or () for name in each.split(","))
    test = FarmOptions(not no_jobs, pools, board, seconds, tenant)
    silence_logs()
    output = Output(as_json)
    found = run_checks(test, farm_only=farm_only)
    found = found.model_copy(
        update={"connections": (*found.connections, *_scheduler_connections())}
    )
    if as_json:
        output.json(found)
    else:
        _show_findings(output, found, test, farm_only=farm_only)
    raise typer.Exit(0 if found.ok else 1)


def _scheduler_connections() -> Iterator[Connection]:
    """Yield the connections that only a scheduler makes, if this is its environment."""
    from tinymlaas.checks.doctor.connections import describe_service

    if access_file := os.environ.get("TINYMLAAS_API_ACCESS", "").strip():
        yield from describe_service(
            "sign-in keys", lambda: _routes_to_providers(access_file), needs="jwt"
        )
    yield from describe_service("webhooks", _routes_to_webhook_hosts)


def _routes_to_providers(access_file: str) -> Iterator[Route]:
    from pathlib import Path

    from tinymlaas.web.api.access_file import OWN_CLUSTER, read_access
    from tinymlaas.web.api.oidc import route_to_provider
    from tinymlaas.web.api.own_cluster import resolve_kubernetes_rule

    for given in read_access(Path(access_file)).oidc:
        rule = resolve_kubernetes_rule(given, os.environ) if given.issuer == OWN_CLUSTER else given
        if rule.jwks_file is None:
            yield route_to_provider(rule.jwks_uri or rule.issuer, rule)


def _routes_to_webhook_hosts() -> Iterator[str]:
    from tinymlaas.system import tls
    from tinymlaas.webhooks import hosts

    if hosts.from_environment(os.environ).origins:
        yield f"the hosts of {hosts.HOSTS_VARIABLE}, directly; {tls.read_settings().describe()}"


def _show_findings(output: Output, found: Diagnosis, test: FarmOptions, *, farm_only: bool) -> None:
    """Print the findings of `tinymlaas doctor` without wrapping, so that commands can be copied."""
    output.line(found.system)
    names = [each.name for each in found.findings] + [each.service for each in found.connections]
    width = max(map(len, names))
    for area, findings in itertools.groupby(found.findings, lambda each: each.area):
        output.line(f"\n{area}")
        for each in findings:
            need = f"; needed for {each.serves}" if each.serves and not each.ok else ""
            mark = "ok   " if each.ok else "LACKS"
            output.line(f"  {mark} {each.name:<{width}}  {each.detail}{need}")
            if each.remedy:
                output.line(f"        {'':<{width}}  run: {each.remedy}")
            for alternative in each.alternatives:
                output.line(f"        {'':<{width}}  {alternative}")
    if found.connections:
        output.line("\nconnections, as configured")
    for link in found.connections:
        output.line(f"  {'     ' if link.ok else 'WRONG'} {link.service:<{width}}  {link.detail}")
    output.line("")
    here = "compiles and verifies" if found.compiles else "cannot compile and verify"
    facts = [] if farm_only else [("here", f"{here} modules for Cortex-M")]
    farm = "answers, and finishes jobs" if found.farm and test.jobs else _FARM_STATES[found.farm]
    output.facts([*facts, ("farm", farm)])
    output.notices(found.notes)
