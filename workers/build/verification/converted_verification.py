"""Verifies the module of a quantised ONNX model that was compiled as int8 TFLite.

An NPU or an FPGA shows no layers. But if it computes exactly what the converted model does in the
reference interpreter, that interpreter's layers can be compared with onnxruntime's instead, within
one quantisation step.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas import sandbox
from tinymlaas.contract.errors import CompilerCrashed, Failure, MachineFault, Rejection
from tinymlaas.contract.module.compiler import ArenaTensor, Tap
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.module.golden_vectors import Vectors, split_samples
from tinymlaas.module.verify.reference.front_ends import to_network_inputs
from tinymlaas.sandbox import WorkKind
from tinymlaas.workers.build.verification.layer_batches import (
    ProbeResult,
    join_results,
    plan_batches,
)
from tinymlaas.workers.build.verification.layer_probe import CannotProbe, LayerProbe, Outputs
from tinymlaas.workers.build.verification.layerwise_verification import (
    LayerwiseResult,
    verify_each_layer,
)
from tinymlaas.workers.build.verification.reference_outputs import Reference


class ConvertedProbe(LayerProbe):
    """Inspects the layers of the model's TFLite conversion, for a module that exposes none."""

    @property
    def can_compare_layers(self) -> bool:
        """Whether layers can be compared, which they cannot for a streaming module."""
        return self.job.task.summary.stream is None

    def compare_by_layer(self, golden: Vectors, outputs: Outputs) -> ProbeResult:
        """Check that the converted model reproduces the module's `outputs`; compare its layers."""
        summary = self.job.task.summary
        samples = to_network_inputs(summary.front_end, split_samples(golden.inputs, golden.samples))
        output_count = len(summary.outputs)
        results = []
        done = 0
        # Each call runs as many samples as fit its answer. Outputs come before inner tensors.
        while done < len(samples):
            inner_tensors, batch_tensors = sandbox.call(
                run_converted_layers,
                self.data,
                samples[done:],
                step=WorkKind.REFERENCE,
                what="the reference",
            )
            if not inner_tensors or {len(sample_tensors) for sample_tensors in batch_tensors} != {
                output_count + len(inner_tensors)
            }:
                raise CannotProbe(
                    "the converted model shows no layers: it has no intermediate tensors to compare"
                )
            batch = slice(done, done + len(batch_tensors))
            self._check_same_outputs(
                [sample[:output_count] for sample in batch_tensors], outputs[batch]
            )
            tensors = [sample[output_count:] for sample in batch_tensors]
            results.append(
                self.compare_stepwise(golden.select(batch), outputs[batch], inner_tensors, tensors)
            )
            done = batch.stop
        return replace(join_results(results), on_host=True)


def verify_via_tflite(
    probe: ConvertedProbe,
    reference: Reference,
    outputs: Outputs,
    golden: Vectors,
    *,
    generated: bool,
) -> LayerwiseResult | None:
    """Verify a module layer by layer through its TFLite conversion; None if that fails.

    Only its final outputs can then be compared. That is not an error by itself: an NPU may round
    some operators differently from the interpreter, and TFLite's fixed scales may be coarser than
    the model's.
    """
    try:
        return verify_each_layer(probe, reference, outputs, golden, generated=generated)
    except (CompilerCrashed, MachineFault):  # a verdict must not depend on a crash or a time limit
        raise
    except (Failure, Rejection):
        return None


def run_converted_layers(data: bytes, samples: Outputs) -> tuple[list[Tap], Outputs]:
    """Run an ONNX model as int8 TFLite; return its outputs and every requantised tensor.

    Only the first batch of the `samples` is run.
    """
    import onnx

    from tinymlaas.contract.models.model import ModelFormat
    from tinymlaas.models.graph.convert import convert_unchecked
    from tinymlaas.models.graph.from_onnx.reading import OnnxModel
    from tinymlaas.models.onnx.quantised import STATIC_ROUNDING
    from tinymlaas.models.reference import open_reference

    model = onnx.load_from_string(data)
    rewriter = OnnxModel(data).rewriter
    inner_tensors = []
    # Make the result of every quantising operator an output of the model, unless it is constant.
    for index, node in enumerate(model.graph.node):
        if node.op_type in STATIC_ROUNDING and rewriter.constant(name := node.output[0]) is None:
            model.graph.output.append(onnx.helper.make_value_info(name, rewriter.types[name]))
            spec = TensorSpec(
                name=name, shape=rewriter.shape(name), dtype=DType(rewriter.dtype(name).name)
            )
            arena_tensor = ArenaTensor(spec=spec, offset=0)
            inner_tensors.append(Tap(layer=index, operator=node.op_type, tensor=arena_tensor))
    tflite_model = convert_unchecked(model.SerializeToString(), ModelFormat.ONNX)
    interpreter = open_reference(tflite_model, ModelFormat.TFLITE, DType.INT8)
    first_batch = plan_batches(len(samples), [inner.tensor for inner in inner_tensors])[0]
    return inner_tensors, [interpreter.run(sample) for sample in samples[first_batch]]
