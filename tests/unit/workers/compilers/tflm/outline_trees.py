"""Writes outlines of TFLM's source tree, in each of its layouts."""

from __future__ import annotations

from pathlib import Path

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


def written(root: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return root


ARMS = {
    "Include/arm_nnfunctions.h": "",
    "LICENSE": "Arm's",
    "Source/arm_add.c": "void arm_add(void) {\n}\n",
    "Source/arm_add_f32.c": "void arm_add_f32(void) {\n}\n",  # off, unless a macro enables it
    "Source/arm_other.c": "void arm_other(void) {\n}\n",
}
OPTIMISED = FILES | {
    f"{KERNELS}/cmsis_nn/add.cc": FILES[f"{KERNELS}/add.cc"]
    + "void Eval() { arm_add(); arm_add_f32(); }\n",
    "LICENSE": "Google's",
}
