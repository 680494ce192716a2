"""Lists the headers of TensorFlow Lite Micro (TFLM) that applications include, from 2019 on.

The export has them all, also those whose contents it lacks: many are included and never used.
"""

from __future__ import annotations


def _list_headers(folder: str, names: str) -> list[str]:
    return [f"{folder}/{name}.h" for name in names.split()]


# These were in experimental/ until TensorFlow 2.1.
_FIRST_MICRO = """
    compatibility debug_log debug_log_numbers kernels/all_ops_resolver kernels/micro_ops
    memory_helpers micro_allocator micro_error_reporter micro_interpreter micro_mutable_op_resolver
    micro_optional_debug_tools micro_utils simple_memory_allocator simple_tensor_allocator
    test_helpers testing/micro_test testing/test_utils
"""
_LATER_MICRO = """
    all_ops_resolver benchmarks/micro_benchmark compression cortex_m_generic/debug_log_callback
    fake_micro_context flatbuffer_utils hexdump micro_allocation_info micro_arena_constants
    micro_common micro_context micro_graph micro_interpreter_context micro_interpreter_graph
    micro_log micro_op_resolver micro_profiler micro_profiler_interface micro_resource_variable
    micro_string micro_time mock_micro_graph recording_micro_allocator recording_micro_interpreter
    recording_simple_memory_allocator span static_vector system_setup test_helper_custom_ops
    testing/micro_test_v2 testing/test_all_op_resolver tflite_bridge/flatbuffer_conversions_bridge
    tflite_bridge/micro_error_reporter tflite_bridge/op_resolver_bridge
"""
# TFLM took these into micro/ in the autumn of 2026, and removed the folders beside that.
_MOVED_INTO_MICRO = """
    builtin_op_data c/builtin_op_data c/c_api_types c/common flatbuffer_conversions
    kernels/op_macros kernels/padding kernels/tflite_kernel_util portable_type_to_tflitetype
    schema/schema_generated
"""
_ALLOCATORS = """
    ibuffer_allocator non_persistent_arena_buffer_allocator persistent_arena_buffer_allocator
    recording_single_arena_buffer_allocator single_arena_buffer_allocator
"""
_PLANNERS = """
    greedy_memory_planner linear_memory_planner memory_plan_struct memory_planner
    micro_memory_planner non_persistent_buffer_planner_shim
"""
_KERNELS = """
    activation_utils activations add batch_matmul circular_buffer comparisons conv decode_state
    decode_state_huffman decode_state_lut decode_state_prune decompress depthwise_conv dequantize
    dynamic_update_slice ethosu fully_connected hard_swish kernel_runner kernel_util leaky_relu
    logical logistic lstm_eval lstm_shared maximum_minimum micro_tensor_utils micro_utils mul neg
    pad pooling prelu quantize reduce reshape softmax squared_difference strided_slice sub svdf tanh
    transpose transpose_conv unidirectional_sequence_lstm
"""
_LITE = """
    array builtin_op_data builtin_ops c/builtin_op_data c/c_api_internal c/c_api_types c/common
    context_util core/api/error_reporter core/api/flatbuffer_conversions core/api/op_resolver
    core/api/profiler core/api/tensor_utils core/c/builtin_op_data core/c/c_api_types core/c/common
    core/macros kernels/kernel_util kernels/op_macros kernels/padding portable_type_to_tflitetype
    schema/schema_generated schema/schema_utils type_to_tflitetype version
"""
_INTERNAL = """
    common compatibility cppmath fixedpoint max min portable_tensor portable_tensor_utils
    quantization_util round runtime_shape strided_slice_logic tensor tensor_ctypes types
"""
_FRONT_END = """
    bits fft fft_util filterbank filterbank_util frontend frontend_util log_lut log_scale
    log_scale_util noise_reduction noise_reduction_util pcan_gain_control pcan_gain_control_util
    window window_util
"""

# The headers that the export replaces with one that forwards to its own interpreter.
INTERPRETER = (
    *_list_headers("tensorflow/lite", _LITE),
    *_list_headers("tensorflow/lite/experimental/micro", _FIRST_MICRO),
    *_list_headers("tensorflow/lite/kernels/internal", _INTERNAL),
    *_list_headers("tensorflow/lite/micro", _FIRST_MICRO + _LATER_MICRO + _MOVED_INTO_MICRO),
    *_list_headers("tensorflow/lite/micro/arena_allocator", _ALLOCATORS),
    *_list_headers("tensorflow/lite/micro/kernels", _KERNELS),
    *_list_headers("tensorflow/lite/micro/kernels/internal", _INTERNAL),
    *_list_headers("tensorflow/lite/micro/memory_planner", _PLANNERS),
    "tensorflow/core/public/version.h",
    # By these, sketches choose one of TFLM's packages for Arduino.
    "Arduino_TensorFlowLite.h",
    "Chirale_TensorFlowLite.h",
    "MicroTensorFlowLite.h",
    "TensorFlowLite.h",
    "TensorFlowLite_ESP32.h",
)
# Sketches that use the Arduino library EloquentTinyML include TFLM through one of these.
ELOQUENT_RUNTIMES = ("tflm_cortexm.h", "tflm_esp32.h")

# A project may have the originals of these without TFLM. Each maps to our substitute.
FALLBACKS = {
    **dict.fromkeys(
        _list_headers("tensorflow/lite/experimental/microfrontend/lib", _FRONT_END), "frontend.h"
    ),
    **dict.fromkeys(_list_headers("flatbuffers", "flatbuffers flexbuffers"), "all.h"),
    "third_party/flatbuffers/include/flatbuffers/flatbuffers.h": "all.h",
}
