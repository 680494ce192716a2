"""A kind of contract for import-linter, whose wildcards cannot match a part of a module's name."""

from __future__ import annotations

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, output


class NoTestFileIsImported(Contract):
    """No module imports a module whose name begins with `test_`."""

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:
        """Find the imports of test files."""
        test_files = (name for name in graph.modules if name.rpartition(".")[2].startswith("test_"))
        imports = sorted(
            f"{importer} -> {test_file}"
            for test_file in test_files
            for importer in graph.find_modules_that_directly_import(test_file)
        )
        return ContractCheck(kept=not imports, metadata={"imports": imports})

    def render_broken_contract(self, check: ContractCheck) -> None:
        """List those imports."""
        for line in check.metadata["imports"]:
            output.print_error(line)
