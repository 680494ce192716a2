"""Connects to the device fleet, and parses options shared by `devices` and `rollout`."""

from __future__ import annotations

import contextlib
import re
import shlex
from collections.abc import Iterator
from importlib.util import find_spec
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.quantities import refuse_ambiguous_share
from tinymlaas.system import settings

if TYPE_CHECKING:
    from tinymlaas.client.fleet.fleet import Fleet
    from tinymlaas.client.jobs.client import Client
    from tinymlaas.client.jobs.http.client import HttpClient
    from tinymlaas.client.jobs.http.fleet import HttpFleet

ToOption = Annotated[
    list[str] | None,
    typer.Option(metavar="'NAME=PATTERN …'", help="Which devices: 'board=nucleo-* site=oslo'."),
]
AcceptWorseOption = Annotated[
    bool,
    typer.Option(
        "--accept-worse", help="Take the new module even if labelled samples show it to be worse."
    ),
]
DropLimitOption = Annotated[
    list[str] | None,
    typer.Option(
        "--drop-limit",
        metavar="NAME",
        help="Do not hold new weights to this limit of the module, such as min-accuracy or "
        "recall:fault; repeatable.",
    ),
]
SignWithOption = Annotated[
    str | None,
    typer.Option(
        metavar="KEY",
        help="A key's name, fingerprint or file, or a signer's socket. Default: your own key.",
    ),
]


def should_use_http() -> bool:
    """Return whether to reach the farm that the environment names through its HTTP API.

    A direct connection to RabbitMQ and S3 is preferred if they are configured too and their
    libraries are installed.
    """
    direct = settings.is_farm_configured() and all(map(find_spec, ("pika", "boto3")))
    return settings.api_url() is not None and not direct


def open_client(url: str | None = None, *, local: bool = False) -> Client | HttpClient:
    """Return a client of the farm at `url`, of the configured farm, or else of this machine."""
    from tinymlaas.cli.errors import silence_logs
    from tinymlaas.client.jobs.client import Client
    from tinymlaas.client.jobs.http.client import HttpClient

    silence_logs()
    if url is not None or (should_use_http() and not local):
        return HttpClient(url)
    return Client(patience=10.0) if settings.is_farm_configured() and not local else Client.local()


@contextlib.contextmanager
def open_fleet(output: Output) -> Iterator[Fleet | HttpFleet]:
    """Open the device fleet of the configured farm or of this machine; then print its notes."""
    with open_client() as client:
        try:
            yield client.fleet
        finally:
            output.notices(client.remarks)


def split_pairs(texts: list[str] | None, option: str) -> tuple[str, ...]:
    """Split an option's texts into ``NAME=VALUE`` pairs, which blanks or commas may separate.

    A value may have blanks and commas of its own: only the next ``NAME=`` ends it.

    Raises:
        UsageError: a text is empty, as an unset variable gives, or is no pair.
    """
    pairs = []
    for text in texts or ():
        for part in re.split(r"[\s,;]+(?=[\w.-]+\s*=)", text.strip()):
            name, equals, value = (piece.strip() for piece in part.partition("="))
            if not name or not equals or "=" in value:
                raise UsageError(f"{option} {shlex.quote(part[:80])}: write NAME=VALUE")
            quoted = len(value) > 1 and value[0] == value[-1] and value[0] in "'\""
            pairs.append(f"{name}={value[1:-1] if quoted else value}")
    return tuple(pairs)


def parse_share(text: str, option: str) -> float:
    """Parse an option's value such as ``2%``, ``2,0 %`` or ``0.02`` as the fraction 0.02.

    Raises:
        UsageError: the text has none of these forms. A bare 1 is refused: it could mean 1% or 100%.
    """
    match = re.fullmatch(r"([0-9]*[.,]?[0-9]+)\s*(%?)", text.strip())
    number = float(match[1].replace(",", ".")) if match else -1.0
    if match and match[2] and number <= 100:
        return number / 100
    if 0 <= number < 1:
        return number
    raise UsageError(
        f"{option} {shlex.quote(text[:40])} is not a share: write 0% to 100%, as in 2%"
    )


def parse_small_share(text: str, option: str) -> float:
    """Parse a limit that is usually a few percent, as `parse_share` does.

    Raises:
        UsageError: the text is no share, or is ambiguous, as ``0.5`` is.
    """
    share = parse_share(text, option)
    try:
        refuse_ambiguous_share(text)
    except ValueError as error:
        raise UsageError(f"{option} {text.strip()[:40]}: {error}") from None
    return share
