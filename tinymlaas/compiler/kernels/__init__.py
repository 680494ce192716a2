"""The C kernels of the layers, by operator, each template beside the Python that fills it in.

`choice.table` lists the kernels of each layer. Folders without Python hold kernels that are only
templates. docs/kernels.md explains the terms, and the prefixes of C names.
"""
