"""An option with a wire type is checked in messages, and enters digests."""

import json

import pytest

from tests.support.scheduler.facts import _digest
from tests.unit.contract.evaluated_orders import messages, order
from tinymlaas.contract.job.client_messages import CompileRequested, JobEnded
from tinymlaas.contract.job.jobs import ModuleSettings
from tinymlaas.contract.wire import MalformedMessage, parse


def test_a_request_is_checked_by_the_options_reader() -> None:
    sent = CompileRequested(id="j", source="s", data=order(weights_section=".qspi")).to_json()
    assert json.loads(sent)["data"]["weights_section"] == ".qspi"
    with pytest.raises(MalformedMessage, match="weights_section: write a name"):
        parse(sent.replace(b".qspi", b"a))) int x; //"), CompileRequested)


def test_the_result_of_a_job_keeps_the_option() -> None:
    ended, _ = messages(order(weights_section=".qspi"))
    assert parse(ended.to_json(), JobEnded).data == ended.data


def test_each_value_has_its_own_action_digest() -> None:
    settings = (ModuleSettings(weights_section=name) for name in (None, ".a", ".b"))
    assert len({_digest(settings=each) for each in settings}) == 3
