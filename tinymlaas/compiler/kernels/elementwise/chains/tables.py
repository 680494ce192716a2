"""Collects the constant arrays that a chain's kernel reads."""

from __future__ import annotations

from dataclasses import dataclass, field

from tinymlaas.compiler.kernels.common.code import Constant
from tinymlaas.models.arrays import Array


@dataclass(frozen=True)
class Table:
    """The C pointer `name` points to element `origin` of `constant`, so indices may be negative."""

    name: str
    constant: Constant
    origin: int

    @property
    def declaration(self) -> str:
        """The pointer, as a variable or parameter."""
        return f"const {self.constant.ctype} *const {self.name}"

    @property
    def address(self) -> str:
        """The pointer's value."""
        return f"{self.constant.name} + {self.origin}" if self.origin else self.constant.name


@dataclass
class Tables:
    """The tables of the C function `function`. A module holds equal arrays once."""

    function: str
    entries: list[Table] = field(default_factory=list)

    def add(self, data: Array, origin: int = 0, alignment: int = 4) -> str:
        """Return the name of the pointer to `data`, which is added unless it is there."""
        for table in self.entries:
            if table.constant.data is data:
                return table.name
        name = f"table{len(self.entries)}"
        constant = Constant(f"{self.function}_{name}", data, alignment=alignment)
        self.entries.append(Table(name, constant, origin))
        return name
