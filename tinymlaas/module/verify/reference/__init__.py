"""Computes a model's expected results: test inputs, and the reference runtimes' outputs.

`hints` infers from a model what its inputs look like, `random_inputs` generates such inputs, and
`search` and `sequences` keep those that reach new `decisions` and new `activity` inside the model.
`inner_tensors` are what a module's arena is compared with. `runners` opens the reference runtimes,
`rounding_tolerance` measures how far rounding alone moves an output, `float64` computes the outputs
almost without rounding, and `budget` says how many inputs a module is run on. What reads a model
runs in the sandbox, called through `jobs`.

A tensor is *traced* while each of its elements is a known multiple of one input element, plus a
constant.
"""
