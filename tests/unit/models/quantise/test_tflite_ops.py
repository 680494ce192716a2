from tflite import BuiltinOperator

from tinymlaas.models.quantise import substitutes
from tinymlaas.models.quantise.operator_kinds import INT8_ONLY, INTEGER


def test_every_operator_named_exists_in_the_schema():
    named = {*INTEGER, *INT8_ONLY, *substitutes.BEFORE_FUSION, *substitutes.AFTER_FUSION}
    assert named <= {name for name in vars(BuiltinOperator) if name.isupper()}
