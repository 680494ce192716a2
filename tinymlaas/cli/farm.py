"""The commands of `tinymlaas farm`: up, declare, roles and token."""

from __future__ import annotations

import contextlib
import json
from pathlib import Path
from typing import Annotated

import typer

from tinymlaas.cli.output import Output
from tinymlaas.system.host import require_linux

app = typer.Typer(
    help="Run a farm on this machine, declare its queues.",
    no_args_is_help=True,
    add_completion=False,
)

PoolOption = Annotated[
    list[str] | None,
    typer.Option(
        "--pool", metavar="NAME[=N]", help="A compiler, with N workers; repeatable. All by default."
    ),
]
TenantsOption = Annotated[
    list[str] | None,
    typer.Option(
        "--tenant", metavar="NAME", help="A tenant to serve; repeatable. Default: default."
    ),
]
DEFAULT_STATE = Path("~/.local/state/tinymlaas/farm")


@app.command("up")
def up(
    private: Annotated[
        bool, typer.Option("--private", help="Start a RabbitMQ and an S3 server of its own.")
    ] = False,
    state: Annotated[
        Path, typer.Option(metavar="DIR", help="Where logs, env and private servers' data go.")
    ] = DEFAULT_STATE,
    pool: PoolOption = None,
    tenant: TenantsOption = None,
    listen: Annotated[
        str | None,
        typer.Option(
            metavar="[HOST:]PORT",
            help="Address of the status page and HTTP API. Default: any port.",
        ),
    ] = None,
    print_tokens: Annotated[
        bool, typer.Option("--print-tokens", help="Print the tokens that --private makes.")
    ] = False,
    without: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="Remove this tenant of a private farm; repeatable."),
    ] = None,
    renew: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", help="Replace this tenant's credentials; repeatable."),
    ] = None,
) -> None:
    """Run a scheduler and a worker for each compiler until Ctrl-C."""
    require_linux("a farm")
    from tinymlaas.system.init_process import fork_if_pid_1

    fork_if_pid_1()
    from tinymlaas.farm import up as farm
    from tinymlaas.farm.private_tenants import check_not_removed

    output = Output()

    def say(line: str) -> None:
        with contextlib.suppress(OSError):  # the farm keeps running if stdout is closed
            output.line(line)

    tenants = farm.parse_tenants(tenant or ())
    address = None if listen is None else farm.parse_listen(listen)
    workers = farm.parse_workers(pool or ())
    # The last two fields of `FarmSpec`: the tenants to remove, and those to renew.
    changes = tuple(without or ()), tuple(renew or ())
    folder = state.expanduser()
    if not tenant:
        check_not_removed(folder, tenants[0])
    farm.run(farm.FarmSpec(folder, private, workers, tenants, address, print_tokens, *changes), say)


@app.command("declare")
def declare(
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only show what would be declared.")
    ] = False,
    pool: Annotated[
        list[str] | None,
        typer.Option("--pool", metavar="NAME", help="Pools; repeatable. All by default."),
    ] = None,
    as_json: Annotated[bool, typer.Option("--json", help="One JSON object on stdout.")] = False,
) -> None:
    """Create the exchanges and queues that are missing; repeating it is harmless."""
    from tinymlaas.farm import declare as farm

    output = Output(as_json)
    topology = farm.desired_topology(pool or ())
    if not dry_run:
        farm.declare_topology(topology)
    if as_json:
        output.json(farm.topology_report(topology, declared=not dry_run))
        return
    if dry_run:
        for line in topology.describe_as_lines():
            output.line(line)
        return
    output.line(
        f"declared {len(topology.exchanges)} exchanges, {len(topology.queues)} queues, "
        f"{len(topology.bindings)} bindings"
    )


@app.command("roles")
def show_roles(
    pool: Annotated[
        list[str] | None,
        typer.Option("--pool", metavar="NAME", help="Pools; repeatable. All by default."),
    ] = None,
    tenant: TenantsOption = None,
    bucket: Annotated[str, typer.Option(metavar="NAME", help="The bucket.")] = "tinymlaas",
) -> None:
    """Print what each role may do, as JSON: for RabbitMQ, AWS and SeaweedFS."""
    from tinymlaas.farm import declare, up
    from tinymlaas.farm.environment import board_pools
    from tinymlaas.farm.roles import build_roles, roles_report

    names, pools = declare.broker_names_and_pools(pool or ())
    roles = build_roles(pools, up.parse_tenants(tenant or ()), names, board_pools())
    typer.echo(json.dumps(roles_report(roles, bucket), indent=2))


@app.command("token")
def token(
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="The token's name in the access log.")
    ],
    file: Annotated[
        Path,
        typer.Option(
            metavar="FILE.toml",
            envvar="TINYMLAAS_API_ACCESS",
            help="The schedulers' access file; it is made if it is missing.",
        ),
    ],
    scope: Annotated[
        list[str],
        typer.Option("--scope", metavar="AREA:VERB", help="Such as jobs:write; repeatable."),
    ],
    tenant: Annotated[
        str, typer.Option(metavar="NAME", help="The tenant that owns the token.")
    ] = "default",
    expires: Annotated[
        str,
        typer.Option(
            metavar="WHEN",
            help="When the token expires: a duration, a time with its zone, or never.",
        ),
    ] = "90d",
) -> None:
    """Make a token of the HTTP API, and print it once; the file gets only its digest."""
    from tinymlaas.client.delivery.module_files import write_file
    from tinymlaas.contract.quantities import parse
    from tinymlaas.farm.web.api.access_file import to_expiry, with_new_token

    scopes = [word for text in scope for word in text.replace(",", " ").split()]
    new_token, text = with_new_token(
        file, tenant, name, scopes, parse(to_expiry, expires, "--expires")
    )
    write_file(file, text.encode())
    typer.echo(new_token)
