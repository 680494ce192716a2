"""Builds and traces all variants that a race lists for `native`, without a scheduler."""

from __future__ import annotations

import hashlib
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.module.variants import needs_much_ram
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.models.summary import inspect
from tinymlaas.module.toolchain.board_fit import link
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import job_files
from tinymlaas.scheduler.rules.candidates import list_candidates
from tinymlaas.workers.compilers.native import plugin as native
from tinymlaas.workers.compilers.native.compile_model import build


@dataclass(frozen=True)
class VariantBuild:
    """A variant's task, its C, and the report of its traced build, without a board's time."""

    task: CompileTask
    built: BuiltModule
    report: CandidateReport


def build_variants(model: bytes, target: CapabilityClass, cache: Path) -> Iterator[VariantBuild]:
    """Yield the variants in the order of the race. `cache` keeps the reports, by their code.

    Raises:
        Rejection: our own kernels do not take the model, or it does not fit.
    """
    found = inspect(model, "model")
    summary = found.summary
    for each in list_candidates(
        [native.describe()],
        race=True,
        suits=lambda variant: variant.suits(summary, target),
        saves_ram=needs_much_ram(summary, target),
    ):
        if each.kernels != "portable" or each.options["decompose"] == "off":
            continue
        asked = {"format": found.format, "summary": summary, "target": target}
        task = CompileTask(
            name="net", model="model", kernels=each.kernels, options=each.options, **asked
        )
        switches = parse(task.options)
        built = build(found.model, "net_run", target, switches, fmt=task.format, summary=summary)
        key = hashlib.sha256((built.code_digest() + target.model_dump_json()).encode()).hexdigest()
        if not (path := cache / f"{key}.json").exists():
            path.write_text(_trace(task, built, cache).model_dump_json())
        report = CandidateReport.model_validate_json(path.read_text())
        yield VariantBuild(task, built, report.model_copy(update={"options": task.options}))


def _trace(task: CompileTask, built: BuiltModule, cache: Path) -> CandidateReport:
    flags = ("-Os", *built.cflags) if built.optimises_for_size else built.cflags
    compiled = built.to_record(task, "native", "0").model_copy(update={"cflags": flags})
    with tempfile.TemporaryDirectory() as folder:
        built.write(Path(folder))
        files = job_files.read(Path(folder))
    library = build_library(files, compiled, "net", task.target, cache=cache)
    sizes = link(library, "net", task.target, cache=cache)
    random = np.random.default_rng(0)
    sample = [random.uniform(-99, 99, s.shape).astype(s.dtype.value) for s in task.summary.inputs]
    sample = [each / 99 if each.dtype.kind == "f" else each for each in sample]
    ran = run_module(library, "net", task.target, compiled, [sample], cache=cache, layers=())
    if ran.work is None:
        raise SystemExit("this machine cannot trace a module: it needs gcc, and QEMU's plugins")
    return CandidateReport(
        compiler="native",
        kernels=task.kernels,
        status=CandidateStatus.VERIFIED,
        bit_exact=True,
        flash_bytes=sizes.flash_bytes,
        ram_bytes=sizes.ram_bytes + (ran.stack_bytes or 0),
        instructions=ran.work.total.instructions,
        work=ran.work.total,
    )
