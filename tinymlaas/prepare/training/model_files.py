"""Writes a fitted model as a file, runs that file, and estimates what its module needs.

A module is the C code that is compiled from the model, with the front end that computes its
features. If its trees can be replaced on the device, it reserves a capacity in bytes for them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from tinymlaas.compiler import estimate, pipeline, switches
from tinymlaas.compiler.cycle_estimate import estimate_cycles
from tinymlaas.compiler.layers.classical import TreesLayer
from tinymlaas.compiler.packers.trees import describe_scores, pack_trees
from tinymlaas.compiler.passes.front_end import prepend_feature_extraction
from tinymlaas.compiler.stream import make_streaming
from tinymlaas.contract.device import CapabilityClass, Fpu, MemoryKind
from tinymlaas.contract.front_ends.feature_keys import Features
from tinymlaas.contract.front_ends.features import front_end
from tinymlaas.contract.front_ends.stream import Stream, StreamRequest, Window
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Graph, Operator, Tensor, constant, float_run, to_tflite
from tinymlaas.models.readings import REAL_READINGS
from tinymlaas.models.reference import open_reference
from tinymlaas.prepare.quantise import mixed_graph
from tinymlaas.prepare.training.request import Design, TrainingRequest

INPUT = REAL_READINGS
PROBABILITIES = "probabilities"
# This share of the values is clipped at each end, so that one glitch does not take all int8 steps.
_CLIPPED_SHARE = 1e-4
_SAFETY_FACTOR = 1.1  # for the error of the estimates
_MAX_CALIBRATION = 128
_MAX_SCALER_VALUES = 1 << 20


@dataclass(frozen=True)
class TrainedModelFile:
    """A trained model as the bytes of a TFLite or ONNX file, with its float32 input's `shape`.

    `notes` are remarks for the user about how it was trained.
    """

    data: bytes
    shape: tuple[int, ...]
    format: ModelFormat = ModelFormat.TFLITE
    notes: tuple[str, ...] = ()

    def run(self, inputs: Array) -> Array:
        """Return the model's outputs, a row for each of `inputs`."""
        model = open_reference(self.data, self.format)
        return np.stack([model.run([sample.reshape(self.shape)])[0].ravel() for sample in inputs])


@dataclass(frozen=True)
class Fitted:
    """A trained model.

    Attributes:
        score: Returns the model's outputs for the given rows of its training pool.
        write: Returns the model as a file.
    """

    score: Callable[[Array], Array]
    write: Callable[[], TrainedModelFile]


@dataclass(frozen=True)
class Scaler:
    """Standardises a model's inputs to mean 0 and variance 1 in each channel.

    Nearly all scaled values lie from `low` to `high`, which is the range for int8 quantisation.
    """

    mean: Array
    factor: Array
    low: float
    high: float

    @staticmethod
    def fit(inputs: Array) -> Scaler:
        """Return the scaler for `inputs`, which have their channels last."""
        subset = inputs[:: max(inputs.size // _MAX_SCALER_VALUES, 1)]
        rows = subset.reshape(-1, inputs.shape[-1]).astype(np.float64)
        mean = rows.mean(axis=0)
        spread = rows.std(axis=0)
        # A constant channel has no spread to divide by, so its magnitude stands in.
        varies = spread > np.maximum(1e-6 * np.abs(mean), 1e-30)
        factor = 1 / np.where(varies, spread, np.abs(mean) + 1)
        low, high = np.quantile(
            (rows - mean) * factor, (_CLIPPED_SHARE, 1 - _CLIPPED_SHARE)
        ).tolist()
        return Scaler(mean.astype(FLOAT), factor.astype(FLOAT), min(low, -1), max(high, 1))

    @property
    def int8_step(self) -> float:
        """The distance between two values of the scaled input in int8."""
        return (self.high - self.low) / 255

    def apply(self, inputs: Array, *, int8: bool = False) -> Array:
        """Return the scaled `inputs`; with `int8`, rounded as a quantised model sees them."""
        scaled = (inputs - self.mean) * self.factor
        if int8:
            scaled = (scaled.clip(self.low, self.high) / self.int8_step).round() * self.int8_step
        return np.asarray(scaled, FLOAT)


def run_graph(graph: Graph, inputs: Array) -> Array:
    """Run a `graph` with float inputs and outputs; return its first output for each of `inputs`."""
    shape = graph.inputs[0].shape
    (output, *_) = graph.outputs
    results = np.empty((len(inputs), output.nbytes // FLOAT.itemsize), FLOAT)
    samples = ([sample.reshape(shape)] for sample in inputs)
    for index, (result, *_) in enumerate(float_run.run_samples(graph, samples, fast=True)):
        results[index] = result.ravel()
    return results


def add_dense(graph: Graph, x: Tensor, weights: Array, bias: Array) -> Tensor:
    """Append a dense layer that reads all of `x`, with `weights` of [outputs, inputs]."""
    row = graph.reshape(x, (1, weights.shape[1]))
    operands = row, constant(np.ascontiguousarray(weights)), constant(bias)
    return graph.add("FULLY_CONNECTED", *operands, shape=(1, len(bias)))


def complete_graph(graph: Graph, scaler: Scaler, calibration: Array | None = None) -> Graph:
    """Prepend `scaler` to `graph`, and quantise to int8 if `calibration` inputs are given.

    The calibration inputs are unscaled.

    The scaler stays in float, since one int8 scale cannot hold axes in different units. Which
    layers are quantised does not depend on the data, so a design always gives the same layers.
    """
    (scaled,) = graph.inputs
    (result,) = graph.outputs
    full_graph = Graph([Tensor(scaled.shape)])
    centred = full_graph.add("SUB", full_graph.inputs[0], constant(scaler.mean))
    full_graph.append(Operator("MUL", [centred, constant(scaler.factor)], [scaled]))
    # `types` has the precision of each operator; its keys are all operators, in their order.
    types = dict.fromkeys(full_graph.operators, DType.FLOAT32)
    types |= dict.fromkeys(graph.operators, DType.INT8)
    full_graph = Graph.of(full_graph.inputs, list(types), [result])
    if calibration is not None:
        subset = calibration[:: -(-len(calibration) // _MAX_CALIBRATION)]
        samples = [[sample.reshape(scaled.shape)] for sample in scaler.apply(subset, int8=True)]
        ranges = float_run.find_ranges(graph, samples) | {scaled: (scaler.low, scaler.high)}
        full_graph = mixed_graph.build_graph(full_graph, ranges, types)
        full_graph.outputs = [full_graph.add("DEQUANTIZE", full_graph.outputs[0], dtype=FLOAT)]
    return full_graph


def write_graph(
    graph: Graph, scaler: Scaler, calibration: Array | None = None, output: str = PROBABILITIES
) -> TrainedModelFile:
    """Return `graph` as a TFLite file with input scaling; as int8 if `calibration` is given."""
    full_graph = complete_graph(graph, scaler, calibration)
    return TrainedModelFile(to_tflite.write(full_graph, [INPUT, output]), graph.inputs[0].shape)


@dataclass(frozen=True)
class Needs:
    """The estimated cycles, flash and RAM of a module, with its front end.

    `tree_bytes` is what a forest takes of the request's capacity, if the request has one.
    """

    cycles: int
    flash_bytes: int
    ram_bytes: int
    tree_bytes: int = 0

    def to_report_fields(self) -> dict[str, Any]:
        """Return the figures that a `TrainingCandidate` shows."""
        return {"cycles": self.cycles, "flash_bytes": self.flash_bytes, "ram_bytes": self.ram_bytes}


def list_excesses(needs: Needs, request: TrainingRequest) -> list[tuple[float, str]]:
    """List the limits on cycles, flash and RAM that `needs`, plus a safety margin, exceed.

    Each entry has the ratio of the need to the limit, and a description. The capacity for trees is
    checked too, without a margin, since their size is exact.
    """
    target = request.target
    limits = (
        ("cycles", needs.cycles, request.max_cycles, None),
        ("B of flash", needs.flash_bytes, request.max_flash_bytes, MemoryKind.FLASH),
        ("B of RAM", needs.ram_bytes, request.max_ram_bytes, MemoryKind.RAM),
    )
    excesses = []
    for unit, need, user_limit, memory in limits:
        room = target.capacity(memory) if memory else None
        limit = min((bound for bound in (user_limit, room) if bound), default=0)
        if limit and (need_with_margin := round(_SAFETY_FACTOR * need)) > limit:
            excesses.append(
                (need_with_margin / limit, f"about {need_with_margin:,} {unit} of {limit:,}")
            )
    if (capacity := request.capacity) and (trees := needs.tree_bytes) > capacity:
        excesses.append((trees / capacity, f"{trees:,} B of a capacity of {capacity:,}"))
    return excesses


def fits_in_memory(needs: Needs, request: TrainingRequest) -> bool:
    """Return whether `needs` are within the request's flash and RAM limits, ignoring cycles."""
    return not list_excesses(replace(needs, cycles=0), request)


def has_fpu(target: CapabilityClass) -> bool:
    """Return whether `target` has hardware floating point, so features are computed in float."""
    return target.core.hosted or target.fpu is not Fpu.NONE


def count_tree_bytes(file: TrainedModelFile, target: CapabilityClass) -> int:
    """Return how much of an updatable module's capacity the forest in `file` takes on `target`."""
    default_switches = switches.parse({})
    program = pipeline.to_program(
        pipeline.to_graph(file.data, file.format, default_switches), default_switches
    )
    (layer,) = (step.layer for step in program.steps if isinstance(step.layer, TreesLayer))
    packed = pack_trees(
        layer,
        capacity=None,
        scores=describe_scores(layer.ensemble),
        key_room=0,  # does not affect the size
        soft_float=not has_fpu(target),
        rounds=False,  # only for a model that outputs a label
    )
    return packed["trees"].nbytes


def estimate_needs(file: TrainedModelFile, design: Design, request: TrainingRequest) -> Needs:
    """Estimate the cycles, flash and RAM that the model `file` needs on the requested board.

    For a streaming model, the cycles are those of one call.
    """
    default_switches = switches.parse({})
    target = request.target
    program = pipeline.to_program(
        pipeline.to_graph(file.data, file.format, default_switches), default_switches
    )
    # Compile as the real build would: add a stream's sliding window, and then the front end.
    # `feeds` is the input that the front end must fill.
    feeds = TensorSpec(name=INPUT, shape=file.shape, dtype=DType.FLOAT32)
    if design.hop is not None:
        stream = Stream(
            asked=StreamRequest(hop=design.hop),
            inputs=(feeds,),
            outputs=(TensorSpec(name=PROBABILITIES, shape=(1, design.outputs), dtype=feeds.dtype),),
            window=Window(inputs=(0,), axis=1, length=file.shape[1], hop=design.hop),
        )
        program = make_streaming(program, stream)
        feeds = stream.module_input(0)
    if design.features is not None:
        features = Features.model_validate(design.features)
        extraction = front_end(
            features, feeds, continuous=design.hop is not None, fpu=has_fpu(target)
        )
        program = prepend_feature_extraction(program, extraction)
    built = pipeline.assemble(program, "model", target, default_switches)
    sizes = estimate.sizes(built, target)
    cycles = estimate_cycles(built, target, request.timing)
    trees = count_tree_bytes(file, target) if request.capacity and design.family == "forest" else 0
    return Needs(cycles, sizes.flash_bytes, sizes.ram_bytes, trees)
