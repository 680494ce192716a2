"""Rewrites ONNX operators in terms of simpler ones, for the compiler, the quantiser and TVM.

`table` lists one rule for each operator. `models.onnx.graph_walk` calls a rule with a node, when
all shapes are known. The rule adds simpler nodes, or nothing to keep the node, and raises
`UnsupportedModel` if no correct code is possible. Formulas are those of the ONNX operator
documentation.

`rewriter` builds the new ONNX graph, in which a tensor is known by its name. A rewrite that adds
nothing leaves its node as it is. With `rewriter.for_tflite`, the graph is to become TFLite
operators, usually to be quantised.
"""
