"""The pipeline that the built-in compilers share: turns a model's operators into one C module.

A model passes these modules in turn: `tflite_reader` or `onnx_reader` (a `graph` of operators) →
`operators` (`steps` of typed `layers` and `float_layers`) → `passes` (optimisations) → `assembly`.
That takes each layer's C from `kernel_calls` or `special_kernels`, which fill in the files of
`kernels/`, its offsets from `arena`, and the C file from `module_source`.
"""
