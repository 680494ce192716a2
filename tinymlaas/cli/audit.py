"""The commands `tinymlaas evidence`, `affected` and `recheck`."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli.arguments import JsonOption, KeyOption, ModulePath, model_path
from tinymlaas.cli.modules import (
    GivenCalibration,
    GivenData,
    GivenIndex,
    GivenPattern,
    GivenStudent,
)
from tinymlaas.cli.output import Output
from tinymlaas.cli.store import LocalOption, open_store
from tinymlaas.contract.errors import StoreError, UsageError, one_line

if TYPE_CHECKING:
    from tinymlaas.client.audit.affected import Affected, Module
    from tinymlaas.storage.port import ObjectStore


def evidence(
    module: ModulePath,
    file: Annotated[
        Path | None,
        typer.Option("-o", "--output", metavar="FILE", help="Default: MODULE.evidence.zip."),
    ] = None,
    model: Annotated[
        Path | None,
        typer.Option(
            metavar="MODEL", parser=model_path, help="The model, if your store does not have it."
        ),
    ] = None,
    verify: Annotated[
        bool, typer.Option("--verify", help="Check an evidence file, given in place of MODULE.")
    ] = False,
    key: KeyOption = None,
    as_json: JsonOption = False,
    calibration: GivenCalibration = None,
    data: GivenData = None,
    student: GivenStudent = None,
    file_pattern: GivenPattern = None,
    index: GivenIndex = None,
) -> None:
    """Test and rebuild a module; put the results in one signed file."""
    from tinymlaas.client.audit import evidence as audit
    from tinymlaas.client.audit.rebuild.model_origin import GivenFiles
    from tinymlaas.client.delivery.module_files import choose_output, write_file
    from tinymlaas.client.inference import modules
    from tinymlaas.module.signing.ready import new_key_notice
    from tinymlaas.module.signing.signer_process import UserSigner
    from tinymlaas.sandbox.configuration import require_job_runner
    from tinymlaas.system.settings import from_environment

    output = Output(as_json)
    if verify:
        evidence_index = audit.verify(module, key)
        headline = f"ok: {module.name} is signed by key {evidence_index.signer} and unchanged"
    else:
        require_job_runner()
        if module.name.endswith(".evidence.zip"):
            raise UsageError(f"{module.name} is an evidence file: --verify checks it")
        checked = modules.verify(module, key)
        inputs = (module, model, calibration, data, student, index, key)
        file = choose_output(file, module.with_suffix(".evidence.zip"), inputs)
        source_files = GivenFiles(model, calibration, data, student, file_pattern, index)
        signer = UserSigner(from_environment())
        with output.progress() as progress:
            evidence_index, content = audit.make_evidence(
                checked, module, source_files, signer, progress
            )
        write_file(file, content)
        output.notices((*checked.remarks, *new_key_notice(signer.new_key_report)))
        headline = f"evidence    {file}"
    checks = {"tests": evidence_index.tests, "rebuild": evidence_index.rebuild}
    if as_json:
        output.json(evidence_index)
    else:
        output.line(headline)
        output.facts(
            (k, one_line(": ".join((c.outcome, *c.reasons[:1])))) for k, c in checks.items()
        )
    if any(check.outcome == "failed" for check in checks.values()):
        raise typer.Exit(1)


def affected(
    compiler: Annotated[
        str,
        typer.Option(
            metavar="NAME",
            show_default=False,
            help="The compiler, such as native, tvm or cmsis-nn.",
        ),
    ] = "",
    version: Annotated[
        str,
        typer.Option(
            metavar="RANGE",
            show_default=False,
            help="The compiler's versions, such as '<0.28'. Default: all.",
        ),
    ] = "",
    build: Annotated[
        str,
        typer.Option(
            metavar="DIGEST", show_default=False, help="A prefix of the compiler's build id."
        ),
    ] = "",
    directory: Annotated[
        Path | None,
        typer.Option(
            "-o",
            "--output",
            metavar="DIR",
            help="Write the modules to this folder, with provenance and model.",
        ),
    ] = None,
    local: LocalOption = False,
    as_json: JsonOption = False,
    source: Annotated[
        Path | None,
        typer.Option(
            "--from",
            metavar="FILE",
            readable=False,
            help="Only modules made from this model or these samples.",
        ),
    ] = None,
    file_pattern: GivenPattern = None,
    index: GivenIndex = None,
) -> None:
    """List the stored modules that a faulty compiler, model or data set has made."""
    from tinymlaas.client.audit.affected import keep_made_from, write_modules

    output = Output(as_json)
    if not compiler and (source is None or version):
        raise UsageError(
            "the search for affected modules needs to know what was faulty: give --compiler "
            "NAME, or --from FILE with a model or samples. --version always needs --compiler"
        )
    store, findings = _search_stored_modules(local, compiler, version, build)
    if source is not None:
        findings = keep_made_from(findings, source, file_pattern, index)
    if directory is not None:
        write_modules(store, findings.modules, directory)
    if as_json:
        output.json(findings)
    else:
        for module in findings.modules:
            output.line(one_line(_describe_module(module)))
        for module in findings.unjudged:
            output.line(one_line(f"cannot judge {_describe_module(module)}"))
        doubt = f", and perhaps {len(findings.unjudged):,} more" if findings.unjudged else ""
        output.line(
            f"affected: {len(findings.modules):,} of {findings.searched:,} "
            f"modules in {findings.store}{doubt}"
        )
        if compiler and findings.compilers and not findings.modules:
            output.notices(
                (one_line(f"the stored modules were made by {', '.join(findings.compilers)}"),)
            )
    if findings.unjudged:
        warning = (
            f"modules that record too little of their sources: {len(findings.unjudged):,}. They "
            "may be affected too, so repeat the search with the tinymlaas that sent their jobs"
        )
        output.notices((warning,))
    if findings.index_mismatch:
        warning = "the list lacks modules that were trained with --index, which does not fit"
        output.notices((f"{warning}: {findings.index_mismatch}",))
    output.reasons("error", (f"cannot read module {digest}" for digest in findings.unreadable))
    if findings.unreadable:
        raise typer.Exit(1)


def recheck(
    compiler: Annotated[
        str, typer.Option(metavar="NAME", show_default=False, help="Only modules of this compiler.")
    ] = "",
    local: LocalOption = False,
    as_json: JsonOption = False,
) -> None:
    """Verify the stored modules again; list those that fail, or hold training data."""
    from tinymlaas.client.audit import recheck as audit
    from tinymlaas.sandbox.configuration import configure_sandbox
    from tinymlaas.system.settings import from_environment

    output = Output(as_json)
    configure_sandbox()
    store, stored_modules = _search_stored_modules(local, compiler, "", "")
    with output.progress() as progress:
        cache = from_environment().toolchain_cache
        checked = tuple(audit.recheck(store, stored_modules.modules, cache, progress))
    counts = Counter(rechecked_module.finding for rechecked_module in checked)
    if as_json:
        output.json(
            audit.Report(
                store=stored_modules.store, modules=checked, unreadable=stored_modules.unreadable
            )
        )
    else:
        for verdict in checked:
            if verdict.reasons:
                output.line(one_line(f"{verdict.finding}: {_describe_module(verdict.module)}"))
                for reason in verdict.reasons:
                    output.line(f"  {one_line(reason)}")
        total = ", ".join(f"{counts[finding]:,} {finding}" for finding in audit.Finding)
        output.line(f"{total} of {len(checked):,} modules in {stored_modules.store}")
        if holders := sum(rechecked_module.holds_data for rechecked_module in checked):
            output.line(f"modules that hold some of their training data: {holders:,}")
    output.reasons(
        "error", (f"cannot read module {digest}" for digest in stored_modules.unreadable)
    )
    if stored_modules.unreadable or counts[audit.Finding.WRONG]:
        raise typer.Exit(1)


def _describe_module(module: Module) -> str:
    tenants = f", given to {', '.join(module.tenants)}" if module.tenants else ""
    makers = " with ".join(f"{maker.name} {maker.version}" for maker in module.made_by)
    origin = f"{makers} ({'; '.join(filter(None, (f'build {module.build[:12]}', module.remark)))})"
    return f"{module.digest[:16]} {module.name} for {module.core}: {origin}{tenants}"


def _search_stored_modules(local: bool, *criteria: str) -> tuple[ObjectStore, Affected]:
    """Open the store, and find its modules by the `criteria`: compiler, versions and build.

    An empty criterion matches all modules.
    """
    from tinymlaas.client.audit.affected import search
    from tinymlaas.storage.directory import DirectoryStore

    store, name = open_store(local)
    try:
        return store, search(store, name, *criteria)
    except StoreError as error:
        if isinstance(store, DirectoryStore):
            raise
        hint = "searching a farm needs the operator's credentials; --local searches your own store"
        raise StoreError(*error.reasons, *(() if error.retryable else (hint,))) from None
