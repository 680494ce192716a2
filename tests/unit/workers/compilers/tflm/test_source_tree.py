"""Only the files of a TFLM tree that a module needs are compiled, for every layout of the tree."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.workers.compilers.tflm import source_tree

MICRO, KERNELS = "tensorflow/lite/micro", "tensorflow/lite/micro/kernels"
RESOLVER = """
#include "tensorflow/lite/micro/kernels/micro_ops.h"
#include "tensorflow/lite/micro/kernels/add.h"
#include "tensorflow/lite/micro/kernels/exotic.h"
  TfLiteStatus AddAdd() { return AddBuiltin(BuiltinOperator_ADD, Register_ADD(), ParseAdd); }
  TfLiteStatus AddExotic(const TFLMRegistration& r = Register_EXOTIC()) { return Add(r); }
"""
FILES = {
    f"{MICRO}/micro_interpreter.h": '#include "flatbuffers/flatbuffers.h"\n',
    f"{MICRO}/micro_interpreter.cc": '#include "tensorflow/lite/micro/micro_log.h"\n',
    f"{MICRO}/micro_interpreter_test.cc": "#error no part of a module\n",
    f"{MICRO}/micro_log.h": "",
    f"{MICRO}/micro_log.cc": "",
    f"{MICRO}/micro_allocator.h": "",
    f"{MICRO}/micro_resource_variable.h": "",
    f"{MICRO}/micro_mutable_op_resolver.h": RESOLVER,
    "tensorflow/lite/schema/schema_generated.h": "",
    f"{KERNELS}/micro_ops.h": "",
    f"{KERNELS}/add.h": "",
    f"{KERNELS}/add.cc": f'#include "{KERNELS}/add.h"\nTFLMRegistration Register_ADD() {{\n}}\n',
    f"{KERNELS}/add_common.cc": f'#include "{KERNELS}/add.h"\n',
    f"{KERNELS}/exotic.h": "",
    f"{KERNELS}/exotic.cc": '#include "kiss_fft.c"\nTFLMRegistration Register_EXOTIC() {\n}\n',
    "third_party/flatbuffers/BUILD": "",  # for Bazel: no headers
    f"{MICRO}/tools/make/downloads/flatbuffers/include/flatbuffers/flatbuffers.h": "",
    f"{MICRO}/tools/make/downloads/kissfft/kiss_fft.h": "",
    f"{MICRO}/tools/make/downloads/kissfft/kiss_fft.c": '#include "kiss_fft.h"\n',
    f"{MICRO}/tools/make/downloads/kissfft/unused.h": "",
}


def copied(tmp_path: Path, *methods: str) -> tuple[set[str], set[str], set[str]]:
    """Return the names of sources and of all files, and the include folders."""
    root = tmp_path / "tree"
    for name, text in FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    out = tmp_path / "-".join(methods)
    sources, includes = source_tree.copy_in(root, out, methods)
    files = {path.name for path in out.rglob("*") if path.is_file()}
    return {Path(name).name for name in sources}, files, set(includes)


def test_only_the_models_operators_are_compiled(tmp_path: Path) -> None:
    sources, files, includes = copied(tmp_path, "AddAdd")
    assert sources == {"micro_interpreter.cc", "micro_log.cc", "add.cc", "add_common.cc"}
    assert "flatbuffers.h" in files
    assert not files & {"kiss_fft.h", "exotic.cc", "micro_interpreter_test.cc"}
    downloads = f"tflm/{MICRO}/tools/make/downloads"
    assert includes == {"tflm", f"{downloads}/flatbuffers/include"}


def test_a_source_that_is_included_comes_along(tmp_path: Path) -> None:
    sources, files, _ = copied(tmp_path, "AddExotic")
    assert "exotic.cc" in sources
    assert {"kiss_fft.c", "kiss_fft.h"} <= files
    assert "unused.h" not in files
