"""The compiler ``tvm``: the shared program, with Apache TVM for the operators that it lacks.

`generate` cuts these out (`model_parts`). Each part passes `onnx.operators` (simpler ONNX) →
`onnx_to_relax` or `tflite_to_relax` (TVM's graph) → `relax_fusion` (legalise, fold, fuse) →
`schedule` (faster loops) → `loop_lowering` (flat buffers) → `c_function` → `supplied_steps`.
These modules import TVM, so they are loaded only for a model that needs them.
"""
