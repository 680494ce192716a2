"""Reads an ONNX model into the `graph` of operators that TFLite models are read into.

`graph_walk` computes constants and finds all shapes. `reading` then calls a function of `table` for
each node, which adds operators to a `translation`.

An operator between DequantizeLinear and QuantizeLinear becomes one on int8. ONNX defines its result
by way of floats. Here it is TensorFlow Lite Micro's for the same scales, within one step of that.
"""
