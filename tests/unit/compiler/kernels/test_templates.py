"""Each template of a kernel can be read alone, and its users can be found."""

from __future__ import annotations

import re
from functools import cache

from jinja2 import meta, nodes

from tinymlaas.compiler.kernels.common import templates
from tinymlaas.compiler.kernels.common.library import FOLDER

TEMPLATES = {str(path.relative_to(FOLDER)): path.read_text() for path in FOLDER.rglob("*.j2")}
_ENVIRONMENT = templates._environment()
# What `render_body` and `render_kernel` give to every template.
_FUNCTIONS = {"layer_function", "include", "constant", "shared"}
_DECLARATION = re.compile(r"^ {5}(\w+(?:, \w+)*):", re.MULTILINE)
_DIRECTIVE = re.compile(r"^%(-? *)(\w+)|\{%[-+]? *(\w+)", re.MULTILINE)
_BLOCKS = ("if", "for", "macro", "call", "filter", "with", "set")


@cache
def parse(text: str) -> nodes.Template:
    return _ENVIRONMENT.parse(text)


def find_inputs(text: str) -> set[str]:
    """Return the variables that a template reads, and nowhere defines."""
    tree = parse(text)
    defined = {each.name for each in tree.find_all(nodes.Name) if each.ctx == "store"}
    defined |= {each.name for each in tree.find_all(nodes.Macro)}
    defined |= {each.target for each in tree.find_all(nodes.Import)}
    for each in tree.find_all(nodes.FromImport):
        defined |= {name if isinstance(name, str) else name[1] for name in each.names}
    return meta.find_undeclared_variables(tree) - defined - _FUNCTIONS


def find_declared_inputs(text: str) -> set[str] | None:
    if not text.startswith("{# Inputs:"):
        return None
    header = text.partition("#}")[0]
    return {name for names in _DECLARATION.findall(header) for name in names.split(", ")}


def find_misindented_lines(text: str) -> list[int]:
    """Return the lines whose directive is not indented by two spaces for each open block."""
    blocks = parse(text).find_all(nodes.AssignBlock)
    lines_of_set_blocks = {each.lineno for each in blocks}
    wrong = []
    depth = 0
    for match in _DIRECTIVE.finditer(text):
        keyword = match[2] or match[3]
        line = text.count("\n", 0, match.start()) + 1
        depth -= keyword.startswith("end")
        own_depth = depth - (keyword in ("else", "elif"))
        if match[2] and match[1] != "- " * (own_depth == 0) and len(match[1]) != 1 + 2 * own_depth:
            wrong.append(line)
        depth += keyword in _BLOCKS and (keyword != "set" or line in lines_of_set_blocks)
    return wrong


def test_each_template_begins_with_its_inputs() -> None:
    wrong = {
        name: sorted(find_inputs(text))
        for name, text in TEMPLATES.items()
        if find_declared_inputs(text) != find_inputs(text)
    }
    assert wrong == {}, "list exactly these inputs, as docs/design/kernels.md shows"


def test_directives_are_indented() -> None:
    wrong = {name: find_misindented_lines(text) for name, text in TEMPLATES.items()}
    assert {name: lines for name, lines in wrong.items() if lines} == {}


def test_a_search_for_a_templates_name_finds_a_user() -> None:
    sources = [*(path.read_text() for path in FOLDER.rglob("*.py")), *TEMPLATES.values()]
    named = set(re.findall(r'"([\w/]+\.c\.j2)"', "".join(sources)))
    assert named == set(TEMPLATES)


def test_the_checks_notice_a_careless_template() -> None:
    text = "{# Inputs:\n     rows: a count\n#}\n% if rows\n% set n = columns\n% endif\n"
    assert find_declared_inputs(text) == {"rows"}
    assert find_inputs(text) == {"rows", "columns"}
    assert find_misindented_lines(text) == [5]
