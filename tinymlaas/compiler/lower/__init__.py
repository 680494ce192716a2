"""Lowers the operators of a graph to layers.

`lowering` calls the functions in `table`, `float32` and `own_operators`.
To add one, see docs/design/add-an-operator.md.
"""
