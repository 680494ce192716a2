"""Lists the files of the export that stands in for TensorFlow Lite Micro (TFLM)."""

from __future__ import annotations

from collections.abc import Mapping

from tinymlaas.contract.errors import UsageError
from tinymlaas.module.archive import Archive
from tinymlaas.module.record import read_record

# The length of `TfLiteIntArray::data`, and TFLM's own limit. All exports share this type.
_MAX_RANK = 6

# TFLM's headers that applications include, from 2019 on. Those for writing kernels, for reading
# the flatbuffer and for recording allocations are left out, so that a build names what is missing.
_MICRO = (
    "all_ops_resolver",
    "compatibility",
    "cortex_m_generic/debug_log_callback",
    "debug_log",
    "kernels/all_ops_resolver",
    "kernels/micro_ops",
    "micro_allocator",
    "micro_error_reporter",
    "micro_interpreter",
    "micro_log",
    "micro_mutable_op_resolver",
    "micro_op_resolver",
    "micro_profiler_interface",
    "micro_resource_variable",
    "micro_time",
    "micro_utils",
    "system_setup",
    "tflite_bridge/micro_error_reporter",
)
_EXPERIMENTAL = (
    "debug_log",
    "kernels/all_ops_resolver",
    "kernels/micro_ops",
    "micro_error_reporter",
    "micro_interpreter",
    "micro_mutable_op_resolver",
)
_LITE = (
    "c/c_api_internal",
    "c/c_api_types",
    "c/common",
    "core/api/error_reporter",
    "core/c/c_api_types",
    "core/c/common",
    "kernels/internal/tensor_ctypes",
    "schema/schema_generated",
    "version",
    *(f"micro/{header}" for header in _MICRO),
    *(f"experimental/micro/{header}" for header in _EXPERIMENTAL),
)
# Arduino finds a library by a header at its top. These are those of TFLM's usual packages.
_ARDUINO = ("TensorFlowLite", "TensorFlowLite_ESP32", "Chirale_TensorFlowLite")
_OWN = ("agent", "all", "interpreter", "log", "resolvers", "tensors", "updates")

# Templates by path. One folder is a library of all five build systems.
FILES = {
    "README.md": "tflm/README.md",
    "CMakeLists.txt": "tflm/library.cmake",
    "idf_component.yml": "esp-idf/idf_component.yml",
    "library.json": "tflm/library.json",
    "library.properties": "tflm/library.properties",
    "zephyr/Kconfig": "tflm/Kconfig",
    "zephyr/module.yml": "tflm/module.yml",
    "src/{name}_tflm.h": "tflm/model.h",
    "src/{name}_tflm.cpp": "tflm/model.cpp",
    "src/{name}_tflm_interpreter.cpp": "tflm/interpreter.cpp",
    **{f"src/tinymlaas/tflm/{header}.h": f"tflm/{header}.h" for header in _OWN},
    **{f"src/tensorflow/lite/{header}.h": "tflm/forward.h" for header in _LITE},
    **{f"src/{header}.h": "tflm/forward.h" for header in _ARDUINO},
}

# Linkers take one of two copies from static libraries. Arduino, Zephyr and IDEs link all objects,
# but they have one include path, on which the agent's copy can be seen.
_UNLESS_AGENT = """\
/* Added by `tinymlaas export`: the agent, if this build has it, brings the same file. */
#if __has_include(<{name}_code.h>) || __has_include(<tinymlaas/{name}_code.h>) || \\
    __has_include(<updatable/{name}_code.h>)
typedef int {name}_is_in_the_agent; /* C forbids an empty file */
#else
"""


def skip_if_agent_has_unit(unit: bytes, name: str) -> bytes:
    """Wrap a C file of the updatable module `name`, so that a firmware gets it only once."""
    return _UNLESS_AGENT.format(name=name).encode() + unit + b"\n#endif\n"


def format_module_id(archive: Archive) -> str:
    """Return the C constant by which an export and an agent tell that they have the same module."""
    return f"0x{archive.manifest_digest[:8]}u"


def interface_facts(archive: Archive, sources: Mapping[str, bytes]) -> dict[str, object]:
    """Return the variables that only this export's templates have.

    Raises:
        UsageError: a tensor has too many dimensions.
    """
    manifest = archive.manifest
    for tensor in (*manifest.inputs, *manifest.outputs):
        if len(tensor.spec.shape) > _MAX_RANK:
            raise UsageError(
                f"the export for tflm takes tensors of at most {_MAX_RANK} dimensions, and "
                f"{tensor.spec.name[:80]!r} has more: export the module as cmake"
            )
    # The interface of a module without an init of its own has a setup that ignores the arena.
    needs_no_setup = b"(void)arena;" in sources[f"{manifest.name}_module.c"]
    return {
        "max_rank": _MAX_RANK,
        "keeps_arena": manifest.stateful or not needs_no_setup,
        "is_updatable": read_record(archive).updatable is not None,
        "module_id": format_module_id(archive),
    }
