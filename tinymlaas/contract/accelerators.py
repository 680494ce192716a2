"""Lists the supported accelerators (NPUs, GPUs and FPGAs), and the built-in compiler for each."""

from __future__ import annotations

ETHOS_U = (
    *(f"ethos-u55-{macs}" for macs in (32, 64, 128, 256)),
    *(f"ethos-u65-{macs}" for macs in (256, 512)),
    *(f"ethos-u85-{macs}" for macs in (128, 256, 512, 1024, 2048)),
)
GPU = "gpu"
FPGA = "fpga"
K230_KPU = "k230-kpu"
XCORE_VPU = "xcore-vpu"
NPUS = (*ETHOS_U, K230_KPU, XCORE_VPU)
COMPILER_OF = {
    **dict.fromkeys(ETHOS_U, "ethos-u"),
    **{GPU: "gpu", FPGA: "fpga", K230_KPU: "nncase", XCORE_VPU: "xmos"},
}
"""The built-in compiler for each accelerator; its pool and its pip extra have the same name."""
GPU_STAND_IN = "the CPU"
"""The `machine` of a GPU module whose kernels ran as C."""
LIMIT_ADVICE = {GPU: "a GPU has fewer operators and types than a CPU: try --board host"}
"""By accelerator, the last reason for which a model is refused that its kernels cannot compute."""
