"""The routes that say what the farm offers; any token may read them."""

from __future__ import annotations

from http import HTTPStatus
from typing import Annotated, Any

from fastapi import Query, Response
from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.device import Core, DeviceProfile
from tinymlaas.contract.errors import InvalidBoard, UnknownBoard
from tinymlaas.contract.job.queue_messages import FarmCompilers
from tinymlaas.contract.requests.options import Options
from tinymlaas.farm.web.api.errors import HttpError
from tinymlaas.farm.web.api.grant import Grant
from tinymlaas.farm.web.api.routing import Call, as_json, make_router, media_type_arguments
from tinymlaas.farm.web.api.spelling import respell
from tinymlaas.module.exports.systems import EXPORT_FORMATS
from tinymlaas.system.settings import KEYRING_VARIABLE
from tinymlaas.targets import catalog
from tinymlaas.targets.catalog import BoardList
from tinymlaas.targets.overrides import Overrides

LINES = "application/jsonl"
MAX_BOARD_CHARACTERS = 64
router = make_router(None)


class ExportFormat(Model):
    """A build system that modules are exported for, and the cores that it builds for."""

    system: str
    cores: tuple[Core, ...]


class ExportFormats(Model):
    """The build systems that modules are exported for."""

    exports: tuple[ExportFormat, ...]


class FoundBoards(BoardList):
    """Boards. `notes` say what a name was taken as and what was assumed, or why it is no board."""

    notes: tuple[str, ...] = omittable(())


def _text_field(description: str) -> Any:
    return Field("", max_length=MAX_BOARD_CHARACTERS, description=description)


class _BoardQuery(Model):
    board: str = _text_field(
        "A board, part number or core. Only the profile that a job would use for it is returned."
    )
    clock: str = _text_field("The job's `clock`, such as 80MHz.")
    flash_size: str = _text_field("The job's `flash_size`, such as 512k.")
    ram_size: str = _text_field("The job's `ram_size`, such as 128k.")


@router.get("/v1/boards", response_model=FoundBoards)
def list_boards(call: Call, query: Annotated[_BoardQuery, Query()]) -> Response:
    """List the boards that the farm knows by name, or the one that a job's `board` would mean.

    If `board` means none, the list is empty and `notes` say why.
    """
    if not query.board:
        return as_json(FoundBoards(boards=tuple(catalog.all_boards())))
    overrides = Overrides.of(Options(**query.model_dump(exclude_defaults=True)))
    try:
        board_match = catalog.find_by_name(query.board, overrides)
    except (UnknownBoard, InvalidBoard) as error:
        return as_json(FoundBoards(boards=(), notes=respell(error.reasons, call.headers)))
    return as_json(
        FoundBoards(boards=(board_match.profile,), notes=respell(board_match.remarks, call.headers))
    )


@router.get("/v1/boards/{name}", response_model=DeviceProfile)
def get_board(name: str) -> Response:
    """Show a board's profile."""
    try:
        return as_json(catalog.find_by_name(name).profile)
    except UnknownBoard as error:
        raise HttpError(HTTPStatus.NOT_FOUND, *error.reasons) from None


@router.get("/v1/compilers", response_model=FarmCompilers)
def list_compilers(call: Call) -> Response:
    """List the farm's compilers, each with its pool and the number of its workers."""
    return as_json(call.records.list_compilers(call.client.queue()))


@router.get("/v1/exports", response_model=ExportFormats)
def list_exports() -> Response:
    """List the build systems that a job's module can be exported for."""
    formats = (
        ExportFormat(system=system.name, cores=tuple(sorted(system.cores)))
        for system in EXPORT_FORMATS
    )
    return as_json(ExportFormats(exports=tuple(formats)))


@router.get("/v1/token", response_model=Grant)
def get_token(call: Call) -> Response:
    """Show whose your token is, what it may do, and until when."""
    return as_json(call.grant)


@router.get("/v1/keyring", **media_type_arguments(LINES))
def get_keyring(call: Call) -> Response:
    """Download the farm's keyring, signed by its root: the keys whose modules are the farm's."""
    if call.keyring is None or not call.keyring.is_file():
        reason = f"the scheduler has no keyring: its operator must set {KEYRING_VARIABLE}"
        raise HttpError(HTTPStatus.NOT_FOUND, reason)
    return Response(call.keyring.read_bytes(), media_type=LINES)
