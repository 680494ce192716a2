"""Verifies flatbuffers: reading a verified file by its schema never leaves the file.

Written from the FlatBuffers internals document (https://flatbuffers.dev/internals/). Accessors that
are generated from a schema check nothing: in Python they raise `struct.error` or return nonsense,
in C++ they read outside the buffer. So no untrusted file may be accessed before it has passed here.

A table begins with the 4-byte distance back to its *vtable*. A vtable has two 16-bit sizes, its own
and the table's, and then a 16-bit offset into the table for each *slot* (field); 0 means absent. So
the entry of slot n is at byte 4 + 2 n.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from dataclasses import dataclass

from tinymlaas.contract.errors import InvalidModel
from tinymlaas.models.model_limits import DEFAULT_LIMITS, ModelLimits

MAX_DEPTH = 64


@dataclass(frozen=True)
class Field:
    """One slot of a table's vtable.

    `kind` is ``scalar``, ``string``, ``vector`` (of scalars), ``table``, ``tables`` (a vector of
    them) or ``union``; `width` is the bytes of the scalar or element; `table` names the table, for
    a union the union, whose type byte is in the slot before.
    """

    slot: int
    kind: str
    width: int = 0
    table: str = ""


@dataclass(frozen=True)
class Schema:
    """Tables by name, and for each union the table of each type code."""

    tables: Mapping[str, tuple[Field, ...]]
    unions: Mapping[str, Mapping[int, str]]


def verify(data: bytes, schema: Schema, root: str, limits: ModelLimits = DEFAULT_LIMITS) -> None:
    """Verify that `data` is a well-formed flatbuffer of root table `root`.

    Checked: every offset, vtable, vector length, string terminator and union value reachable by
    the schema lies inside `data` and is aligned; nesting and the amount of work are bounded.

    Raises:
        InvalidModel: it is not, with the byte position of the first fault.
    """
    verifier = _Verifier(data, schema, limits)
    verifier.check_table(root, verifier.follow_offset(0), 0)


def root_vector_length(data: bytes, slot: int) -> int:
    """Return the length of the vector in `slot` of the root table of verified `data`, 0 if absent.

    For slots that the generated accessors do not know yet.
    """
    (root,) = struct.unpack_from("<I", data, 0)
    vtable = root - struct.unpack_from("<i", data, root)[0]
    if 4 + 2 * slot + 2 > struct.unpack_from("<H", data, vtable)[0]:
        return 0
    (field_offset,) = struct.unpack_from("<H", data, vtable + 4 + 2 * slot)
    if field_offset == 0:
        return 0
    vector = root + field_offset + struct.unpack_from("<I", data, root + field_offset)[0]
    return int(struct.unpack_from("<I", data, vector)[0])


class _Verifier:
    """Follows the offsets of one file. A `position` is a byte offset from its start."""

    def __init__(self, data: bytes, schema: Schema, limits: ModelLimits) -> None:
        self.data = data
        self.schema = schema
        # How many more tables and vector elements may be visited.
        self.left = limits.visited
        self.seen: set[tuple[str, int]] = set()

    def error(self, position: int, problem: str) -> InvalidModel:
        return InvalidModel(
            f"damaged or truncated flatbuffer: {problem} at byte {position}; copy or export the "
            "model again"
        )

    def check_bounds(self, position: int, count: int, align: int, subject: str) -> None:
        if position < 0 or position + count > len(self.data):
            raise self.error(position, f"{subject} points outside the file")
        if position % align:
            raise self.error(position, f"{subject} is misaligned")

    def charge_budget(self, count: int, position: int) -> None:
        self.left -= count
        if self.left < 0:
            raise self.error(position, "too many tables")

    def read_uint32(self, position: int, subject: str) -> int:
        self.check_bounds(position, 4, 4, subject)
        return int(struct.unpack_from("<I", self.data, position)[0])

    def follow_offset(self, position: int) -> int:
        """Follow the forward offset stored at `position`."""
        distance = self.read_uint32(position, "offset")
        if distance == 0:
            raise self.error(position, "offset is zero")
        return position + distance

    def read_vtable(self, position: int) -> tuple[int, int, int]:
        """Return (vtable position, vtable bytes, table bytes) of the table at `position`."""
        self.check_bounds(position, 4, 4, "table")
        start = position - struct.unpack_from("<i", self.data, position)[0]
        self.check_bounds(start, 4, 2, "vtable")
        vtable_bytes, table_bytes = struct.unpack_from("<HH", self.data, start)
        if vtable_bytes < 4 or vtable_bytes % 2 or table_bytes < 4:
            raise self.error(start, "vtable is malformed")
        self.check_bounds(start, vtable_bytes, 2, "vtable")
        self.check_bounds(position, table_bytes, 4, "table")
        return start, vtable_bytes, table_bytes

    def check_table(self, name: str, position: int, depth: int) -> None:
        """Check the table of type `name` at `position`, and all that its fields refer to."""
        if (name, position) in self.seen:
            return
        self.seen.add((name, position))
        self.charge_budget(1, position)
        if depth > MAX_DEPTH:
            raise self.error(position, "tables are nested too deep")
        start, vtable_bytes, table_bytes = self.read_vtable(position)
        present: dict[int, int] = {}
        for field in self.schema.tables[name]:
            entry = 4 + 2 * field.slot
            if entry + 2 > vtable_bytes:
                continue
            field_offset = struct.unpack_from("<H", self.data, start + entry)[0]
            if field_offset == 0:
                continue
            width = field.width if field.kind == "scalar" else 4
            if field_offset < 4 or field_offset + width > table_bytes:
                raise self.error(
                    start + entry, f"field {field.slot} of {name} is outside its table"
                )
            self.check_bounds(
                position + field_offset, width, width, f"field {field.slot} of {name}"
            )
            present[field.slot] = position + field_offset
            self.check_field(field, present, depth)

    def check_field(self, field: Field, present: Mapping[int, int], depth: int) -> None:
        """Check what `field` refers to. `present` has the positions of the table's slots so far."""
        position = present[field.slot]
        match field.kind:
            case "scalar":
                return
            case "string":
                self.check_string(self.follow_offset(position))
            case "vector":
                self.check_vector(self.follow_offset(position), field.width)
            case "table":
                self.check_table(field.table, self.follow_offset(position), depth + 1)
            case "tables":
                first, length = self.check_vector(self.follow_offset(position), 4)
                self.charge_budget(length, first)
                for index in range(length):
                    self.check_table(field.table, self.follow_offset(first + 4 * index), depth + 1)
            case "union":
                self.check_union(field, present, depth)

    def check_union(self, field: Field, present: Mapping[int, int], depth: int) -> None:
        """Check a union's table, if the schema knows the type code in the slot before it."""
        code_at = present.get(field.slot - 1)
        code = 0 if code_at is None else self.data[code_at]
        table = self.schema.unions[field.table].get(code)
        if table is not None:
            self.check_table(table, self.follow_offset(present[field.slot]), depth + 1)

    def check_vector(self, position: int, width: int) -> tuple[int, int]:
        """Check the vector at `position`; return (position of its first element, length).

        Like FlatBuffers' own verifier, this aligns only the length: some writers put 8-byte
        elements at multiples of 4.
        """
        length = self.read_uint32(position, "vector")
        self.check_bounds(position + 4, length * width, 1, "vector")
        return position + 4, length

    def check_string(self, position: int) -> None:
        first, length = self.check_vector(position, 1)
        self.check_bounds(first + length, 1, 1, "string")
        if self.data[first + length] != 0:
            raise self.error(first, "string has no terminator")
