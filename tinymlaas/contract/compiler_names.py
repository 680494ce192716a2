"""Resolves the values of ``--compiler`` to compilers and worker pools.

It also names the options, sections and marks that compilers share with the rest of tinymlaas. A
text in triple quotes describes the constant, or the group of constants, above it.
"""

from __future__ import annotations

from collections.abc import Mapping

AUTO = "auto"
ALL = "all"
RACES = (AUTO, ALL)
"""Choices that name no compiler. `AUTO` leaves out those that say they cannot win."""

NATIVE = "native"
PORTABLE = "portable"
WITH_TVM = "tvm"
"""Our compiler's kernels: only our own, or with TVM's layers for the operators that we lack."""
CMSIS_NN = "cmsis-nn"
CMSIS_NN_SOURCE = "source"
"""The kernels of `CMSIS_NN` that need no source tree: the module calls the user's own copy."""
WITHOUT_ARMS_KERNELS = (
    "it is source code without the kernels of CMSIS-NN: export it into your firmware, or compile "
    f"the model with --compiler {NATIVE}"
)
"""Why a module of `CMSIS_NN_SOURCE` cannot be run or linked here, and what to do."""
WITH_OUR_ONNX_READER = (NATIVE, CMSIS_NN)
"""The compilers that read ONNX with our reader, which bounds the sums of integer layers."""
RAM_LIMIT = "max-ram"
"""The option by which the scheduler tells our compiler of a limit that a module has exceeded."""
PACKED = {"packing": "huffman"}
"""The option with which our compiler stores weights packed."""
MULTIPLIER = "multiplier"
"""The option that says whether an MSP430 multiplies in ``software`` or ``hardware``."""
FLASH_CACHE = "flash-cache"
FLASH_CACHE_KIB = (128, 64, 32, 16, 8, 4, 2, 1)
"""The option that gives the size of the cache before a serial flash, and the sizes that it has."""
NPU_FLASH = "npu-flash"
NPU_RAM = "npu-ram"
"""The options that say how many bytes an Ethos-U reads from each memory in one of its cycles."""
STEPS = "steps"
"""The option that says whether an inference can also run in steps: ``none`` or ``layers``."""
MEMORIES = "memories"
"""The option that says whether a module uses ``one`` RAM, or ``two``: also a fast one."""
FAST_RAM = "fast-ram"
FAST_REGION = "fast-region"
"""Options of a module with two memories: how many bytes of fast RAM it may use, and where."""
FAST_SECTION = ".bss.tinymlaas_fast"
"""The section of a module's static buffer that belongs in the fast RAM."""
EXTERNAL_RAM = "ext_ram"
EXTERNAL_FLASH = "ext_flash"
"""The names of a profile's regions outside the chip, which get the arena and the weights."""
EXTERNAL_RAM_SECTION = ".ext_ram.bss"
EXTERNAL_FLASH_SECTION = ".ext_flash"
"""Their linker sections. ESP-IDF's linker script has the first."""
VECTOR_UNIT = "vector-unit"
"""The option that, if ``off``, gives an ESP32-S3 the scalar kernels of an ESP32."""
UNALIGNED = "unaligned"
"""The option that says whether a module may access words at any address: ``on`` or ``off``."""
ALIGNED_ONLY_FLAG = "-mno-unaligned-access"
"""The C flag of a module with ``unaligned=off``, on the cores that have unaligned accesses."""
WEIGHTS_BLOCK = "weights-block"
"""The option that, if ``on``, makes a module updatable: all that was trained lies in one block."""
CAPACITY = "capacity"
"""The option that gives the bytes for each tree ensemble or SVM of an updatable module."""
INTERFACE_OPTIONS = {STEPS: "layers", MEMORIES: "two", UNALIGNED: "off", WEIGHTS_BLOCK: "on"}
"""Option values that change a module's interface. A compiler that lacks them may not win."""

TFLM = "tflm"
TFLM_ARM = "cmsis-nn"
TFLM_REFERENCE = "reference"
TFLM_SOURCE = "source"
"""TFLM's kernels. Without a source tree it has only the last: a module that stays source code."""
KERNELS_WITH_TREE = {f"{TFLM}/{TFLM_SOURCE}": TFLM_REFERENCE}
"""With a source tree, the module of these kernels holds the source code that a choice asks for."""
INSTEAD_OF_TFLM = (
    "compile without --compiler; if that gives a module of TFLM too, its notes say what to change"
)
"""Advice for a module of TFLM, which does not record whether our compiler had declined."""

FORMER_POOLS = {"tvm": "generated", "cmsis-nn": PORTABLE}
"""The pools that ran our compiler in earlier releases, and what they called its kernels.

At first they ran it under their own name, and later on farms that had no pool `NATIVE`.
"""

VENDORS = ("tvm", CMSIS_NN, TFLM)
"""The vendors' compilers that `NATIVE` can replace where they are missing."""
USE_NATIVE = f"or use --compiler {NATIVE}"


def split_choice(choice: str) -> tuple[str, str | None]:
    """Return the compiler that a value of ``--compiler`` names, and its kernels or None for all."""
    if choice == f"{NATIVE}/{WITH_TVM}":  # TVM's name is only for modules that need its layers
        return NATIVE, None
    name, slash, kernels = choice.partition("/")
    return name, kernels if slash else None


def predict_compiler(choice: str) -> str:
    """Return `choice`, or for a race the compiler that builds nearly every model."""
    return NATIVE if choice in RACES else choice


def allows_native_compiler(choice: str) -> bool:
    """Return whether `NATIVE` may build a job with this value of ``--compiler``."""
    return compiler_of(predict_compiler(choice)) == NATIVE


def compiler_of(choice: str) -> str:
    """Return the name of the compiler, and so of the pool, that a value of ``--compiler`` names."""
    return split_choice(choice)[0]


def pools_of(compiler: str) -> tuple[str, ...]:
    """Return the pools that may have built a stored module of `compiler`, its own first.

    New modules are built and signed only by the compiler's own pool.
    """
    return (compiler, *FORMER_POOLS) if compiler == NATIVE else (compiler,)


OWN_KERNELS_MARK = "/* All kernels in this file are tinymlaas's own. */"
"""In a module's C, it says that an export need switch off only the warnings that ours cause."""
WITH_CODE_MARK = "/* stays with the code */ "
"""In a header of weights, it begins a definition that ``--weights-section`` must not move."""
WITH_CODE_SECTION = ".rodata.tinymlaas_with_code"
BINARY_WEIGHTS_SUFFIX = "_weights.h.bin"
"""It ends the name of a file that the header of the same name, without ``.bin``, includes."""


def weights_path_macro(name: str) -> str:
    """Return the C macro by which a build may give the path of module `name`'s binary weights."""
    return f"{name.upper()}_WEIGHTS_PATH"


def has_weights_block(options: Mapping[str, str]) -> bool:
    """Return whether a compiler's `options` make a module updatable."""
    return options.get(WEIGHTS_BLOCK) == "on"
