"""Examples of a model, a compiler and a board, as the scheduler sees them."""

from tinymlaas.contract.device import CapabilityClass, Core, MemoryKind, MemoryRegion
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.models.model import ModelFormat, ModelSummary, OperatorUse
from tinymlaas.contract.module.abilities import Abilities
from tinymlaas.contract.module.compiler import CompilerDescription, OperatorSupport
from tinymlaas.contract.results.quantisation import OutputError, QuantisationReport
from tinymlaas.contract.tensors import DType
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate

FLASH = MemoryRegion(name="flash", kind=MemoryKind.FLASH, origin=0, length=1000)
RAM = MemoryRegion(name="ram", kind=MemoryKind.RAM, origin=0x2000_0000, length=1000)
BOARD = CapabilityClass(core=Core.CORTEX_M4, memory=(FLASH, RAM))


def summary_of(**facts: object) -> ModelSummary:
    """Return the summary of an ONNX model of float32 that has nothing but `facts`."""
    empty = ModelSummary(
        digest="d" * 64,
        format=ModelFormat.ONNX,
        opset=17,
        inputs=(),
        outputs=(),
        operators=(),
        dtype=DType.FLOAT32,
        macs=0,
        weight_bytes=0,
        parameters=0,
        estimated_flash_bytes=0,
        estimated_ram_bytes=0,
    )
    return ModelSummary(**dict(empty) | facts)


def summary(weight_bytes: int = 10, **operators: DType) -> ModelSummary:
    uses = tuple(
        OperatorUse(name=name, dtype=dtype, indices=(index,))
        for index, (name, dtype) in enumerate(operators.items())
    )
    return summary_of(operators=uses, weight_bytes=weight_bytes)


def inspection(facts: ModelSummary) -> Inspection:
    return Inspection(source_digest="a" * 64, static_digest=facts.digest, summary=facts)


_ABILITIES = {
    "native": Abilities(
        features=True,
        streams=True,
        state=True,
        ram_limit=True,
        packed_weights=True,
        drops_weights=True,
        sizes_compression=True,
        spare_kernels={"tvm": "portable"},
        quick=True,
    ),
    "tflm": Abilities(source_kernels=("source",)),
}


def compiler(name: str = "cc", **changes: object) -> CompilerDescription:
    support = OperatorSupport(
        format=ModelFormat.ONNX, dtype=DType.FLOAT32, operators=("Relu", "Add")
    )
    whole = CompilerDescription(
        name=name, version="1", build="b", cores=(Core.CORTEX_M4,), operators=(support,)
    )
    return whole.model_copy(update={"abilities": _ABILITIES.get(name)} | changes)


def quantisation(*errors: float) -> QuantisationReport:
    return QuantisationReport(
        source="onnx",
        activations="int8",
        samples=1,
        inputs=(),
        outputs=(),
        float_bytes=1,
        quantised_bytes=1,
        float_accuracy=None,
        quantised_accuracy=None,
        errors=tuple(
            OutputError(
                name="y", range=1.0, max_error=error, mean_error=0, rms_error=0, sqnr_db=None
            )
            for error in errors
        ),
        float_reference="r",
        quantised_reference="r",
        converter="c",
    )


def _digest(**changes: object) -> str:
    facts = summary(Relu=DType.FLOAT32)
    described = changes.pop("compiler", compiler())
    kernels, options = changes.pop("kernels", "generated"), changes.pop("options", {"opt": "1"})
    found = changes.pop("inspection", inspection(facts))
    whole = {"name": "net", "target": BOARD, "shapes": {"x": (1, 2)}, "service": "s"} | changes
    return make_job(Candidate(described, kernels, options), found, **whole).action_digest
