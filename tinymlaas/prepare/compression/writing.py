"""Writes a compressed network as an ordinary int8 TFLite or ONNX file."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Graph, float_run, from_tflite, to_tflite
from tinymlaas.models.graph.dequantise import to_float
from tinymlaas.prepare.compression.network import Inputs, Network, to_graph
from tinymlaas.prepare.compression.source import SourceModel, Span, list_samples
from tinymlaas.prepare.quantise import mixed_graph
from tinymlaas.prepare.quantise.scales import quantise_graph, reroll_with_ranges

Ranges = Mapping[int, Span]


@dataclass(frozen=True)
class ModelWriter:
    """Writes compressed networks with the interface of `source`, calibrated on the samples
    `inputs`.
    """

    source: SourceModel
    inputs: Inputs

    def calibrate(self, network: Network) -> Ranges:
        """Return the minimum and maximum of each activation on the calibration samples."""
        graph, tensors = to_graph(network)
        tensor_ranges = float_run.find_ranges(
            graph, list_samples(self.inputs, range(len(self.inputs[0])))
        )
        spans = {value: tensor_ranges[x] for value, x in enumerate(tensors) if x in tensor_ranges}
        io_ranges = zip((*network.inputs, *network.outputs), self.source.io_ranges, strict=True)
        return spans | {value: span for value, span in io_ranges if span is not None}

    def build_graph(self, network: Network, ranges: Ranges) -> Graph:
        """Return the graph of `network` in int8, except for its `floats`."""
        graph, tensors = to_graph(network)
        spans = {tensors[value]: span for value, span in ranges.items()}
        if not network.floats:
            return quantise_graph(graph, spans, Activations.INT8)
        graph, spans = reroll_with_ranges(graph, spans)
        real = {tensors[value] for value in network.floats}
        types = {x: DType.FLOAT32 if x.outputs[0] in real else DType.INT8 for x in graph.operators}
        return mixed_graph.build_graph(graph, spans, types)

    def quantise(self, network: Network, ranges: Ranges) -> bytes:
        """Quantise `network` to int8 with the activation `ranges`, and return its TFLite file."""
        integers = self.build_graph(network, ranges)
        return to_tflite.write(integers, self.source.input_output_names, self.source.description)

    def convert_to_onnx(self, tflite: bytes) -> bytes:
        """Convert an int8 TFLite file to an ONNX file with QuantizeLinear and DequantizeLinear
        nodes.

        Raises:
            UnsupportedModel: an operator has no translation.
        """
        from tinymlaas.models.graph import to_onnx

        return to_onnx.write(
            to_float(from_tflite.read(tflite), activations=True)[0], self.source.input_output_names
        )
