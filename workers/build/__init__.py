"""The stages of one build, from the inspected model to the signed module.

`candidate` and `build_stages` run a build, and `finishing` completes the winner. The packages are
the stages in order: `inspection`, `models`, `compiling`, `verification`, `evaluation`, `delivery`,
and later `updates`.
"""
