"""Compiles the library in ``TINYMLAAS_TFLM_ROOT`` for each core, into this installation.

A job then compiles only its model. No model is read here, so it needs no sandbox, which the build
of an image does not have.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import product
from pathlib import Path

from tinymlaas.contract.compiler_names import TFLM_ARM, TFLM_REFERENCE
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import CompilerCrashed, TinymlaasError, UsageError
from tinymlaas.models.tflite.tflm_operators import METHODS
from tinymlaas.module.toolchain import cflags, float_abi, object_cache
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.kernel_objects import Compilation, KernelLibrary
from tinymlaas.module.toolchain.library_job import compile_source
from tinymlaas.sandbox import job_files
from tinymlaas.targets import catalog
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import cores_in_families
from tinymlaas.workers.compilers.tflm import source_tree
from tinymlaas.workers.compilers.tflm.plugin import ARM_CFLAGS, CFLAGS, describe

_MAX_JOBS = 8  # a container reports all cores of its host, but lacks the memory for so many g++


def main(arguments: Sequence[str] | None = None) -> int:
    """Precompile the TFLM object files that are not yet cached; return the exit status."""
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}.prebuild", description=__doc__)
    parser.add_argument("--board", action="append", default=[], help="default: all; repeatable")
    parser.add_argument("--operator", action="append", type=str.upper, help="default: all")
    options = parser.parse_args(arguments)
    try:
        targets = distinct_targets(options.board)
        builds = _kernel_libraries(options.operator or list(METHODS))
        with ThreadPoolExecutor(min(len(os.sched_getaffinity(0)), _MAX_JOBS)) as pool:
            for target, (kernels, library, sources) in product(targets, builds):
                compilations = (library.plan_compile(source, target) for source in sources)
                errors = list(filter(None, pool.map(_compile, compilations)))
                compiled_count = len(sources) - len(errors)
                # A kernel that gcc rejects for one core concerns only the models that need it.
                # So up to a tenth of the files may fail.
                if len(errors) > len(sources) // 10:
                    raise CompilerCrashed(
                        f"{len(errors)} files failed to compile; the first: {errors[0]}"
                    )
                for message in errors:
                    print(f"warning: {message}", file=sys.stderr)
                flags = " ".join(cflags.machine_flags(target))
                print(
                    f"{flags}, {kernels}: compiled {compiled_count} of {len(sources)} files",
                    flush=True,
                )
    except TinymlaasError as error:
        print(f"error: {error}", file=sys.stderr)
        return 2 if isinstance(error, UsageError) else 1
    return 0


def distinct_targets(boards: Sequence[str]) -> list[CapabilityClass]:
    """Return a target for each set of machine flags that modules for `boards` are compiled with.

    Without `boards`, those are all for which Debian has a C++ library: Cortex-M and the host.
    """
    board_targets = [catalog.get(name).capability_class() for name in boards] or [
        board.capability_class()
        for board in catalog.all_boards()
        if board.core in (Core.HOST, *cores_in_families(CoreFamily.CORTEX_M))
    ]
    targets_in_both_abis = (
        abi_target
        for target in board_targets
        for abi_target in (target, float_abi.with_other_abi(target))
        if abi_target
    )
    return list(
        {
            cflags.machine_flags(abi_target): abi_target for abi_target in targets_in_both_abis
        }.values()
    )


def _kernel_libraries(operators: Sequence[str]) -> list[tuple[str, KernelLibrary, tuple[str, ...]]]:
    """Return name, files and sources of each kernel library that the tree can be built with."""
    tree = source_tree.configured_tflm_tree()
    if tree is None:
        raise UsageError(source_tree.HOW)
    if unknown := sorted(set(operators) - set(METHODS)):
        raise UsageError(f"--operator: TFLM has no {unknown[0]}; write names such as CONV_2D")
    libraries = []
    cmsis_nn_problem = describe().unavailable.get(TFLM_ARM)
    if cmsis_nn_problem:
        print(f"warning: tflm/{TFLM_ARM} is left out: {cmsis_nn_problem}", file=sys.stderr)
    for cmsis_nn in (None,) if cmsis_nn_problem else (None, tree.find_cmsis_nn()):
        with tempfile.TemporaryDirectory() as folder:
            out = Path(folder)
            sources, includes = tree.copy_sources(
                out, {METHODS[name] for name in operators}, cmsis_nn
            )
            files = {str(p.relative_to(out)): p.read_bytes() for p in out.rglob("*") if p.is_file()}
        library = KernelLibrary(files, includes, ARM_CFLAGS if cmsis_nn else CFLAGS)
        libraries.append((TFLM_ARM if cmsis_nn else TFLM_REFERENCE, library, sources))
    return libraries


def _compile(compilation: Compilation) -> str | None:
    """Compile one TFLM source into the prebuilt cache, if absent; return gcc's error, if any."""
    key = compilation.cache_key
    if object_cache.load(object_cache.PREBUILT, key):
        return None
    with tempfile.TemporaryDirectory() as folder:
        scratch = Path(folder)
        job_files.write(scratch, compilation.files)
        try:
            compile_source(
                toolchain_for(compilation.core),
                compilation.flags,
                compilation.source,
                "made.o",
                scratch,
            )
        except CompilerCrashed as error:
            return str(error)
        object_cache.install_prebuilt(key, (scratch / "made.o").read_bytes())
    return None


if __name__ == "__main__":
    sys.exit(main())
