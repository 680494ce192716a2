"""Provides what zig's toolchain has in place of a C library and libgcc, for our own links.

That is our string.h and math.h functions, and zig's compiler_rt for arithmetic that a core lacks.
None of it is in a module's library: firmware takes these functions from its own toolchain.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.module.toolchain import cflags, elf_symbols, object_cache
from tinymlaas.module.toolchain.cross_compilers import ZigToolchain, toolchain_for
from tinymlaas.module.toolchain.library_job import compile_source, first_error
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.job_files import Files
from tinymlaas.system import tools
from tinymlaas.targets.cores import record_of

_HERE = Path(__file__).parent
_STRING = _HERE / "firmware" / "libc" / "string.c"
_MATH = _HERE / "image" / "math.c"
_MORE_MATH = _HERE / "image" / "more_math.c"
# The prefixes of symbols that our firmware or its linker script defines.
_FIRMWARE_SYMBOL_PREFIXES = ("tinymlaas_", "main", "__global_pointer$")
_TIMEOUT = 600.0
_compiled: dict[str, bytes] = {}  # by cache key, for callers without a cache folder


def objects_for(
    inputs: Iterable[bytes] | None, target: CapabilityClass, cache: Path | None
) -> Files:
    """Return the objects that define what the libraries and objects `inputs` call; none for gcc.

    Only what is called is compiled, since compiler_rt takes longer than a whole small module.
    Without `inputs` all objects are returned.

    Raises:
        ToolchainError: zig failed, or an object cannot be stored in `cache`.
    """
    toolchain = toolchain_for(target.core)
    if not isinstance(toolchain, ZigToolchain):
        return {}
    linked = list(inputs or ())
    objects = dict[str, bytes]()

    def missing() -> set[str]:
        called = elf_symbols.undefined_symbols([*linked, *objects.values()])
        return {name for name in called if not name.startswith(_FIRMWARE_SYMBOL_PREFIXES)}

    def add(source: Path) -> None:
        objects[f"{source.name}.o"] = _c_object(source, toolchain, target, cache)

    add(_STRING)  # the other parts call it too
    for source in (_MATH, _MORE_MATH):
        # Names with an underscore are the compiler's helpers. Any other may be a math function.
        if inputs is None or any(not name.startswith("_") for name in missing()):
            add(source)
    if inputs is None or missing():
        objects["compiler_rt.o"] = _compiler_rt(toolchain, target, cache)
    return objects


def _c_object(
    source: Path, toolchain: ZigToolchain, target: CapabilityClass, cache: Path | None
) -> bytes:
    """Return the object of one of our own C files, from the cache or compiled."""
    # Position-independent, so that the same objects serve firmware and device images.
    flags = (*toolchain.cflags(target), *cflags.INDEPENDENT, *cflags.OWN_LIBC)
    flags += cflags.EXACT_FLOATS if source == _MORE_MATH else ()
    key = object_cache.make_key((toolchain.version(), *flags), {source.name: source.read_bytes()})
    if (object_bytes := _load(cache, key)) is None:
        activity = f"compiling {source.name}"
        object_bytes = sandbox.call(
            compile_c, target.core, str(source), flags, step=WorkKind.COMPILE, what=activity
        )
        _store(cache, key, object_bytes)
    return object_bytes


def _compiler_rt(toolchain: ZigToolchain, target: CapabilityClass, cache: Path | None) -> bytes:
    """Return zig's compiler_rt for `target` as one object, from the cache or compiled."""
    triple, cpu = record_of(target.core).zig_target
    if "-mfloat-abi=hard" in toolchain.cflags(target):  # its arithmetic needs no FPU, its ABI does
        triple = f"{triple}hf"
        cpu = f"{cpu}+fpregs"
    options = (
        *("-target", triple, f"-mcpu={cpu}", "-OReleaseFast", "-fstrip", "-fPIC", "-fno-builtin"),
        *("-fno-unwind-tables", "-ffunction-sections", "-fdata-sections", "-fno-compiler-rt"),
    )
    key = object_cache.make_key((toolchain.version(), *options), {})
    if (object_bytes := _load(cache, key)) is None:
        activity = "compiling zig's compiler_rt"
        object_bytes = sandbox.call(
            compile_zig, target.core, options, step=WorkKind.COMPILE, what=activity
        )
        _store(cache, key, object_bytes)
    return object_bytes


def _load(cache: Path | None, key: str) -> bytes | None:
    return _compiled.get(key) if cache is None else object_cache.load(cache, key)


def _store(cache: Path | None, key: str, object_bytes: bytes) -> None:
    if cache is None:
        _compiled[key] = object_bytes
    object_cache.store_object(cache, key, object_bytes)


def compile_c(core: Core, source: str, flags: tuple[str, ...]) -> bytes:
    """Return the object of one of our own C files; runs in the sandbox."""
    compile_source(toolchain_for(core), flags, source, "made.o", Path())
    return Path("made.o").read_bytes()


def compile_zig(core: Core, options: tuple[str, ...]) -> bytes:
    """Return zig's compiler_rt as one object; runs in the sandbox."""
    program = Path(toolchain_for(core).path("zig"))
    library = program.with_name("lib")
    command = [str(program), "build-obj", str(library / "compiler_rt.zig"), *options, "-j2"]
    command += ["--zig-lib-dir", str(library), "-femit-bin=made.o"]
    done = tools.run(command, Path(), _TIMEOUT)
    if done.returncode != 0:
        raise ToolchainError(
            f"zig cannot compile its compiler_rt: {first_error(done.stderr)}. "
            "Run 'tinymlaas doctor' to check the tools"
        )
    return Path("made.o").read_bytes()
