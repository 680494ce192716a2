"""Compares the ONNX model that torch has exported with the PyTorch module itself."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import numpy as np

from tinymlaas.contract.errors import TinymlaasError, UnsupportedModel
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.library_output import first_line
from tinymlaas.models.numerics import compare
from tinymlaas.models.onnx.float_types import convert_to_float32, convert_weights_to_float32
from tinymlaas.models.onnx.graph import parse_onnx, runtime_inputs
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary_fields import module_dtype
from tinymlaas.prepare.frameworks.conversion import UserSamples
from tinymlaas.prepare.frameworks.network_probes import (
    are_finite,
    describe_weakness,
    find_learnt_ranges,
    search_classes,
)
from tinymlaas.prepare.frameworks.network_samples import (
    QUANTISED_TOLERANCE,
    ROUNDING_TOLERANCES,
    STATEFUL_CALLS,
    Calls,
    drop_worst_calls,
    play_calls,
    read_user_samples,
)
from tinymlaas.prepare.frameworks.pytorch_calls import (
    Arguments,
    call_module,
    list_tensors,
    replace_tensors,
    vary_example,
)
from tinymlaas.prepare.frameworks.pytorch_gradients import differentiate, to_arrays
from tinymlaas.prepare.frameworks.pytorch_state import preserve_state

_GENERATED_CALLS = 16
_FLOAT_TOLERANCE = 1e-3  # of an output's range; sums of floats may be in another order
# On a processor without VNNI these add pairs of products in 16 bits, which saturate.
_SATURATING_ENGINES = ("x86", "fbgemm", "onednn")


def compare_with_pytorch(
    model: bytes, module: Any, example: Arguments, states: int, samples: UserSamples
) -> tuple[int, int, tuple[str, ...]]:
    """Compare an ONNX `model` with PyTorch; return on how many generated inputs and user's samples.

    A note is returned too if the comparison was weak.
    The last `states` of the model's inputs and outputs are state.

    Raises:
        UnsupportedModel: their outputs differ, or onnxruntime cannot run the exported model.
    """
    comparison = _Comparison(model, module, example, states)
    varied = vary_example(example, STATEFUL_CALLS if states else _GENERATED_CALLS)
    calls = [to_arrays(arguments) for arguments in varied]
    outputs = comparison.check(calls, "")
    all_outputs = list(outputs)
    # The example may lie far outside the learnt ranges, where large outputs would hide a fault.
    if learnt := _draw_in_learnt_ranges(module, example, calls):
        with suppress(IndexError, RuntimeError):
            calls, outputs = learnt, comparison.check(learnt, "")
            all_outputs += outputs
    # Also compare on an input for each class, which gradient ascent finds.
    if comparison.is_exact and not states and all(map(are_finite, outputs)):
        class_inputs = search_classes(differentiate(module, example), calls, outputs)
        all_outputs += (
            comparison.check([*calls, *class_inputs], "")[len(calls) :] if class_inputs else []
        )
    compared_samples = 0
    for user_calls in read_user_samples(samples, comparison.inputs, in_order=bool(states)):
        compared_samples += comparison.check_if_accepted(user_calls)
    return (
        len(all_outputs),
        compared_samples,
        () if compared_samples else describe_weakness(all_outputs, "PyTorch"),
    )


def _draw_in_learnt_ranges(
    module: Any, example: Arguments, calls: Sequence[list[Array]]
) -> list[list[Array]]:
    """Return as many inputs as `calls` in the ranges that `module` scales; none if it does not."""
    # These are the ranges that the module's own normalisation expects, such as (x - mean) / std.
    ranges = find_learnt_ranges(differentiate(module, example, front=True), calls[0])
    generator = np.random.Generator(np.random.Philox(0))
    return [
        [
            input_range.denormalise(generator.standard_normal(x.shape).astype(x.dtype))
            if input_range
            else x
            for x, input_range in zip(inputs, ranges, strict=True)
        ]
        for inputs in calls
        if any(ranges)
    ]


class _Comparison:
    """An exported model in float32, as it is compiled, beside its PyTorch module."""

    def __init__(self, model: bytes, module: Any, example: Arguments, states: int) -> None:
        """Prepare to run the ONNX `model`, whose last `states` inputs and outputs are state."""
        from onnx import helper

        proto = parse_onnx(model)
        # The other float types that the weights had. They widen the tolerance.
        types = convert_weights_to_float32(proto).split()
        convert_to_float32(proto)
        self._model = proto.SerializeToString()
        self._module = module
        self._example = example
        self._quantised = any(node.op_type == "QuantizeLinear" for node in proto.graph.node)
        self._tolerance = max(
            QUANTISED_TOLERANCE if self._quantised else _FLOAT_TOLERANCE,
            *(ROUNDING_TOLERANCES.get(float_type, 0) for float_type in ("float32", *types)),
        )

        def describe(value: Any, shape: Sequence[int]) -> TensorSpec:
            kind = helper.tensor_dtype_to_np_dtype(value.type.tensor_type.elem_type).name
            dtype = module_dtype(f"tensor {value.name!r}", kind)
            return TensorSpec(name=value.name, shape=tuple(shape), dtype=dtype)

        values = runtime_inputs(proto.graph)
        data_inputs = values[: len(values) - states]
        state_inputs = values[len(values) - states :]
        self.inputs = [*map(describe, data_inputs, (x.shape for x in list_tensors(example)))]
        self._state = [
            describe(state_input, [dim.dim_value for dim in state_input.type.tensor_type.shape.dim])
            for state_input in state_inputs
        ]

    def check_if_accepted(self, calls: Calls) -> int:
        """Check the user's samples; return their number, or 0 if the model raises for one."""
        try:
            self.check(calls, " on your samples")
        except (IndexError, RuntimeError):  # PyTorch's, as for an index beyond a table
            return 0
        return len(calls)

    @property
    def is_exact(self) -> bool:
        """Whether PyTorch computes in float32 or better; rounding decides near a class's border."""
        return self._tolerance <= _FLOAT_TOLERANCE

    def check(self, calls: Calls, context: str) -> list[list[Array]]:
        """Check that both give the same for `calls` in a row, and return PyTorch's outputs.

        `context` is for the message.
        """
        outputs = self._run_pytorch(calls)
        expected: Calls = outputs
        try:
            actual: Calls = play_calls(OnnxReference(self._model).run, calls, self._state)
            if not self.is_exact:
                expected, actual = drop_worst_calls(expected, actual)
            error = compare(expected, actual, [self._tolerance] * len(expected[0])).max_rel_error
        except (TinymlaasError, ValueError) as failure:
            raise UnsupportedModel(
                "the ONNX model that torch exported cannot be compared with it: "
                + first_line(failure)
            ) from None
        if error > self._tolerance:
            raise UnsupportedModel(
                f"exported to ONNX, the model gives other results than in PyTorch{context} (off by "
                f"{error:.2g} of the output's range): {self._advise()}"
            )
        return outputs

    def _run_pytorch(self, calls: Calls) -> list[list[Array]]:
        import torch

        like = list_tensors(self._example)
        results = []
        with preserve_state(self._module):
            for inputs in calls:
                tensors = (
                    torch.tensor(x).to(template) for x, template in zip(inputs, like, strict=True)
                )
                result = call_module(self._module, replace_tensors(self._example, tensors))
                results.append(to_arrays(result))
        return results

    def _advise(self) -> str:
        import torch

        advice = (
            "it must not draw random numbers, or take decisions in Python by its input's values, "
            "and may keep state only in buffers"
        )
        if self._quantised and (engine := torch.backends.quantized.engine) in _SATURATING_ENGINES:
            advice += (
                f"; also, torch's {engine} engine can overflow on a model that was quantised "
                'without reduce_range, so set torch.backends.quantized.engine = "qnnpack" before '
                "you call torch.ao.quantization.convert"
            )
        return advice
