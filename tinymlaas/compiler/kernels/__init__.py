"""The C kernels of the layers, by operator, each template beside the Python that fills it in.

`choice.table` lists the kernels of each layer. Folders without Python hold kernels that are only
templates. docs/design/kernels.md explains the terms, and the prefixes of C names.

The *budget* limits a kernel's scratch, which is its temporary RAM. Up to `free_bytes` do not
enlarge the arena, the module's working memory, and `max_bytes` is the hard limit. `traits.tiled`
says that loops may be tiled and unrolled; it is off if the objective is flash. A `draft` is the
`KernelBuilder` of a layer, which writes its constants and its requantisation. A layer is *uniform*
if all its channels have the same multiplier and shift.
"""
