"""Two kinds of contract that import-linter lacks."""

from __future__ import annotations

from typing import cast

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, fields, output


class _ForbiddenImports(Contract):
    """A contract that is broken by single imports."""

    def render_broken_contract(self, check: ContractCheck) -> None:
        """List those imports."""
        for line in check.metadata["imports"]:
            output.print_error(line)


class NoTestFileIsImported(_ForbiddenImports):
    """No module imports a module whose name begins with `test_`, which no wildcard can match."""

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:
        """Find the imports of test files."""
        test_files = (name for name in graph.modules if name.rpartition(".")[2].startswith("test_"))
        imports = sorted(
            f"{importer} -> {test_file}"
            for test_file in test_files
            for importer in graph.find_modules_that_directly_import(test_file)
        )
        return ContractCheck(kept=not imports, metadata={"imports": imports})


class NestedLayers(_ForbiddenImports):
    """Like the contract `layers`, but one part may lie inside another.

    A module belongs to the innermost part that holds it. It may import its own part, and the parts
    on lower lines.
    """

    container = fields.StringField()
    layers = fields.ListField(subfield=fields.StringField())
    ignore_imports = fields.ListField(subfield=fields.StringField())

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:
        """Find the imports that point upward or sideways, and the parts that do not exist."""
        depths = {
            f"{self.container}.{name.strip()}": depth
            for depth, layer in enumerate(cast(list[str], self.layers))
            for name in layer.split("|")
        }
        parts = {
            module: max(holders, key=len)
            for module in graph.modules
            if (holders := [part for part in depths if f"{module}.".startswith(f"{part}.")])
        }
        imports = {
            f"{importer} -> {imported}"
            for importer, part in parts.items()
            for imported in graph.find_modules_directly_imported_by(importer)
            if parts.get(imported, part) != part and depths[parts[imported]] <= depths[part]
        }
        faults = sorted(imports - set(cast(list[str], self.ignore_imports)))
        faults += [f"{part} does not exist" for part in depths if part not in graph.modules]
        return ContractCheck(kept=not faults, metadata={"imports": faults})
