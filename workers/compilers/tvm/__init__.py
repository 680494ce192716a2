"""The compiler ``tvm``: Apache TVM, for whole models or for the parts that ``native`` lacks.

A model or part (`model_parts`) passes `onnx_rewrites` (simpler ONNX) → `onnx_to_relax` or
`tflite_to_relax` (TVM's graph) → `relax_fusion` (legalise, fold, fuse) → `schedule` (faster loops)
→ `loop_lowering` (flat buffers) → `c_function` → `supplied_steps`.
TFLite's quantised operators enter TVM's graph through `integer_layers`.
These modules import TVM, so they are loaded only by a job that compiles with it.
"""
