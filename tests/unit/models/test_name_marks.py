"""The names of classes and tensors that travel in a model's file and in a module's archive."""

from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models import class_names, user_names
from tinymlaas.models.class_names import UserClassNames
from tinymlaas.module.record import class_names_of

LABEL = TensorSpec(name="label", shape=(1,), dtype=DType.INT64)
SCORES = TensorSpec(name="scores", shape=(1, 2), dtype=DType.FLOAT32)


def test_a_models_own_class_numbers_survive_beside_the_users_names():
    names = UserClassNames.from_names(["ok", "worn"], ["1", "3"])
    in_file = class_names.read_embedded(b"\0%b\0" % class_names.encode_names(names).encode())
    record = ModuleRecord(classes=names, own_classes=class_names.find_own_names(names))
    for found in (in_file, class_names_of(record)):
        assert found == ("ok", "worn")
        assert class_names.index_by_output(found, SCORES) == ("ok", "worn")
        assert class_names.index_by_output(found, LABEL) == ["0", "ok", "2", "worn"]
        assert class_names.display_names(found, [LABEL, SCORES], [1, 3]) == {1: "ok", 3: "worn"}


def test_the_users_names_for_tensors_may_be_any_text():
    names = {"linear_1": 'a "b" }\n', "input.1": "Größe"}
    assert user_names.read_embedded(b"\0%b\0" % user_names.encode_names(names).encode()) == names


def test_a_tensor_with_two_names_or_none_gets_no_name():
    pairs = [("a", "low"), ("b", "one"), ("b", "two"), ("c", "")]
    assert user_names.pair_names(pairs) == {"a": "low"}
