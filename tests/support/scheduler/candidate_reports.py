"""Reports of candidates with each outcome."""

from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
)

VERIFIED, BUILT = CandidateStatus.VERIFIED, CandidateStatus.BUILT
REJECTED, FAILED = CandidateStatus.REJECTED, CandidateStatus.FAILED


def report(
    status: CandidateStatus = VERIFIED,
    instructions: int | None = None,
    flash: int | None = None,
    ram: int | None = None,
    compiler: str = "cc",
    reasons: tuple[str, ...] = (),
) -> CandidateReport:
    return CandidateReport(
        compiler=compiler,
        kernels="generated",
        status=status,
        reasons=reasons,
        action_digest="a" * 64,
        instructions=instructions,
        flash_bytes=flash,
        ram_bytes=ram,
    )
