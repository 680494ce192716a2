"""The tables of options that tests write into TFLite files, named as in the schema."""

from dataclasses import make_dataclass


def _table(name: str, *fields: str) -> type:
    return make_dataclass(name, [(field, object, 0) for field in fields], frozen=True)


_FUSED = "fused_activation_function"
_WINDOW = ("padding", "stride_w", "stride_h")
_DILATION = ("dilation_w_factor", "dilation_h_factor")

Conv2DOptions = _table("Conv2DOptions", *_WINDOW, *_DILATION, _FUSED, "quantized_bias_type")
DepthwiseConv2DOptions = _table(
    "DepthwiseConv2DOptions", *_WINDOW, "depth_multiplier", *_DILATION, _FUSED
)
TransposeConvOptions = _table("TransposeConvOptions", *_WINDOW, _FUSED)
FullyConnectedOptions = _table(
    "FullyConnectedOptions",
    _FUSED,
    "weights_format",
    "keep_num_dims",
    "quantized_bias_type",
    "asymmetric_quantize_inputs",
)
Pool2DOptions = _table("Pool2DOptions", *_WINDOW, "filter_width", "filter_height", _FUSED)
BatchMatMulOptions = _table("BatchMatMulOptions", "adj_x", "adj_y")
SoftmaxOptions = _table("SoftmaxOptions", "beta")
AddOptions = _table("AddOptions", _FUSED, "pot_scale_int16")
SubOptions = _table("SubOptions", _FUSED, "pot_scale_int16")
MulOptions = _table("MulOptions", _FUSED)
ConcatenationOptions = _table("ConcatenationOptions", "axis", _FUSED)
ReducerOptions = _table("ReducerOptions", "keep_dims")
SplitOptions = _table("SplitOptions", "num_splits")
StridedSliceOptions = _table(
    "StridedSliceOptions",
    "begin_mask",
    "end_mask",
    "ellipsis_mask",
    "new_axis_mask",
    "shrink_axis_mask",
    "offset",
)
LeakyReluOptions = _table("LeakyReluOptions", "alpha")
ResizeBilinearOptions = _table("ResizeBilinearOptions", "align_corners", "half_pixel_centers")
ResizeNearestNeighborOptions = _table(
    "ResizeNearestNeighborOptions", "align_corners", "half_pixel_centers"
)
PackOptions = _table("PackOptions", "values_count", "axis")
UnpackOptions = _table("UnpackOptions", "num", "axis")
SVDFOptions = _table("SVDFOptions", "rank", _FUSED)
UnidirectionalSequenceLSTMOptions = _table(
    "UnidirectionalSequenceLSTMOptions", _FUSED, "cell_clip", "proj_clip", "time_major"
)
CallOnceOptions = _table("CallOnceOptions", "init_subgraph_index")
VarHandleOptions = _table("VarHandleOptions", "container", "shared_name")
DivOptions = _table("DivOptions", _FUSED)
GeluOptions = _table("GeluOptions", "approximate")
WhileOptions = _table("WhileOptions", "cond_subgraph_index", "body_subgraph_index")
GatherOptions = _table("GatherOptions", "axis")
