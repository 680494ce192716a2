from tflite import BuiltinOperator

from tinymlaas.models.graph import substitutes
from tinymlaas.models.graph.operators import OPERATORS


def test_every_operator_named_exists_in_the_schema():
    named = {
        *(name for name, each in OPERATORS.items() if each.types),
        *substitutes.BEFORE_FUSION,
        *substitutes.AFTER_FUSION,
        *substitutes.IN_FLOATS,
    }
    assert named <= {name for name in vars(BuiltinOperator) if name.isupper()}
