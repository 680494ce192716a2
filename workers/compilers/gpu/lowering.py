"""Turns a model's file into a program of those layers that GPU kernels compute."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler import layers, pipeline
from tinymlaas.compiler.layers.features import FilterBankLayer
from tinymlaas.compiler.layers.float32 import ConvF32Layer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.compiler.switches import Switches
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.graph import Graph, Operator
from tinymlaas.models.graph.composites import expand_composite, is_composite, resize_whole_images
from tinymlaas.models.graph.loops import unroll_loops


def lower_model(model: bytes, model_format: ModelFormat, switches: Switches) -> Program:
    """Return a model's program, with simpler operators for those of ONNX that have no layer.

    Raises:
        UnsupportedModel: with one reason for each operator that cannot be lowered.
    """
    if model_format is ModelFormat.ONNX:
        graph = pipeline.to_decomposed_graph(model, switches)
    else:
        graph = pipeline.to_graph(model, model_format, switches)
    graph = unroll_loops(pipeline.unroll_while_loops(graph))
    operators = [part for operator in graph.operators for part in _expand_resize(operator)]
    if len(operators) > len(graph.operators):
        graph = Graph.of(graph.inputs, operators, graph.outputs)
    return pipeline.to_program(graph, switches).rewrite_steps(_generalise_layer)


def _expand_resize(operator: Operator) -> list[Operator]:
    """Blend whole images for a float RESIZE_BILINEAR, which would else be a loop over rows."""
    if operator.name != "RESIZE_BILINEAR" or not is_composite(operator):
        return [operator]
    return expand_composite(operator, resize_whole_images)


def _generalise_layer(step: Step) -> Step | None:
    """Return a step whose layer is a special case of another one with that other layer."""
    match layer := step.layer:
        case layers.ScatterLayer(size=size):
            first_input = layers.Region(0, counts=(size,), source_strides=(1,), target_strides=(1,))
            regions = (first_input, replace(layer.region, source=1))
            return replace(step, layer=layers.MoveLayer(size, layer.itemsize, regions))
        case FilterBankLayer(input_shape=(rows, depth), output_shape=(_, channels), bands=bands):
            weights = np.zeros((channels, depth), np.float32)
            distances = np.arange(depth) - bands.starts[:, None]
            weights[(distances >= 0) & (distances < bands.counts[:, None])] = bands.weights
            dense = ConvF32Layer(
                input_shape=(rows, 1, 1, depth),
                output_shape=(rows, 1, 1, channels),
                weights=weights[:, None, None],
                bias=np.zeros(channels, np.float32),
            )
            return replace(step, layer=dense)
    return None
