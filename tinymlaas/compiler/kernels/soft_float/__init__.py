"""Float layers in integer arithmetic, for cores without an FPU (ADR 62)."""
