"""Reads an ONNX model into a `Graph`, for the compiler, the quantiser and format conversion.

`models.onnx.graph_walk` first folds constants and infers all shapes. `reading` then looks up each
node in `table` and calls its reader. A reader adds operators to the graph in `values.Values`, which
also tracks which tensor holds each ONNX value.

An operator between DequantizeLinear and QuantizeLinear becomes an int8 operator. ONNX defines its
result through float arithmetic. Here the result is that of TensorFlow Lite Micro for the same
scales, which is within one quantisation step of ONNX's. `early_rounding` does the same for
several operators between the two, where it can.

The graph may contain operators that TFLite lacks and our compiler has kernels for. A caller that
needs only TFLite operators uses `reading.translate`, in which `graph.expansion` replaces our own
operators. For both, `decompositions` rewrites composite nodes in simpler ones before they are read.

`values` holds the graph under construction, and knows each ONNX value by its name. A value may be
stored with permuted axes: entry i of an `order` is the ONNX axis that is stored as axis i. An
*affine* is the scale and zero point of a quantised tensor; None stands for a tensor without them.
"""
