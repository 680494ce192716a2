"""Links a module as a WebAssembly file that imports nothing, and writes its loaders."""

from __future__ import annotations

import re
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.module.loaders import render_loader
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.elf_image import ModuleBytes, Section
from tinymlaas.module.toolchain.firmware import (
    ARENA_SYMBOL,
    LinkInputs,
    LinkRejected,
    ModuleFiles,
    write_link_inputs,
)
from tinymlaas.module.toolchain.footprint import Sizes
from tinymlaas.module.toolchain.library_job import first_error
from tinymlaas.sandbox import WorkKind
from tinymlaas.system import tools

_STACK_BYTES = 256 << 10
_TIMEOUT = 300.0
# wasm-ld's map has address, offset, size, and the name of a section or a symbol.
_MAP_LINE = re.compile(r"^ *\S+ +\S+ +([0-9a-f]+) +(\S+)$", re.MULTILINE)


def link(module: LinkInputs, folder: Path) -> Path:
    """Link the module's files in `folder` as WebAssembly; return the path of ``<name>.wasm``.

    Raises:
        CompilerCrashed: the module needs symbols that the C library does not have.
        LinkRejected: the linker failed in another way.
    """
    toolchain = toolchain_for(module.target.core)
    name = module.name
    exported = [f"{name}_{suffix}" for suffix in ("init", "input", "invoke", "output")]
    exported += [ARENA_SYMBOL, "tinymlaas_module", "__global_base"]
    command = [
        *(toolchain.path("clang"), *toolchain.specs, "-nostdlib", "-o", f"{name}.wasm"),
        "-Wl,--no-entry,--strip-all,--threads=1,-Map=wasm.map",
        f"-Wl,--stack-first,-z,stack-size={_STACK_BYTES}",  # so an overflow traps
        *(f"-Wl,--export={symbol}" for symbol in exported),
        f"-Wl,--export-if-defined={name}_reset",  # which only a module with state has
        # GNU ar writes no index of WebAssembly's symbols.
        *("module_table.o", f"-Wl,--whole-archive,lib/lib{name}.a,--no-whole-archive", "-lc"),
    ]
    done = tools.run(command, folder, _TIMEOUT)
    if missing := sorted(set(re.findall(r"undefined symbol: (\w+)", done.stderr))):
        raise CompilerCrashed(f"the module needs {', '.join(missing[:5])}, which wasi-libc lacks")
    if done.returncode != 0:
        raise LinkRejected(
            f"wasm-ld cannot link the module: {first_error(done.stderr)}. Try another --compiler"
        )
    return folder / f"{name}.wasm"


def link_to_bytes(module: LinkInputs) -> bytes:
    """Return the WebAssembly file; runs in the sandbox."""
    write_link_inputs(module, Path())
    return link(module, Path()).read_bytes()


def measure_sizes(module: LinkInputs) -> Sizes:
    """Link a WebAssembly module and return its section sizes; the whole file counts as flash."""
    total = len(link_to_bytes(module))
    size_of = {
        name: int(size, 16) for size, name in _MAP_LINE.findall(Path("wasm.map").read_text())
    }
    constants, data, zeros = (size_of.get(name, 0) for name in (".rodata", ".data", ".bss"))
    code = total - constants - data
    sections = (
        Section(".text", 0, 0, code, writable=False, stored=True, executable=True),
        Section(".rodata", 0, 0, constants, writable=False, stored=True, executable=False),
        Section(".data", 0, 0, data, writable=True, stored=True, executable=False),
        Section(".bss", 0, 0, zeros, writable=True, stored=False, executable=False),
    )
    return Sizes(sections, size_of[ARENA_SYMBOL], ModuleBytes(code, constants))


def archive_members(module: ModuleFiles, manifest: ModuleManifest) -> dict[str, bytes]:
    """Return the WebAssembly file and its loaders, by their paths in the archive."""
    name = manifest.name
    binary = sandbox.call(
        link_to_bytes,
        LinkInputs(name, manifest.target, module.library, module.header, {}),
        step=WorkKind.LINK,
        what="linking the WebAssembly file",
    )
    return {
        f"lib/{name}.wasm": binary,
        f"lib/{name}.mjs": render_loader("loader.mjs", name, manifest.inputs, manifest.outputs),
        f"lib/{name}.py": render_loader("wasmtime.py", name, manifest.inputs, manifest.outputs),
    }
