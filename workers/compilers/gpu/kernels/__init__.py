"""Writes the GPU kernel of each group of steps; `table` says which function does that.

In every file, `k` is the builder of the kernel, and `x` a layer's input.
"""
