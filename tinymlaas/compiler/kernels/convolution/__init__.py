"""CONV_2D and TRANSPOSE_CONV. `vector` and `small_cores` also do depthwise and dense layers."""
