"""Our compiler: turns a model's operators into one C module. See docs/compiler.md.

A model passes `read` → `lower` (to `layers`) → `passes` → `kernels` → `memory` → `emit`.
`build` runs the last three.
"""
