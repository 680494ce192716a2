"""Estimates the flash and RAM that a model needs, before it is compiled.

The figures give the order of magnitude ("a 3 MB model for a 256 kB board"). Whether a module fits
is decided by linking it.

flash = weights + `RUNTIME_BYTES` + `BYTES_PER_OPERATOR` × operators. The constants are rounded from
modules of generated C, linked for Cortex-M4: 2.7 kB of code for 8 operators with one softmax, 2.7
kB for 10 dense layers, 4.4 kB for 13 operators with 9 convolutions.

RAM = the largest sum of live activations + `STACK_BYTES`. Operators run in the model's order. A
tensor lives from the operator that writes it to the last one that reads it; inputs live from the
start, outputs to the end. Operators that only rename their input (reshape) need no memory. Neither
do elementwise ones (relu) that are the only reader of their input, as compilers fuse them.

`fused_ram` is for compilers that also fuse element-wise operators with two operands (a residual sum
into the convolution before it), and overwrite an operand that is no longer needed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

RUNTIME_BYTES = 2048
BYTES_PER_OPERATOR = 192
STACK_BYTES = 256


@dataclass(frozen=True)
class TensorUse:
    """The activations that one operator reads and writes, by name.

    `renames`: the result is the first input under another name or shape. `elementwise`: the result
    can overwrite the first input. `joins`: it is computed element by element from two operands.
    """

    reads: tuple[str, ...]
    writes: tuple[str, ...]
    renames: bool = False
    elementwise: bool = False
    joins: bool = False


def estimated_flash(weight_bytes: int, operators: int) -> int:
    """Return the estimated flash in bytes; the module's docstring has the formula."""
    return weight_bytes + RUNTIME_BYTES + BYTES_PER_OPERATOR * operators


def estimated_ram(
    steps: Sequence[TensorUse],
    inputs: Sequence[str],
    outputs: Sequence[str],
    nbytes: Mapping[str, int],
) -> int:
    """Return the estimated RAM in bytes; the module's docstring has the formula.

    Tensors that are missing from `nbytes` (constants, or of unknown size) count as 0.
    """
    return _peak_live_bytes(steps, inputs, outputs, nbytes, _owners(steps, (*inputs, *outputs)))


def fused_ram(
    steps: Sequence[TensorUse],
    inputs: Sequence[str],
    outputs: Sequence[str],
    nbytes: Mapping[str, int],
) -> int:
    """Return the estimated RAM in bytes if all element-wise operators are fused.

    `nbytes` are the sizes of values as stored between operators.
    """
    shared = _BufferSharing(steps, (*inputs, *outputs), nbytes)
    return _peak_live_bytes(steps, inputs, outputs, nbytes, shared.buffer_owners())


def _peak_live_bytes(
    steps: Sequence[TensorUse],
    inputs: Sequence[str],
    outputs: Sequence[str],
    nbytes: Mapping[str, int],
    owners: Mapping[str, str],
) -> int:
    """Return the most bytes that are live at one step, plus the stack.

    `owners` maps each tensor without memory of its own to the tensor whose memory it uses.
    """
    first = {owners.get(name, name): 0 for name in inputs}
    last = dict(first)
    for time, step in enumerate(steps):
        for name in (*step.reads, *step.writes):
            owner = owners.get(name, name)
            first.setdefault(owner, time)
            last[owner] = time
    for name in outputs:
        owner = owners.get(name, name)
        first.setdefault(owner, 0)
        last[owner] = len(steps)
    # Add each buffer's size at its first step, and subtract it after its last. The running sum is
    # the number of live bytes.
    change = [0] * (len(steps) + 2)
    for name, first_step in first.items():
        change[first_step] += nbytes.get(name, 0)
        change[last[name] + 1] -= nbytes.get(name, 0)
    peak = live = 0
    for delta in change:
        live += delta
        peak = max(peak, live)
    return peak + STACK_BYTES


def _owners(steps: Sequence[TensorUse], io_tensors: Sequence[str]) -> dict[str, str]:
    """Map each result without memory of its own to the tensor whose memory it uses.

    `io_tensors` are tensors that must not be overwritten: inputs and outputs of the model.
    """
    readers = Counter(name for step in steps for name in set(step.reads))
    root: dict[str, str] = {}
    for step in steps:
        if not step.reads:
            continue
        source = step.reads[0]
        fused = step.elementwise and readers[source] == 1 and source not in io_tensors
        if step.renames or fused:
            root.update((name, root.get(source, source)) for name in step.writes)
    return root


class _BufferSharing:
    """Finds values that share memory if element-wise operators are fused with the one before."""

    def __init__(
        self, steps: Sequence[TensorUse], io_tensors: Sequence[str], nbytes: Mapping[str, int]
    ) -> None:
        self._kept = frozenset(io_tensors)
        self._nbytes = nbytes
        self._readers = Counter(name for step in steps for name in set(step.reads))
        self._written_at = {name: time for time, step in enumerate(steps) for name in step.writes}
        self._last_read_at = {name: time for time, step in enumerate(steps) for name in step.reads}
        # A union-find forest: following the parents of a tensor leads to the owner of its buffer.
        self._parent: dict[str, str] = {}
        for time, step in enumerate(steps):
            operands = [name for name in dict.fromkeys(step.reads) if name in nbytes]
            if operands and step.renames:
                for name in step.writes:
                    self._merge_buffers(name, operands[0])
            elif operands and (step.elementwise or step.joins) and len(step.writes) == 1:
                self._share_with_operands(step.writes[0], operands, time)

    def buffer_owners(self) -> dict[str, str]:
        """Map each tensor that has no buffer of its own to the tensor whose buffer it shares."""
        return {name: self._find_buffer_owner(name) for name in self._parent}

    def _share_with_operands(self, result: str, operands: Sequence[str], time: int) -> None:
        """Let an element-wise operator's `result` share a buffer with its operands where that is
        safe.

        The operand computed last qualifies if it has no other reader, and the other operand if it
        is not needed afterwards.
        """
        latest = max(operands, key=lambda name: self._written_at.get(name, -1))
        for name in sorted(operands, key=lambda name: name != latest):
            is_free = (
                self._readers[name] == 1 if name == latest else self._is_dead_after(name, time)
            )
            has_same_size = self._nbytes[name] == self._nbytes.get(result)
            if is_free and has_same_size and name not in self._kept:
                self._merge_buffers(result, name)

    def _is_dead_after(self, name: str, time: int) -> bool:
        return self._last_read_at.get(self._find_buffer_owner(name), -1) <= time

    def _merge_buffers(self, name: str, other: str) -> None:
        merged_owner = self._find_buffer_owner(name)
        root = self._find_buffer_owner(other)
        if merged_owner != root:
            self._parent[merged_owner] = root
            self._last_read_at[root] = max(
                self._last_read_at.get(merged_owner, -1), self._last_read_at.get(root, -1)
            )

    def _find_buffer_owner(self, name: str) -> str:
        while name in self._parent:
            name = self._parent[name]
        return name
