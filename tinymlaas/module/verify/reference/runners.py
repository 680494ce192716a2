"""Opens a model in its reference runtimes, using the user's original file where possible.

Compilers get a static, rewritten form of the model. A reference that ran this form would repeat
any mistake of the rewriting.

The *standard* runtime is onnxruntime or LiteRT. The *second* is ONNX's own evaluator or TFLM,
although modules with integer layers must match that one. `keep` names intermediate tensors, by
operator and output index, that a runtime returns after the outputs.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from importlib.metadata import version
from typing import Any

import numpy as np

from tinymlaas.contract.errors import InvalidModel, Rejection, UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.library_output import first_line
from tinymlaas.models.reference import (
    OnnxReference,
    Reference,
    TensorId,
    TfliteReference,
    TflmReference,
    open_exact_reference,
)
from tinymlaas.models.tflite import tflm_host
from tinymlaas.module.verify.reference.float64 import widen
from tinymlaas.module.verify.reference.front_ends import FrontEndReference
from tinymlaas.module.verify.reference.mixed_models import (
    MixedReference,
    choose_reference_type,
    is_mixed_tflite,
)
from tinymlaas.module.verify.reference.streams import StreamReference, find_state_limit

_MAX_CALLS = 300_000  # of Python functions in ONNX's evaluator, about a quarter of a second
_MAX_FLOAT64_CALLS = 5 * _MAX_CALLS
_MAX_MACS = 200_000_000  # multiply-accumulates of the largest model for ONNX's evaluator
_INTEGER = (DType.INT8, DType.INT16)

FLOAT64 = "float64"
"""The name of the reference that decides where the others are inexact."""

Compute = Callable[[Sequence[Array]], list[Array]]


@dataclass(frozen=True)
class ModelFiles:
    """A model's normalised `static` file, and the user's original if it differs and is stored.

    Unless it `saturates`, a TFLite model overflows to infinity in float64, and so does its state.
    """

    summary: ModelSummary
    static: bytes
    source: bytes | None = None
    signature: str | None = None
    saturates: bool = True

    @property
    def quantised(self) -> bool:
        """Whether the model rounds to integer steps between its operators."""
        integers = (*_INTEGER, DType.UINT8)
        return any(
            use.dtype in integers or "QuantizeLinear" in use.name for use in self.summary.operators
        )


class RuntimeFactory:
    """Opens one model in its reference runtimes. Each call returns a fresh instance."""

    def __init__(self, files: ModelFiles, sample: Sequence[Array]) -> None:
        """Test with a valid `sample` whether the user's original model file can be run."""
        self._summary = files.summary.unstreamed()
        self._static = files.static
        self._stream = files.summary.stream
        self._front_end = files.summary.front_end
        self._onnx = files.summary.format is ModelFormat.ONNX
        self._model = files.static  # the file to run; replaced by the user's own if that works
        self._saturates = files.saturates
        # Whether the runtimes run the model as the user gave it.
        self.as_given = files.source is None
        self.remark = ""
        """Says why no exact reference judges an integer model, once `open_second` has failed."""
        if files.source is None:
            return
        try:
            self._model = _onnx_file(files) if self._onnx else _tflite_file(files)
            self.as_given = outputs_match_model(files.summary, self.open_standard().run(sample))
        except Rejection:  # for example a file that contradicts itself, or one of Keras
            pass
        if not self.as_given:
            self._model = files.static

    def open_standard(self, *, fast: bool = False, keep: Sequence[TensorId] = ()) -> Reference:
        """Open the model in onnxruntime or LiteRT. LiteRT's `fast` kernels may round otherwise.

        With tensors to `keep` it runs the static file, since tensor ids refer to that.
        """
        model = self._static if keep else self._model
        if self._onnx:
            return self._wrap_model(OnnxReference(model, keep))
        return self._wrap_model(TfliteReference(model, keep, like=self._summary, fast=fast))

    def open_second(self, *, keep: Sequence[TensorId] = ()) -> Reference:
        """Open the model in the second reference: ONNX's own evaluator, or TFLM.

        For an integer model, our interpreter stands in for TFLM unless our build of it is here.

        Raises:
            UnsupportedModel: it is not installed, or lacks an operator.
        """
        if self._onnx and keep:
            raise UnsupportedModel(
                "ONNX's evaluator keeps no tensors between operators, so it cannot be used to "
                "compare layers"
            )
        if self._onnx:
            return self._wrap_model(_open_onnx_evaluator(self._model, self._summary))
        if choose_reference_type(self._summary) in _INTEGER:
            return self._wrap_model(self._open_exact(keep))
        if not tflm_host.available():
            raise UnsupportedModel("tflite-micro is not installed")
        return self._wrap_model(TflmReference(self._static, keep))  # it needs declared shapes

    def _open_exact(self, keep: Sequence[TensorId]) -> Reference:
        """Open a bit-exact reference; one for mixed models may leave some operators to LiteRT."""
        try:
            return open_exact_reference(self._static, keep)
        except UnsupportedModel as error:
            if is_mixed_tflite(self._summary):
                if not keep:
                    return MixedReference(self._static)
            elif not tflm_host.is_exact():
                self.remark = (
                    f"{error}, so modules are compared with LiteRT, within a tolerance; "
                    f"on Linux for x86-64, tflite-micro=={tflm_host.EXACT_VERSION} has "
                    "more operators"
                )
            raise

    def open_float64_runtime(self) -> Reference:
        """Return an implementation that computes in float64, and rounds only its outputs.

        Raises:
            UnsupportedModel: it lacks an operator.
        """
        # Of a TFLite file it reads the declared shapes, which only the static form has.
        data = self._model if self._onnx else self._static
        load = partial(_load_in_float64, data, self._summary, saturates=self._saturates)
        return self._wrap_model(_NumPyReference(FLOAT64, load, self._summary, _MAX_FLOAT64_CALLS))

    def _wrap_model(self, model: Reference) -> Reference:
        """Add the sliding window, state and feature extraction that the module has, if any."""
        if self._stream is not None:
            model = StreamReference(
                model,
                self._stream,
                variables=self._summary.stateful,
                limit=find_state_limit(self._summary) if self._saturates else np.inf,
            )
        return model if self._front_end is None else FrontEndReference(model, self._front_end)

    def openers_by_priority(self) -> list[Callable[..., Reference]]:
        """Return both reference runtimes, starting with the one that modules must match.

        With any integer layer that is TFLM or its stand-in. CMSIS-NN and our own kernels round as
        its kernels do, while LiteRT's sometimes round differently.
        """
        integer = not self._onnx and choose_reference_type(self._summary) in _INTEGER
        return (
            [self.open_second, self.open_standard]
            if integer
            else [self.open_standard, self.open_second]
        )


def outputs_match_model(summary: ModelSummary, outputs: Sequence[Array]) -> bool:
    """Return whether `outputs` have the types and shapes of the model's."""
    declared_types = [(np.dtype(spec.dtype.value), spec.shape) for spec in summary.outputs]
    return [(array.dtype, array.shape) for array in outputs] == declared_types


def _onnx_file(files: ModelFiles) -> bytes:
    """Return the user's file with its own operators, but only outputs that a module has.

    Where onnxruntime pads otherwise than ONNX specifies, it gets the static form's numbers.
    """
    from tinymlaas.models.onnx.categories import allow_unknown_categories
    from tinymlaas.models.onnx.graph import parse_onnx
    from tinymlaas.models.onnx.same_padding import set_pads
    from tinymlaas.models.onnx.suppression import sort_top_k
    from tinymlaas.models.onnx.text_outputs import remove_text_outputs
    from tinymlaas.models.onnx.tree_doubles import has_double_trees, with_float32_io
    from tinymlaas.models.onnx.upgrade import lower_version_numbers, with_padded_outputs

    data = files.source or b""
    model = parse_onnx(data)
    notes = (*remove_text_outputs(model), *sort_top_k(model), *allow_unknown_categories(model))
    is_changed = lower_version_numbers(model) or bool(notes)
    if has_double_trees(model):
        model = with_float32_io(model)
        is_changed = True
    # The nodes with automatic padding, by their output, get the static form's explicit pads.
    automatic = {
        node.output[0]
        for node in model.graph.node
        if any(
            attribute.name == "auto_pad" and attribute.s.startswith(b"SAME")
            for attribute in node.attribute
        )
    }
    static = parse_onnx(files.static).graph.node if automatic else ()
    pads = {
        node.output[0]: list(attribute.ints)
        for node in static
        for attribute in node.attribute
        if attribute.name == "pads" and node.output[0] in automatic
    }
    set_pads(model.graph, pads)
    if is_changed or pads:
        data = bytes(model.SerializeToString())
    return with_padded_outputs(data, {spec.name: spec.shape for spec in files.summary.outputs})


def _tflite_file(files: ModelFiles) -> bytes:
    from tinymlaas.models.tflite.signatures import choose_signature

    return choose_signature(files.source or b"", files.signature).model


class _BudgetExceeded(BaseException):
    """Aborts a NumPy evaluation that exceeds its budget; `except Exception` cannot swallow it."""


class _NumPyReference:
    """A reference runtime written in NumPy, whose outputs are cast to the model's types.

    Some operators loop over elements in Python. So its calls are counted, and it gives up at the
    same point on every machine, which a time limit would not.
    """

    exact = False

    def __init__(
        self, name: str, load: Callable[[], Compute], summary: ModelSummary, most_calls: int
    ) -> None:
        self.name = name
        self._summary = summary
        self._calls_left = most_calls
        self._compute: Compute = self._call_wrapping_errors(load)

    def _call_wrapping_errors(self, function: Callable[..., Any], *arguments: Any) -> Any:
        try:
            with warnings.catch_warnings(), np.errstate(all="ignore"):
                warnings.simplefilter("ignore")
                return function(*arguments)
        except (Exception, _BudgetExceeded) as error:  # its operators raise whatever NumPy does
            raise UnsupportedModel(f"{self.name} cannot run it: {first_line(error)}") from None

    def _charge_call_budget(self, *_: object) -> None:
        self._calls_left -= 1
        if self._calls_left < 0:
            raise _BudgetExceeded

    def _compute_within_budget(self, inputs: Sequence[Array]) -> list[Array]:
        # Any call or return may exceed the budget, even the call that ends the counting. So all of
        # this must run inside `_call_wrapping_errors`. Python removes a hook that has raised.
        sys.setprofile(self._charge_call_budget)
        try:
            return self._compute(inputs)
        finally:
            sys.setprofile(None)

    def reset(self) -> None:
        """Do nothing, since the NumPy reference keeps no state between inferences."""

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Run one inference in the NumPy reference, within its budget of Python calls."""
        copies = [array.copy() for array in inputs]  # some operators write into their inputs
        outputs = self._call_wrapping_errors(self._compute_within_budget, copies)
        specs = self._summary.outputs
        if [np.shape(output) for output in outputs] != [spec.shape for spec in specs]:
            raise InvalidModel(
                f"{self.name} computes outputs of different shapes. "
                "Export the model with fixed shapes"
            )
        with np.errstate(over="ignore"):
            return [np.array(y, spec.dtype.value) for y, spec in zip(outputs, specs, strict=True)]


def _open_onnx_evaluator(data: bytes, summary: ModelSummary) -> Reference:
    """Return ONNX's own implementation, which shares no code with onnxruntime."""
    name = f"onnx {version('onnx')} ReferenceEvaluator"
    if summary.macs > _MAX_MACS:
        raise UnsupportedModel(f"the model is too large for {name}")
    from onnx.reference import ReferenceEvaluator

    def load() -> Compute:
        evaluator = ReferenceEvaluator(data)
        names = [spec.name for spec in summary.inputs]
        return lambda inputs: list(evaluator.run(None, dict(zip(names, inputs, strict=True))))

    return _NumPyReference(name, load, summary, _MAX_CALLS)


def _load_in_float64(data: bytes, summary: ModelSummary, *, saturates: bool) -> Compute:
    if summary.format is ModelFormat.ONNX:
        from tinymlaas.module.verify.reference.float64 import onnx_model

        compute = onnx_model.Float64OnnxInterpreter(data).run
    else:
        from tinymlaas.module.verify.reference.float64 import tflite_model

        compute = tflite_model.Float64TfliteInterpreter(data, saturates=saturates).run
    return lambda inputs: compute([*map(widen, inputs)])
