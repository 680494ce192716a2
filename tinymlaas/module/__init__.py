"""Turns a compiler's C into a module that is built, verified and signed.

`toolchain` builds and links it, `verify` runs it beside a reference, and `signing` signs it.
The files here, and `exports`, define its formats: archive, device image and bill of materials.
It may use the packages from `data` down but `broker`.
"""
