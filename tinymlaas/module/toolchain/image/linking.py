"""Links a module as an over-the-air image, position-independent or at a fixed address.

All but `add_own_objects` runs in the sandbox.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from elftools.elf.elffile import ELFFile

from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import Rejection, ToolchainError
from tinymlaas.module.toolchain import cflags
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.firmware import UNDEFINED
from tinymlaas.module.toolchain.kernel_objects import Compilation, load_or_compile
from tinymlaas.module.toolchain.library_job import (
    compile_source,
    first_error,
    make_object,
    object_name,
)
from tinymlaas.module.toolchain.listing import read_listing
from tinymlaas.module.toolchain.stack_bound import bound_stack, can_bound_stack
from tinymlaas.sandbox import job_files
from tinymlaas.sandbox.job_files import Files
from tinymlaas.system import tools
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of

_FOLDER = Path(__file__).parent
# Functions of our own in the place of a C library's.
_OWN_SOURCES = {CoreFamily.LINUX: ("math.c", "memory.c"), CoreFamily.AVR: ()}
_NOT_MATH_PREFIXES = ("_", "mem", "str")  # prefixes of compiler helpers and of string.h's functions
_TIMEOUT = 300.0
# A position-independent image is linked at both addresses, and must have the same bytes at each.
# The two differ in many bits.
_BASES = (0x0001_0000, 0x0ABC_D570)


class NoImage(Rejection):
    """The module cannot be an image: it is bound to an address, or writes outside its arena."""

    leaves_sandbox = True


@dataclass(frozen=True)
class ImageRecipe:
    """The inputs for linking a module's device image.

    Attributes:
        core: The core that the image is for.
        files: The module's sources and headers, by path.
        units: The paths of the files to compile.
        flags: The C compiler's flags.
        entries: The functions that a device calls. The first is the linker's entry point.
        address: The image's fixed load address, or None for position-independent code.
        runtime: The objects of `zig_runtime`, if zig links.
        own: Objects of our own functions, by their source's name. Any other that is needed is
            compiled.
    """

    core: Core
    files: Files
    units: tuple[str, ...]
    flags: tuple[str, ...]
    entries: tuple[str, ...]
    address: int | None = None
    runtime: Files = field(default_factory=dict)
    own: Files = field(default_factory=dict)


@dataclass(frozen=True)
class LinkedImage:
    """A linked device image: its bytes, and the offsets of the requested entry functions.

    `entries` have the form of function pointers, so they include the Thumb bit.

    `functions` maps the name of every function to its byte offsets in the image. It has several if
    gcc made specialised copies of it.
    `stack_bound` is the most stack that an entry takes, if the code shows that.
    """

    content: bytes
    entries: tuple[int, ...]
    functions: dict[str, list[int]]
    stack_bound: int | None = None


def add_own_objects(recipe: ImageRecipe, cache: Path | None) -> ImageRecipe:
    """Return `recipe` with the objects of our functions that it may need, from `cache` if possible.

    Raises:
        ToolchainError: a tool is missing or failed.
    """
    if recipe.runtime or cache is None:
        return recipe
    uses_math = any(b"<math.h>" in content for content in recipe.files.values())
    sources = (*_basic_sources(recipe.core), *_support_sources(recipe.core, more_math=uses_math))
    own_objects = {source: load_or_compile(_plan_own(recipe, source), cache) for source in sources}
    return replace(recipe, own=own_objects)


def _image_flags(recipe: ImageRecipe) -> tuple[str, ...]:
    """Return the flags with which the image's sources are compiled and linked."""
    independent = cflags.INDEPENDENT if recipe.address is None else ()
    flags = (*recipe.flags, *independent, *record_of(recipe.core).image_flags)
    specs = toolchain_for(recipe.core).specs
    return (*flags, *(spec for spec in specs if spec not in flags))  # if zig built the module


def _plan_own(recipe: ImageRecipe, source: str) -> Compilation:
    """Describe how to compile `source`, one of our replacements for library functions."""
    flags = (flag for flag in _image_flags(recipe) if not flag.startswith("-I"))
    exact = () if source in _basic_sources(recipe.core) else cflags.EXACT_FLOATS
    files = {source: (_FOLDER / source).read_bytes()}
    return Compilation(recipe.core, source, (*flags, *cflags.OWN_LIBC, *exact), files)


def link(recipe: ImageRecipe) -> LinkedImage:
    """Compile a module's sources and link them as an image that a device runs from flash.

    Raises:
        NoImage: the module depends on its address, or writes outside its arena.
        ToolchainError: a tool is missing or failed.
    """
    cwd = Path()
    toolchain = toolchain_for(recipe.core)
    flags = _image_flags(recipe)
    job_files.write(cwd, recipe.files)
    (cwd / "obj").mkdir()
    objects = []
    for unit in recipe.units:
        objects.append(f"obj/{object_name(unit)}")
        compile_source(toolchain, flags, unit, objects[-1], cwd)
    if recipe.runtime:
        job_files.write(cwd / "runtime", recipe.runtime)
        objects += [f"runtime/{name}" for name in recipe.runtime]
    else:
        _add_own_functions(recipe, objects)
    if family_of(recipe.core) is CoreFamily.LINUX:
        _align_code(toolchain.path("objcopy"), objects)
    bases = _BASES if recipe.address is None else (recipe.address,)
    images = [_link(recipe, flags, objects, base) for base in bases]
    if (images[0].content, images[0].entries) != (images[-1].content, images[-1].entries):
        raise NoImage(_explain_address_dependence(images, Path(f"{bases[0]:x}.elf")))
    return replace(images[0], stack_bound=_bound_stack(recipe, images[0], bases[0]))


def _bound_stack(recipe: ImageRecipe, linked: LinkedImage, base: int) -> int | None:
    """Return the most stack bytes of the image that was linked at `base`; None if not known."""
    if not can_bound_stack(recipe.core):
        return None
    code = base + min(map(min, linked.functions.values()), default=0)  # it follows the weights
    listing = read_listing(Path(f"{base:x}.elf"), recipe.core, start=code)
    return bound_stack(listing, recipe.core, recipe.entries)


def _add_own_functions(recipe: ImageRecipe, objects: list[str]) -> None:
    """Add to `objects` what replaces parts of gcc's libraries."""

    def add(source: str) -> None:
        object_bytes = recipe.own.get(source)
        if object_bytes is None:
            compilation = _plan_own(recipe, source)
            object_bytes = make_object(
                compilation.core, source, compilation.flags, compilation.files
            )
        objects.append(f"obj/{source}.o")
        Path(objects[-1]).write_bytes(object_bytes)

    for source in _basic_sources(recipe.core):
        add(source)
    for source in _support_sources(recipe.core, more_math=_calls_more_math(objects)):
        add(source)


def _basic_sources(core: Core) -> tuple[str, ...]:
    return _OWN_SOURCES.get(family_of(core), ("math.c",))


def _support_sources(core: Core, *, more_math: bool) -> list[str]:
    """Return our replacements for libm and libgcc functions that a device image needs."""
    if family_of(core) is CoreFamily.AVR:
        return []
    sources = ["more_math.c"] if more_math else []
    if record_of(core).thumb == 1:  # ARMv6-M
        sources.append("soft_float.c")
    return sources


def _calls_more_math(objects: Sequence[str]) -> bool:
    """Return whether `objects` have unresolved math calls, as only few modules do."""
    called = set[str]()
    defined = set[str]()
    for path in objects:
        with Path(path).open("rb") as stream:
            table = ELFFile(stream).get_section_by_name(".symtab")
            for symbol in table.iter_symbols() if table else ():
                (called if symbol["st_shndx"] == "SHN_UNDEF" else defined).add(symbol.name)
    return any(name and not name.startswith(_NOT_MATH_PREFIXES) for name in called - defined)


def _align_code(objcopy: str, objects: Sequence[str]) -> None:
    """Limit code alignment to a device image's 16 bytes, using objcopy.

    gcc 14 aligns short x86 loops to 64 bytes, and has no option to prevent that.
    """
    for path in objects:
        done = tools.run([objcopy, "--set-section-alignment", ".text*=16", path], Path(), _TIMEOUT)
        if done.returncode != 0:
            raise ToolchainError(
                f"the image cannot be linked: {first_error(done.stderr)}. Try another --compiler"
            )


def _link(
    recipe: ImageRecipe, flags: Sequence[str], objects: Sequence[str], base: int
) -> LinkedImage:
    """Link `objects` at the address `base` into ``<base in hex>.elf``, and read the image."""
    toolchain = toolchain_for(recipe.core)
    program = f"{base:x}.elf"
    avr = family_of(recipe.core) is CoreFamily.AVR
    arguments = [
        *("-nostartfiles", "-static", "-Wl,--gc-sections"),
        *(() if avr else ("-no-pie", "-Wl,--no-relax", "-Wl,--no-warn-rwx-segments")),
        *(f"-Wl,--undefined={entry}" for entry in recipe.entries),
        *(f"-Wl,--entry={recipe.entries[0]}", f"-Wl,--defsym=BASE={base}"),
        *("-T", str(_FOLDER / ("layout_avr.ld" if avr else "layout.ld")), *objects, "-o", program),
        *(("-nodefaultlibs", "-lgcc") if recipe.core is Core.HOST else ("-lm",)),
    ]
    done = tools.run(toolchain.link_command(flags, arguments), Path(), _TIMEOUT)
    if missing := sorted(set(UNDEFINED.findall(done.stderr))):
        raise NoImage(
            f"the module calls {', '.join(missing[:5])}, which its sources lack: compile it with "
            "another compiler"
        )
    if done.returncode != 0:
        raise ToolchainError(
            f"the image cannot be linked: {first_error(done.stderr)}. Try another --compiler"
        )
    with Path(program).open("rb") as stream:
        elf = ELFFile(stream)
        writable = elf.get_section_by_name(".writable")
        if writable is not None and writable["sh_size"]:
            raise NoImage(
                f"the module keeps {writable['sh_size']} bytes in RAM outside "
                "its arena: compile it with another compiler"
            )
        symbols = list(elf.get_section_by_name(".symtab").iter_symbols())
        content = elf.get_section_by_name(".image").data()
    addresses = {symbol.name: symbol["st_value"] for symbol in symbols}
    functions: dict[str, list[int]] = {}
    for symbol in symbols:
        if symbol["st_info"]["type"] == "STT_FUNC":
            offset = (symbol["st_value"] & ~1) - base  # bit 0 marks a Thumb function
            functions.setdefault(symbol.name.partition(".")[0], []).append(offset)
    return LinkedImage(
        content, tuple(addresses[entry] - base for entry in recipe.entries), functions
    )


def _explain_address_dependence(images: Sequence[LinkedImage], program: Path) -> str:
    """Return an error message naming the functions that make an image depend on its address."""
    first, second = (linked.content for linked in images)
    if len(first) != len(second):
        return "the module's code depends on its address"
    # The offsets of the 4-byte words that differ. Bit 0 of a symbol's value only marks Thumb code.
    differing_words = {i & ~3 for i, (a, b) in enumerate(zip(first, second, strict=True)) if a != b}
    with program.open("rb") as stream:
        elf = ELFFile(stream)
        start = elf.get_section_by_name(".image")["sh_addr"]
        symbol_names = {
            symbol.name
            for symbol in elf.get_section_by_name(".symtab").iter_symbols()
            for offset in differing_words
            if 0 <= start + offset - (symbol["st_value"] & ~1) < symbol["st_size"]
        }
    culprits = ", ".join(sorted(symbol_names)[:5]) or "its constants"
    return f"the module's code depends on its address, by {culprits}"
