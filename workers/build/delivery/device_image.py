"""Makes the image of a finished module from its archive, and verifies it in the simulator.

An image is a module as one linked binary, which a device installs into a slot of its flash. It has
a header, the code, a table of the inputs and outputs, and a self-test. The golden inputs are the
test samples that a module's archive stores with their expected outputs.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

from tinymlaas.contract.device import CapabilityClass, Core, FloatAbi, Fpu, MemoryKind
from tinymlaas.contract.errors import Rejection, ToolchainError, UsageError
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, Compiled
from tinymlaas.models.arrays import Array
from tinymlaas.module import graph_scales, image, image_meaning
from tinymlaas.module.archive import Archive
from tinymlaas.module.golden_vectors import decode_golden, split_samples
from tinymlaas.module.image import Image
from tinymlaas.module.image_layers import LayerEntries, layer_entries
from tinymlaas.module.micropython_glue import GLUE_SYMBOLS, Glue, generate_glue
from tinymlaas.module.toolchain import zig_runtime
from tinymlaas.module.toolchain.cross_compilers import (
    toolchain_for,
    why_cannot_link,
    why_toolchain_declines,
)
from tinymlaas.module.toolchain.image.linking import (
    ImageRecipe,
    LinkedImage,
    NoImage,
    add_own_objects,
    link,
)
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.replay.archive_run import may_keep_state, verify_golden
from tinymlaas.module.verify.run import ModuleInterface, RunResult, run_module
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.shared_calls import call_shared
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of
from tinymlaas.workers.build.delivery.image_self_test import (
    add_test_sequence,
    first_seed,
    generate_self_test_inputs,
    make_self_test,
)

_SOURCES = {".c", ".cc", ".cpp", ".S"}
_HEADERS = {".h", ".hh", ".hpp", ".inc", ".def"}
_MIN_SLOT_ADDRESS = 0x2000  # the program that runs the image in the simulator lies below


@dataclass(frozen=True)
class UnsignedImage:
    """An unsigned image, the simulator run that verified it, and the offsets of its layers."""

    image: Image
    ran: RunResult
    layers: LayerEntries = ()


def make_image(archive: Archive, cache: Path, address: int | None = None) -> UnsignedImage:
    """Relink a module as a device image, and verify it on its golden inputs in a simulator.

    AVR has no position-independent code: its image is for the slot at `address`, in bytes.

    Raises:
        Rejection: the module cannot be an image; the reason says why.
        VerificationError: the image computes something else than the module.
        ToolchainError: a toolchain or simulator is missing or failed.
    """
    manifest = archive.manifest
    name = manifest.name
    target = manifest.target
    reason = why_cannot_link(target.core)
    hosted = target.core.hosted and target.core is not Core.HOST
    if hosted or family_of(target.core) is CoreFamily.MSP430:
        reason = f"there is no layout for {target.core}"
    reason = image.find_module_obstacle(manifest) or reason
    if reason is not None:
        raise Rejection(f"no image can be made: {reason}")
    _check_address(target, address, image.HEADER_BYTES)
    linked = link_image(archive, address, cache)
    # First assemble the image without its self-test, whose expected outputs come from running it.
    axis_steps = graph_scales.list_axis_steps(archive)
    tensors = image.encode_tensor_table(graph_scales.io_tensors_with_scales(archive), axis_steps)
    setup, run = (image.HEADER_BYTES + entry for entry in linked.entries)
    without_self_test = Image(
        name=name,
        target=target,
        version=0,
        address=image.ANYWHERE if address is None else address,
        setup=setup,
        run=run,
        arena_bytes=manifest.arena.size,
        arena_alignment=manifest.arena.alignment,
        # An image is compiled again, with other flags and its own maths functions.
        stack_bytes=max(manifest.footprint.stack_bytes or 0, linked.stack_bound or 0),
        tensors=image.HEADER_BYTES + len(linked.content),
        inputs=len(manifest.inputs),
        outputs=len(manifest.outputs),
        selftest=image.HEADER_BYTES + len(linked.content) + len(tensors),
        model_digest=manifest.model_digest,
        content=linked.content + tensors,
    )
    _check_address(target, address, without_self_test.selftest)
    golden = decode_golden(archive.members)
    self_test_inputs = generate_self_test_inputs(
        first_seed(manifest), [tensor.spec for tensor in manifest.inputs]
    )
    samples = split_samples(golden.inputs, golden.samples)
    interface = manifest.model_copy(update={"stateful": may_keep_state(archive)})
    if interface.stateful:  # the self-test and the golden samples each begin after a setup
        self_test_run, simulation = (
            _simulate(without_self_test, manifest, calls, cache)
            for calls in ([self_test_inputs], samples)
        )
        simulation = replace(simulation, outputs=self_test_run.outputs + simulation.outputs)
    else:
        simulation = _simulate(without_self_test, manifest, [self_test_inputs, *samples], cache)
    # The first outputs are those for the self-test's inputs, and the rest for the golden samples.
    verify_golden(archive, golden, replace(simulation, outputs=simulation.outputs[1:]))
    # This may simulate further seeds, if the first one's outputs would hide damage.
    selftest = make_self_test(
        manifest,
        simulation.outputs[0],
        lambda tried: _simulate(without_self_test, interface, tried, cache, sequence=False).outputs,
    )
    _check_address(target, address, without_self_test.selftest + len(selftest))
    functions = {
        function: [image.HEADER_BYTES + offset for offset in offsets]
        for function, offsets in linked.functions.items()
    }
    # The header's code for what the outputs mean.
    meaning = image_meaning.infer_meaning_code(manifest, golden)
    finished = replace(
        without_self_test, content=without_self_test.content + selftest, meaning=meaning
    )
    # If the stack could not be computed from the code, use what the simulation has measured.
    if linked.stack_bound is None:
        finished = replace(
            finished, stack_bytes=max(finished.stack_bytes, simulation.stack_bytes or 0)
        )
    if address is None:  # on an AVR there is no update agent to run a test sequence
        finished = add_test_sequence(finished, manifest, samples, simulation.outputs[1:])
    return UnsignedImage(finished, simulation, layer_entries(archive, functions))


def link_image(
    archive: Archive, address: int | None = None, cache: Path | None = None
) -> LinkedImage:
    """Link the module of `archive` as an image's content. Raises as `make_image` does."""
    manifest = archive.manifest
    if reason := why_toolchain_declines(manifest.compiler.name, manifest.target.core):
        raise ToolchainError(reason)
    recipe = _add_runtime(_link_recipe(archive, address), archive, cache)
    tools = (toolchain_for(recipe.core).version(),)
    return call_shared(link, recipe, tools=tools, step=WorkKind.COMPILE, what="linking the image")


def link_glue(archive: Archive, module_image: Image, cache: Path) -> Glue:
    """Link the function through which MicroPython calls `module_image`."""
    manifest = archive.manifest
    files = {"source.c": generate_glue(archive, module_image)}
    recipe = ImageRecipe(
        manifest.target.core, files, (*files,), manifest.compiler.cflags, GLUE_SYMBOLS
    )
    linked = call_shared(
        link,
        _add_runtime(recipe, archive, cache),
        tools=(toolchain_for(recipe.core).version(),),
        step=WorkKind.COMPILE,
        what="linking the image's caller",
    )
    return Glue(linked.content, linked.entries)


def _add_runtime(recipe: ImageRecipe, archive: Archive, cache: Path | None) -> ImageRecipe:
    runtime = zig_runtime.objects_for(None, archive.manifest.target, cache)
    return add_own_objects(replace(recipe, runtime=runtime), cache)


def _check_address(target: CapabilityClass, address: int | None, size: int) -> None:
    """Raise UsageError unless `size` bytes fit at `address`, which only an AVR needs and takes."""
    if family_of(target.core) is not CoreFamily.AVR:
        if address is not None:
            raise UsageError(f"an image for {target.core} runs at any address: leave --address out")
        return
    if address is None:
        raise UsageError(
            f"an image for {target.core} runs at a fixed address: give the slot's address with "
            "--address"
        )
    if address < _MIN_SLOT_ADDRESS or address % image.ALIGNMENT:
        raise UsageError(f"--address must be a multiple of 16, and at least {_MIN_SLOT_ADDRESS:#x}")
    flash = target.capacity(MemoryKind.FLASH) or 0
    if address + size > flash:
        raise UsageError(
            f"{size:,} bytes at {address:#x} end beyond the flash, at {flash:#x}. "
            "Give a lower --address, or use a smaller model"
        )


def _link_recipe(archive: Archive, address: int | None) -> ImageRecipe:
    """Return the link recipe for a module's device image: all its sources, with its own flags."""
    manifest = archive.manifest
    files = {
        path: content
        for path, content in archive.members.items()
        if path.startswith(("src/", "include/"))
    }
    if any(path.endswith(".o") for path in files):
        raise NoImage(
            f"{manifest.compiler.name} produces object code, but an image is built from C sources. "
            "Try another --compiler"
        )
    units = tuple(path for path in files if Path(path).suffix in _SOURCES)
    folders = {str(Path(path).parent) for path in files if Path(path).suffix in _HEADERS}
    flags = (*manifest.compiler.cflags, *(f"-I{folder}" for folder in sorted(folders | {"src"})))
    entries = (f"{manifest.name}_setup", f"{manifest.name}_run")
    content_address = None if address is None else address + image.HEADER_BYTES
    return ImageRecipe(manifest.target.core, files, units, flags, entries, content_address)


# C functions that jump to the image's entry points, at the offsets `setup` and `run`.
_CALLS = """\
#include <stdint.h>
extern const uint8_t tinymlaas_image[];
typedef int32_t function(uint8_t *arena);
int32_t {name}_image_setup(uint8_t *arena);
int32_t {name}_image_run(uint8_t *arena);
int32_t {name}_image_setup(uint8_t *arena) {{
  return ((function *)((uintptr_t)tinymlaas_image + {setup}u))(arena);
}}
int32_t {name}_image_run(uint8_t *arena) {{
  return ((function *)((uintptr_t)tinymlaas_image + {run}u))(arena);
}}
"""


def _stub_library_sources(module_image: Image) -> dict[str, str]:
    """Return the sources of a library that holds the image and calls it."""
    if module_image.address == image.ANYWHERE:
        calls = _CALLS.format(
            name=module_image.name, setup=module_image.setup, run=module_image.run
        )
        return {"image.S": Path(__file__).with_name("image.S").read_text(), "calls.c": calls}
    # The assembly reaches the address by aligning to the largest power of two that is not above
    # it, and skipping the rest.
    aligned = 1 << module_image.address.bit_length() - 1
    names = {
        "ALIGNED": aligned,
        "SKIPPED": module_image.address - aligned,
        "SETUP": f"{module_image.name}_image_setup",
        "SETUP_ADDRESS": module_image.address + module_image.setup,
        "RUN": f"{module_image.name}_image_run",
        "RUN_ADDRESS": module_image.address + module_image.run,
    }
    defined = "".join(f"#define {name} {value}\n" for name, value in names.items())
    return {"image.S": defined + Path(__file__).with_name("image_avr.S").read_text()}


@dataclass(frozen=True)
class _ImageInterface:
    """A module's interface, as far as its image shows it."""

    inputs: tuple[ArenaTensor, ...]
    outputs: tuple[ArenaTensor, ...]
    arena: ArenaPlan
    stateful: bool = False


def run_image(module_image: Image, samples: list[list[Array]], cache: Path) -> RunResult:
    """Run an image without its module; each tensor is one row. Raises as `run_module` does."""
    tensors = tuple(image.decode_tensors(module_image))
    target = module_image.target
    arena = ArenaPlan(size=module_image.arena_bytes, alignment=module_image.arena_alignment)
    interface = _ImageInterface(
        tensors[: module_image.inputs], tensors[module_image.inputs :], arena
    )
    if target.fpu is not Fpu.NONE:  # the simulator's firmware must switch the FPU on
        target = target.model_copy(update={"float_abi": FloatAbi.HARD})
    return _simulate(replace(module_image, name="net", target=target), interface, samples, cache)


def _simulate(
    module_image: Image,
    manifest: ModuleInterface,
    samples: list[list[Array]],
    cache: Path,
    *,
    sequence: bool = True,
) -> RunResult:
    """Run a device image in the simulator, embedded in a stub library that only calls into it."""
    name = module_image.name
    sources = {path: text.encode() for path, text in _stub_library_sources(module_image).items()}
    compiled = Compiled(
        compiler="image",
        version="1",
        weight_bytes=0,
        sources=tuple(sources),
        extras=("image.bin",),
        entry=f"{name}_image_run",
        init=f"{name}_image_setup",
        arena=manifest.arena,
        inputs=manifest.inputs,
        outputs=manifest.outputs,
    )
    files = {"image.bin": image.encode(module_image), **sources}
    library = build_library(files, compiled, name, module_image.target, cache=cache)
    return run_module(
        library, name, module_image.target, manifest, samples, cache=cache, sequence=sequence
    )
