"""Modules of any two compilers link into one firmware, and both compute their golden outputs.

All are put into the same firmware, two of each compiler, since those have the most in common.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.module.exports import builds
from tests.integration.workers.compilers.plugins.vendor import vendor
from tests.support.module.exports.exported_projects import program_for
from tests.support.project.project import PLUGIN
from tests.support.workers.build.networks import BOARD, build_with
from tinymlaas.client.diagnostics.conformance.models import MODELS
from tinymlaas.models.summary import inspect
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.archive_layout import write_to_new_folder
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import find_build_systems
from tinymlaas.scheduler.rules.candidates import Candidate, list_candidates
from tinymlaas.scheduler.rules.rejections import find_rejection
from tinymlaas.storage import keys
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.interface import Compiler
from tinymlaas.workers.compilers.registry import discover


def two_modules(compiler: Compiler, candidate: Candidate, cache: Path) -> Iterator[Archive]:
    """Yield modules with other weights of the first model that `candidate` builds and runs."""
    target = catalog.get(BOARD).capability_class()
    name = re.sub(r"\W", "_", f"{candidate.compiler.name}_{candidate.kernels}")
    for make in MODELS.values():
        if find_rejection(candidate, inspect(make(0), "model").summary, target):
            continue
        for seed in (0, 1):
            given = (compiler, make(seed), "model", cache, candidate.kernels)
            outcome, store, _ = build_with(
                *given, prefix=f"{name}{seed}", options=candidate.options
            )
            assert outcome.report.status != "failed", outcome.report.reasons
            if outcome.report.status != "verified":
                break
            yield read_archive(store.get(keys.module_archive(outcome.archive_digest)))
        else:
            return


@pytest.mark.slow
def test_modules_of_all_compilers_share_a_firmware(tmp_path: Path, caches: Path) -> None:
    compilers = discover([PLUGIN, vendor(tmp_path / "scale")]).compilers
    modules = [
        archive
        for candidate in list_candidates([each.describe() for each in compilers.values()])
        for archive in two_modules(compilers[candidate.compiler.name], candidate, caches)
    ]
    makers = {archive.manifest.compiler.name for archive in modules}
    print(*sorted(archive.manifest.name for archive in modules))
    assert makers >= set(compilers) - {"cmsis-nn", "tflm"}  # these need a vendor's tree
    names = [archive.manifest.name for archive in modules]
    for name, archive in zip(names, modules, strict=True):
        write_to_new_folder(
            make_files(archive, *find_build_systems(["cmake"]), PackageMetadata()), tmp_path / name
        )
    libraries = [f"{name}/lib/lib{name}.a" for name in names]
    for name, library in zip(names, libraries, strict=True):
        listed = builds.run("arm-none-eabi-nm", "-gP", "--defined-only", library, cwd=tmp_path)
        defined = re.findall(r"^(\S+) \w ", listed, re.MULTILINE)
        assert defined
        assert [each for each in defined if not each.startswith(f"{name}_")] == []
    (tmp_path / "main.c").write_text(
        program_for(names, "fputs(text, stdout)", "int main(void) { %s }")
    )
    flags = " ".join((f"{builds.M4}hard", *(f"-I{n}/include" for n in names)))
    said = builds.gcc_m4(tmp_path, flags, "main.c", *libraries)
    assert re.findall(r"(\w+): 5 of 5 golden samples are right", said) == names, said
