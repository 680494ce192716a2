"""Pools of int8 and int16 as calls of the kernel library."""

from __future__ import annotations

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.cmsis_call import (
    CmsisCall,
    dims_structs,
    params_struct,
    tile_of,
)
from tinymlaas.compiler.kernels.common.code import KernelCode, braces, library_call
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.int16 import INT16_IN_AND_OUT
from tinymlaas.compiler.kernels.common.updatable import const_qualifiers


def pool_s8(layer: layers.PoolLayer, prefix: str, *, updatable: bool = False) -> CmsisCall:
    """Return `layer` as a call of ``arm_avgpool_s8`` or ``arm_max_pool_s8``."""
    call = {"average": "arm_avgpool_s8", "max": "arm_max_pool_s8"}[layer.kind]
    return CmsisCall(
        prefix,
        call,
        params_struct(
            "pool", layer, tile_of(layer.stride), tile_of(layer.padding), updatable=updatable
        ),
        dims_structs(
            input=layer.input_shape, filter=(1, *layer.window, 1), output=layer.output_shape
        ),
        f"{call}(&ctx, &params, &input, in, &filter, &output, out);",
    )


def pool_s16(layer: layers.PoolS16Layer, prefix: str, context: KernelContext) -> KernelCode:
    """Return `layer` as a call of ``nn_pool_s16``."""
    pool = layer.pool
    shape = (*pool.input_shape, *pool.output_shape[1:3], *pool.window)
    numbers = (*shape, *pool.stride, *pool.padding[:2], pool.activation_min, pool.activation_max)
    body = [
        f"{const_qualifiers(context.updatable)} nn_pool_s16_shape shape = {braces(*numbers)};",
        f"nn_pool_s16(&shape, {int(pool.kind == 'max')}, {INT16_IN_AND_OUT});",
    ]
    return library_call(prefix, "nn_pool_s16", body)
