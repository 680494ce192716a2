"""Reads the environment variables of a farm's process, and reports all mistakes at once."""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TypeVar

from tinymlaas import sandbox
from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.job.pool_messages import PREPARE_POOL
from tinymlaas.contract.patterns import BOARD, POOL
from tinymlaas.contract.quantities import on_off, parse, parse_seconds, parse_size
from tinymlaas.farm.old_broker import accepts_old_broker
from tinymlaas.farm.web.api import tokens
from tinymlaas.farm.web.status import access as status
from tinymlaas.farm.web.status.reverse_proxy import PREFIX_VARIABLE, parse_prefix
from tinymlaas.farm.webhooks import hosts
from tinymlaas.sandbox import configuration as sandbox_settings
from tinymlaas.system import settings, tls
from tinymlaas.system.observability.log_lines import CONSOLE, FORMATS, LOG_FORMAT_VARIABLE
from tinymlaas.system.observability.logs import LogSettings
from tinymlaas.system.observability.trace_settings import traces_wanted
from tinymlaas.system.secret_variables import SECRETS, with_secrets
from tinymlaas.system.settings import FarmSettings, Settings
from tinymlaas.workers.compilers.built_in_table import BUILT_IN

POOLS_VARIABLE = "TINYMLAAS_POOLS"
BOARD_POOLS_VARIABLE = "TINYMLAAS_BOARD_POOLS"
POLICY_VARIABLE = "TINYMLAAS_POLICY"
REMOVED_VARIABLE = "TINYMLAAS_REMOVED_TENANTS"
MEMORY_VARIABLE = "TINYMLAAS_JOB_MEMORY"
DRAIN_VARIABLE = "TINYMLAAS_DRAIN_SECONDS"
HTTP_HOST_VARIABLE = "TINYMLAAS_HTTP_HOST"
HTTP_PORT_VARIABLE = "TINYMLAAS_HTTP_PORT"
EARLY_ANSWER_VARIABLE = "TINYMLAAS_HTTP_EARLY_ANSWER"
LOG_LEVEL_VARIABLE = "TINYMLAAS_LOG_LEVEL"

_LEVELS = ("DEBUG", "INFO", "WARNING", "ERROR")
_MIN_MEMORY_BYTES = 64 << 20

T = TypeVar("T")


@dataclass(frozen=True)
class Environment:
    """Settings of one process of the farm.

    Attributes:
        farm: Where the broker and the store are.
        own: The settings that tinymlaas also has outside a farm, such as its folders.
        pools: The worker pools; None for those of all installed compilers.
        policy: The TOML file with the operator's limits and shares.
        contained: Configures the sandbox.
        drain_seconds: How long a task may continue after SIGTERM; None for until it ends.
        http_host: The address on which the HTTP server listens.
        http_port: Its port; 0 for any free port.
        log: The level and format of the log.
        traces: Whether spans are exported.
        status: Who may see the status page; None if it is off.
        api: Who may use the HTTP API.
        webhooks: The hosts to which webhooks may go.
        boards: The board of each pool that has real ones.
        removed: The former tenants.
        accepts_old_broker: Whether several tenants may share a RabbitMQ that is too old for that.
        http_prefix: The path at which a proxy serves the pages and the API.
        answers_early: Whether the answer to a long ``?wait=`` begins before a proxy would give up.
    """

    farm: FarmSettings
    own: Settings
    pools: tuple[str, ...] | None = None
    policy: Path | None = None
    contained: sandbox.Settings = field(default_factory=sandbox.Settings)
    drain_seconds: float | None = None
    http_host: str = "127.0.0.1"
    http_port: int = 0
    log: LogSettings = field(default_factory=LogSettings)
    traces: bool = False
    status: status.AccessSettings | None = None
    api: tokens.Tokens = field(default_factory=tokens.Tokens)
    webhooks: hosts.AllowedHosts = field(default_factory=hosts.AllowedHosts)
    boards: Mapping[str, str] = field(default_factory=dict)
    removed: frozenset[str] = frozenset()
    accepts_old_broker: bool = False
    http_prefix: str = ""
    answers_early: bool = False


def from_environment(environment: Mapping[str, str] = os.environ) -> Environment:
    """Return the settings in `environment`; docs/reference/environment.md lists all variables.

    Raises:
        UsageError: variables are missing or malformed; each has its reason.
    """
    mistakes: list[str] = []

    def read(reader: Callable[[], T]) -> T | None:
        try:
            return reader()
        except UsageError as error:
            mistakes.extend(error.reasons)
            return None

    def read_variable(name: str, parser: Callable[[str, str], T]) -> T | None:
        text = environment.get(name, "").strip()
        return read(lambda: parser(name, text)) if text else None

    # A secret may be given as a file, whose content then takes the variable's place.
    for secret in SECRETS:
        environment = read(partial(with_secrets, environment, [secret])) or environment
    read(lambda: _check_certificate_files(environment))
    farm = read(lambda: settings.farm_from_environment(environment))
    general_settings = read(lambda: settings.from_environment(environment))
    memory = read_variable(MEMORY_VARIABLE, _parse_memory_bytes)
    sandbox_options = read(lambda: sandbox_settings.from_environment(environment, memory))
    # Read before anything is refused, so that all that is wrong is told at once.
    make_environment = partial(
        Environment,
        pools=read_variable(POOLS_VARIABLE, _parse_pool_names),
        policy=read_variable(POLICY_VARIABLE, lambda _, text: Path(text)),
        contained=sandbox_options or sandbox.Settings(),
        drain_seconds=read_variable(
            DRAIN_VARIABLE, lambda name, text: parse(parse_seconds, text, name)
        ),
        http_host=environment.get(HTTP_HOST_VARIABLE) or "127.0.0.1",
        http_port=read_variable(HTTP_PORT_VARIABLE, _parse_port) or 0,
        log=LogSettings(
            read_variable(LOG_LEVEL_VARIABLE, _parse_level) or logging.INFO,
            read_variable(LOG_FORMAT_VARIABLE, _parse_format) or CONSOLE,
        ),
        traces=read(lambda: traces_wanted(environment)) or False,
        status=read(lambda: status.from_environment(environment)),
        api=read(lambda: tokens.from_environment(environment)) or tokens.Tokens(),
        webhooks=read(lambda: hosts.from_environment(environment)) or hosts.AllowedHosts(),
        boards=read(lambda: board_pools(environment)) or {},
        removed=read_variable(REMOVED_VARIABLE, _parse_tenants) or frozenset(),
        accepts_old_broker=read(lambda: accepts_old_broker(environment)) or False,
        http_prefix=read_variable(PREFIX_VARIABLE, lambda _, text: parse_prefix(text)) or "",
        answers_early=read_variable(
            EARLY_ANSWER_VARIABLE, lambda name, text: parse(on_off, text, name)
        )
        or False,
    )
    if mistakes or farm is None or general_settings is None:
        raise UsageError(*dict.fromkeys(mistakes))
    return make_environment(farm, general_settings)


def _check_certificate_files(environment: Mapping[str, str]) -> None:
    """Refuse unusable files at the start, and not at the first webhook or sign-in."""
    trust = tls.read_settings(environment, client_certificate=True)
    our_ca_files = tuple(
        ca_file for ca_file in trust.ca_files if ca_file.setting == tls.CA_VARIABLE
    )
    tls.create_context(replace(trust, ca_files=our_ca_files, system=False))


def metrics_and_log_settings(
    environment: Mapping[str, str] = os.environ,
) -> tuple[str, int, LogSettings]:
    """Read only the metrics' host and port and the log style from the environment.

    Raises:
        UsageError: a variable is malformed.
    """

    def read_variable(name: str, parser: Callable[[str, str], T], default: str) -> T:
        return parser(name, environment.get(name, "").strip() or default)

    log = LogSettings(
        read_variable(LOG_LEVEL_VARIABLE, _parse_level, "INFO"),
        read_variable(LOG_FORMAT_VARIABLE, _parse_format, CONSOLE),
    )
    host = environment.get(HTTP_HOST_VARIABLE) or Environment.http_host
    return host, read_variable(HTTP_PORT_VARIABLE, _parse_port, "0"), log


def board_pools(environment: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return the board of each pool that has real ones.

    They have a variable of their own, since they have no compilers for a scheduler to wait for.

    Raises:
        UsageError: the variable is malformed, or names a pool of another kind.
    """
    name = BOARD_POOLS_VARIABLE
    board_by_pool = dict[str, str]()
    compiler_pools = with_built_in_pools(
        map(str.strip, environment.get(POOLS_VARIABLE, "").split(","))
    )
    for pair in filter(str.strip, environment.get(name, "").split(",")):
        pool, _, board = (part.strip().lower() for part in pair.partition("="))
        if not (re.fullmatch(POOL, pool) and re.fullmatch(BOARD, board)):
            raise UsageError(
                f"{name}: write POOL=BOARD as in lab=nucleo-l4r5zi, not '{pair.strip()[:80]}'"
            )
        if pool in board_by_pool or pool in compiler_pools or pool in BUILT_IN:
            raise UsageError(f"{name}: there is already a pool called {pool}; choose another name")
        board_by_pool[pool] = board
    return board_by_pool


def with_built_in_pools(pools: Iterable[str]) -> tuple[str, ...]:
    """Return `pools` plus the two that every farm has: ``native`` and ``prepare``."""
    return tuple(dict.fromkeys((*pools, NATIVE, PREPARE_POOL)))


def parse_pools(text: str) -> tuple[str, ...]:
    """Parse a comma-separated list of worker pool names.

    Raises:
        UsageError: a name is malformed.
    """
    return _parse_pool_names("--pool", text)


def _parse_pool_names(name: str, text: str) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(part.strip() for part in text.split(",") if part.strip()))
    for pool in names:
        if not re.fullmatch(POOL, pool):
            raise UsageError(
                f"{name}: a pool's name has up to 32 characters of a-z, 0-9 and -, not '{pool}'"
            )
    return names


def _parse_tenants(name: str, text: str) -> frozenset[str]:
    return frozenset(
        settings.valid_tenant(tenant, name) for tenant in text.replace(",", " ").split()
    )


def _parse_memory_bytes(name: str, text: str) -> int:
    memory_bytes = parse(
        partial(parse_size, kilo=1000), text, name
    )  # as Kubernetes reads a pod's memory
    if memory_bytes < _MIN_MEMORY_BYTES:
        raise UsageError(f"{name} must be 64MiB or more, not '{text}'")
    return memory_bytes


def _parse_port(name: str, text: str) -> int:
    if not re.fullmatch(r"\d{1,5}", text) or int(text) > 65535:
        raise UsageError(f"{name} must be a TCP port or 0, not '{text}'")
    return int(text)


def _parse_level(name: str, text: str) -> int:
    if text.upper() not in _LEVELS:
        raise UsageError(f"{name} must be one of {', '.join(_LEVELS)}, not '{text}'")
    return int(getattr(logging, text.upper()))


def _parse_format(name: str, text: str) -> str:
    if text not in FORMATS:
        raise UsageError(f"{name} must be {' or '.join(FORMATS)}, not '{text}'")
    return text
