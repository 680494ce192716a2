"""Computes int8 and int16 TFLite models with NumPy, bit for bit as TensorFlow Lite Micro does.

It is the reference where TFLM cannot be installed. So that it repeats no mistake of our compiler,
it has its own `reader` and `fixed_point` arithmetic, and imports nothing of tinymlaas but errors
and the type of arrays.

The rounding rules are those of TFLM's reference kernels (tensorflow/lite/micro/kernels and
tensorflow/lite/kernels/internal/reference). Factors are computed from scales in float64, as in the
oldest wheel that we take; earlier versions of TFLM rounded some to float32.

A `Multiplier` is a real factor in fixed point, and is called to apply it. Each `_prepare_...`
function checks an operator and returns its *kernel*, a function from the input arrays to the
result. A *saturator* adds the zero point of a tensor, and clamps to its range.
"""
