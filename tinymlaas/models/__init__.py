"""Reads, validates and normalises model files of ONNX and TFLite.

`graph` holds a model's operators in the form that the quantiser and the compiler share.
`features` computes a model's front end, such as a spectrogram, in NumPy.
It may use `targets`, `sandbox`, `storage`, `system` and `contract`.
"""
