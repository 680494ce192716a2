"""A model that keeps state between its runs."""

from tests.support.compiler.operators.options import AddOptions, VarHandleOptions
from tests.support.compiler.operators.schema import Model, Op, T


def tally() -> bytes:
    """A TFLite model that gives the sum of all its inputs so far."""
    model, row = Model(), T((1, 3), "int8", 1.0, 0)
    source, handle = model.input(row), model.add(T((), "resource"))
    model.operators.append(Op("VAR_HANDLE", (), (handle,), VarHandleOptions("", "sum")))
    before = model.op("READ_VARIABLE", (handle,), row)
    total = model.op("ADD", (before, source), row, AddOptions(0, False))
    model.operators.append(Op("ASSIGN_VARIABLE", (handle, total), ()))
    model.outputs.append(total)
    return model.to_bytes()
