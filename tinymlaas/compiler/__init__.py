"""Our compiler: turns a model's operators into one C module (docs/design/native-compiler.md).

`tinymlaas.models.graph` reads the model's file. The graph then passes `lower` (to `layers`) →
`passes` → `kernels` → `memory` → `emit`.
`pipeline` is the entry point. It is not imported here, since many modules need only one stage.
It may use the formats of `module`, and the packages from `data` down but `broker`.
"""
