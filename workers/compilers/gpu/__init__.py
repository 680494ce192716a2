"""The compiler ``gpu``: writes a model as kernels for CUDA and WebGPU.

`lowering` makes a program, `fusion` groups its steps, and `memory` places their tensors. `launches`
has `kernels` write one kernel for each group, in the `language` that both APIs share. `sources`
makes the module's files.
"""
