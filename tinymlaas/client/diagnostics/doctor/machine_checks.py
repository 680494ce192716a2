"""Checks which tools work on this machine, and suggests the command that fixes each problem."""

from __future__ import annotations

import importlib.util
import os
import platform
import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Literal

from tinymlaas.client.diagnostics.doctor.connections import Connection, list_connections
from tinymlaas.contract.base import Model
from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import NotInstalled, TinymlaasError, ToolchainError, UsageError
from tinymlaas.sandbox.configuration import configure_sandbox, has_job_runner
from tinymlaas.system import extras, settings, zig
from tinymlaas.system import host as host_system
from tinymlaas.system.sandbox_choice import WAY_ON, find_disabling_variable
from tinymlaas.targets import simulator_choice as choice
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import cores_in_families, record_of
from tinymlaas.workers.compilers.built_in_table import BUILT_IN, FOR_ACCELERATORS

Area = Literal["system", "sandbox", "toolchains", "simulators", "compilers", "farm"]
_PROBE_SECONDS = 30.0


class Finding(Model):
    """The result of checking one tool or service that tinymlaas uses.

    `detail` is its version, or what is wrong. `serves` says what it is needed for, and `remedy` is
    the command that fixes it, if there is one. `alternatives` are ways to do without it.
    """

    area: Area
    name: str
    ok: bool
    detail: str
    serves: str = ""
    remedy: str | None = None
    alternatives: tuple[str, ...] = ()


class Diagnosis(Model):
    """The output of `tinymlaas doctor --json`: which tools and farm pools work.

    `compiles` says whether modules for Cortex-M can be built and verified on this machine. `farm`
    says whether the configured farm answers and its pools finish jobs; it is None if no farm is
    configured. `connections` say how each configured service is reached.
    """

    system: str
    compiles: bool
    farm: bool | None
    findings: tuple[Finding, ...]
    notes: tuple[str, ...] = ()
    connections: tuple[Connection, ...] = ()

    @property
    def ok(self) -> bool:
        """Whether models can be compiled: on the configured farm, or locally without one."""
        return self.compiles if self.farm is None else self.farm


_ANSWER_SECONDS = 5.0


@dataclass(frozen=True)
class FarmOptions:
    """The settings for `doctor`'s test of a farm.

    With `jobs`, one job is sent through each of `pools` (default: all), for `board` (default: one
    that suits the pool). All jobs together may take `seconds`. `tenant` overrides the
    environment's.
    """

    jobs: bool = True
    pools: tuple[str, ...] = ()
    board: str | None = None
    seconds: float = 600.0
    tenant: str | None = None


def run_checks(test: FarmOptions = FarmOptions(), *, farm_only: bool = False) -> Diagnosis:
    """Check the local tools and the configured farm. No other host is contacted.

    Raises:
        UsageError: a variable is malformed, or `test` needs a farm and none is named.
    """
    has_farm = settings.api_url() is not None or settings.is_farm_configured()
    if not has_farm and (farm_only or test.pools):
        raise UsageError(
            f"there is no farm to test: set {settings.API_URL_VARIABLE}, or "
            f"{settings.AMQP_VARIABLE} and the store's variables"
        )
    local_findings = [] if farm_only else [*_check_this_machine()]
    usable, farm = _check_farm(test) if has_farm else (None, [])
    notes = [] if farm_only else [*_notes()]
    for warning in _warn_of_old_broker() if any(finding.ok for finding in farm) else ():
        if _has_unprotected_tenants():
            farm.append(Finding(area="farm", name="tenants", ok=False, detail=warning))
            usable = False
        else:
            notes.append(warning)
    return Diagnosis(
        system=f"{platform.system()} {platform.machine()}, Python {platform.python_version()}",
        compiles=_compiles_for_cortex_m(local_findings),
        farm=usable,
        findings=(*local_findings, *farm),
        notes=tuple(notes),
        connections=tuple(list_connections()),
    )


def _compiles_for_cortex_m(findings: list[Finding]) -> bool:
    """Return whether the sandbox, a compiler, and the tools for the first Cortex-M core work."""
    core = cores_in_families(CoreFamily.CORTEX_M)[0]
    works = [finding for finding in findings if finding.ok]
    areas: set[str] = {
        finding.area for finding in works if finding.area in ("sandbox", "compilers")
    }
    areas |= {finding.area for finding in works if core in finding.serves.split(", ")}
    return areas == {"sandbox", "compilers", "toolchains", "simulators"}


def _check_this_machine() -> Iterator[Finding]:
    if not has_job_runner():
        yield Finding(
            area="system",
            name="Linux",
            ok=False,
            detail=f"{host_system.system_name()} has no sandbox: use WSL, a container or a farm "
            "(docs/start/install.md#windows-and-macos); "
            "commands that do not compile or simulate work here",
            serves="compiling on this machine",
            remedy="wsl --install" if os.name == "nt" else None,
            alternatives=(f"or, {WAY_ON}",),
        )
        return
    from tinymlaas.system import tool_paths

    tool_paths.variable_for_jobs()  # a wrong choice is one error, not one for each tool
    configure_sandbox()
    yield _try_run("sandbox", "sandbox", "every model", _check_sandbox)
    yield from _check_toolchains()
    yield from _check_simulators()
    yield from _check_compilers()


def _try_run(area: Area, name: str, serves: str, attempt: Callable[[], str]) -> Finding:
    """Run the check `attempt`; return its result, or its error and the command that fixes it."""
    alternatives: tuple[str, ...] = ()
    try:
        return Finding(area=area, name=name, ok=True, detail=attempt(), serves=serves)
    except host_system.NeedsLinux:
        detail = "needs Linux"
        remedy = None
    except NotInstalled as error:
        detail = error.lack
        remedy = error.remedy
        alternatives = error.alternatives
    except TinymlaasError as error:
        detail = str(error)
        remedy = None
    except OSError as error:  # a program for another system
        detail = f"{error.filename}: {error.strerror}"
        remedy = None
    if remedy and not host_system.is_linux():
        remedy = None if remedy.startswith("apt-get") else remedy
    elif remedy and remedy != extras.install_command(zig.EXTRA):
        remedy = ("" if os.geteuid() == 0 else "sudo ") + remedy.removeprefix("sudo ")
    return Finding(
        area=area,
        name=name,
        ok=False,
        detail=detail,
        serves=serves,
        remedy=remedy,
        alternatives=alternatives,
    )


def _check_sandbox() -> str:
    from tinymlaas import sandbox

    sandbox.check()
    if sandbox.sandbox_kind() == sandbox.NONE:
        return f"off, because {find_disabling_variable()} is set"
    if sandbox.forks_jobs():
        return "bubblewrap"
    return "bubblewrap, started anew for each job: namespaces cannot be nested here"


def _check_toolchains() -> Iterator[Finding]:
    from tinymlaas.module.toolchain import cross_compilers as toolchain

    def version(core: Core) -> str:
        toolchain.check_installed(core)
        cross_tools = toolchain.toolchain_for(core)
        return f"{cross_tools.version()} in {Path(cross_tools.path(cross_tools.compiler)).parent}"

    served: dict[str, list[Core]] = {}
    for cross_toolchain, cores in toolchain.cores_by_toolchain().items():
        name = cross_toolchain.program(cross_toolchain.compiler) + (
            f" for {cores[0]}" if cross_toolchain.compiler != "gcc" else ""
        )
        name = "zig" if isinstance(cross_toolchain, toolchain.ZigToolchain) else name
        served.setdefault(name, []).extend(cores)
    for name, cores in served.items():
        yield _try_run("toolchains", name, ", ".join(cores), partial(version, cores[0]))


def _check_simulators() -> Iterator[Finding]:
    from tinymlaas.module.verify import avr_chips
    from tinymlaas.module.verify.simulators import mspdebug
    from tinymlaas.system import tools

    # The key is a program, and the Debian package that has it.
    cores_by_simulator: dict[tuple[str, str], list[Core]] = {}
    # The emulators for which Unicorn could stand in.
    replaceable: set[str] = set()
    in_unicorn: list[Core] = []
    for core in Core:
        record = record_of(core)
        for machine in record.machines[:1]:
            if machine.unicorn_cpu and choice.unicorn_replaces(machine.emulator):
                in_unicorn.append(core)
                continue
            cores_by_simulator.setdefault((machine.emulator, machine.package), []).append(core)
            if machine.unicorn_cpu:
                replaceable.add(machine.emulator)
        if record.runner:
            cores_by_simulator.setdefault((record.runner, record.tools.packages), []).append(core)
    cores_by_simulator[avr_chips.SIMAVR, avr_chips.SIMAVR] = [*cores_in_families(CoreFamily.AVR)]
    cores_by_simulator[mspdebug.SIMULATOR, mspdebug.SIMULATOR] = [
        *cores_in_families(CoreFamily.MSP430)
    ]

    def version(program: str, package: str) -> str:
        path = tools.require(program, package)
        if program == avr_chips.SIMAVR:  # it does not tell its version
            return path
        done = tools.run([path, "--version"], Path(os.sep), _PROBE_SECONDS)
        if done.returncode != 0:
            raise NotInstalled(
                f"{path} does not start", remedy=f"apt-get install --reinstall {package}"
            )
        return done.stdout.partition("\n")[0]

    if in_unicorn:
        yield _try_run("simulators", choice.UNICORN, ", ".join(in_unicorn), choice.unicorn_version)
    for (program, package), cores in cores_by_simulator.items():
        finding = _try_run(
            "simulators", program, ", ".join(cores), partial(version, program, package)
        )
        if program in replaceable and not finding.ok:
            alternatives = (f"or {choice.how_to_use_unicorn()}",)
            finding = finding.model_copy(update={"alternatives": alternatives})
        yield finding


def _check_compilers() -> Iterator[Finding]:
    from tinymlaas.workers.compilers.interface import Compiler
    from tinymlaas.workers.compilers.registry import discover, discover_accelerators, source_trees

    def version(compiler: Compiler) -> str:
        about = compiler.describe()
        trees = source_trees(compiler)
        if trees and trees[0].root is None:
            raise ToolchainError(str(trees[0]))
        if (trees or about.custom_cores) and set(about.kernels) <= set(about.unavailable):
            raise ToolchainError(about.unavailable[about.kernels[0]])
        return "; ".join((about.version, *map(str, trees)))

    for registry in (discover(settings.from_environment().compilers), discover_accelerators()):
        for name, compiler in registry.compilers.items():
            yield _try_run("compilers", name, "", partial(version, compiler))
        for name, reason in registry.unavailable.items():
            yield _missing_compiler_finding(name, reason)
    installed = importlib.util.find_spec("tensorflow") is not None
    yield Finding(
        area="compilers",
        name="tensorflow",
        ok=installed,
        detail="installed" if installed else "tensorflow is not installed",
        serves="Keras models and SavedModels",
        remedy=None if installed else extras.install_command("quantize"),
    )


def _missing_compiler_finding(name: str, reason: str) -> Finding:
    entry = (BUILT_IN | FOR_ACCELERATORS).get(name)
    remedy = None
    if entry is not None and entry.extra != "models" and not host_system.is_linux():
        reason = "; ".join(filter(None, ("needs Linux", entry.without)))  # so no extra would help
    elif entry is not None and not extras.no_wheel_message(entry.requires):
        reason = "; ".join(filter(None, (f"{entry.requires} is not installed", entry.without)))
        remedy = extras.install_command(entry.extra)
    return Finding(area="compilers", name=name, ok=False, detail=reason, remedy=remedy)


def _check_farm(test: FarmOptions) -> tuple[bool, list[Finding]]:
    """Return whether the environment's farm can be used, and the findings on it and its pools."""
    url = settings.api_url()
    if url is not None and test.tenant is not None:
        raise UsageError(
            "--tenant cannot be used over HTTP: your token selects the tenant. Leave --tenant out"
        )
    if url is None and importlib.util.find_spec("pika") is None:
        lack = "pika is not installed"
        remedy = extras.install_command("client")
        return False, [Finding(area="farm", name="farm", ok=False, detail=lack, remedy=remedy)]
    from tinymlaas.client.diagnostics.doctor.trial_jobs import (
        PoolVerdict,
        connect_by_broker,
        open_http,
    )

    with ExitStack() as opened:
        try:
            farm = opened.enter_context(open_http(url) if url else connect_by_broker(test.tenant))
        except TinymlaasError as error:
            return False, [Finding(area="farm", name="farm", ok=False, detail=str(error))]
        findings = [Finding(area="farm", name="farm", ok=True, detail=farm.answer)]
        if url is None:
            findings.append(_check_store(test.tenant))
        if not test.jobs:
            return True, findings
        tests = farm.test(test.pools, test.seconds, test.board)
    for pool_test in tests:
        passed = pool_test.verdict is PoolVerdict.PASSED
        findings.append(
            Finding(area="farm", name=f"pool {pool_test.pool}", ok=passed, detail=pool_test.detail)
        )
    # Like a compiler that this machine lacks, one that declines the job leaves the others usable.
    verdicts = {trial.verdict for trial in tests}
    allowed = {PoolVerdict.PASSED} if test.pools else {PoolVerdict.PASSED, PoolVerdict.UNTRIED}
    return PoolVerdict.PASSED in verdicts and verdicts <= allowed, findings


def _check_store(tenant: str | None) -> Finding:
    """Return how the farm's S3 server takes conditional writes. Jobs decide the exit status."""
    from tinymlaas.client.diagnostics.doctor.store_dialect import try_store_dialect

    try:
        dialect = try_store_dialect(tenant)
    except TinymlaasError as error:
        return Finding(area="farm", name="store", ok=False, detail=f"not tested: {error}")
    return Finding(area="farm", name="store", ok=dialect.is_conditional, detail=dialect.value)


def _warn_of_old_broker() -> Iterator[str]:
    """Yield a warning if the environment names an old RabbitMQ, even beside the API's URL."""
    if importlib.util.find_spec("pika") is None:
        return
    from tinymlaas.broker.server_version import find_tenant_warning

    try:
        amqp_url = settings.farm_from_environment().amqp_url
    except TinymlaasError:  # only the findings say whether the farm works
        return
    if (warning := find_tenant_warning(amqp_url)) is not None:
        yield warning


def _has_unprotected_tenants() -> bool:
    """Return whether the farm's scheduler serves several tenants on a RabbitMQ that is too old."""
    from tinymlaas.client.jobs.client import Client
    from tinymlaas.client.jobs.farms.remote import RemoteFarm

    try:
        with Client.on(RemoteFarm(settings.farm_from_environment(), _ANSWER_SECONDS)) as client:
            return client.queue().unsafe_broker
    except TinymlaasError:  # as above
        return False


def _notes() -> Iterator[str]:
    if not has_job_runner():
        return
    from tinymlaas.system import tool_paths

    if replaced := [name for name in tool_paths.ZIG_CAN_REPLACE if tool_paths.uses_zig(name)]:
        yield f"zig replaces {' and '.join(replaced)}, and builds only for the compiler {NATIVE}"
    for name in tool_paths.COMPILERS:
        if unused_toolchain := tool_paths.find_unused_toolchain(name):
            yield (
                f"the {name} first on your PATH is not used to build modules; to use it: export "
                f"{tool_paths.VARIABLE}={shlex.quote(str(unused_toolchain))}"
            )
