"""Writes the assembly that multiplies columns of inputs with up to eight rows of weights.

It is for the ESP32-S3's vector unit. One instruction, `mac` below, adds the dot product of two
vectors to the accumulator ACCX, and also loads later weights. ``ee.srs.accx`` reads the sum.
"""

from __future__ import annotations

from itertools import pairwise

from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.pie.assembly import (
    advance,
    load_number,
    repeat,
    write_statement,
)
from tinymlaas.compiler.packers.pie import LANES, VECTOR_BYTES

# A column holds the inputs of one output pixel. Both limits are column lengths, in vectors.
_MAX_UNROLLED_CHANNELS = 2  # up to this length, the code for all eight channels is unrolled
_MAX_UNROLLED_TAPS = 32  # up to this length, one channel's unrolled code fits a hardware loop
_REGISTERS = 8  # the vector registers q0 to q7
_PIECE_VECTORS = _REGISTERS - 2
PARTIAL_BYTES = 8
"""The scratch for a pixel's partial sum; see `write_piecewise_products`."""
# The pointer a4 is incremented first, to hide the accumulator's latency. So it starts a word early.
_STORE_SUM = ("addi a4, a4, 4", "ee.srs.accx a10, a8, 0", "s32i a10, a4, 0")


def pad_column(size: int) -> int:
    """Return the bytes of a column that holds `size` bytes."""
    looped = size > VECTOR_BYTES * _MAX_UNROLLED_TAPS
    return round_up(size, VECTOR_BYTES * (2 if looped else 1))


def count_spare_bytes(column: int, channels: int) -> int:
    """Return how many bytes are read beyond the weights of the last of the `channels`."""
    # Loads run two vectors ahead, and unrolled code computes eight channels even of the last group.
    missing = -channels % LANES if column <= VECTOR_BYTES * _MAX_UNROLLED_CHANNELS else 0
    return 2 * VECTOR_BYTES + missing * column


def fits_registers(column: int) -> bool:
    """Return whether a column of so many bytes stays in registers, beside the weights."""
    return column // VECTOR_BYTES + 2 <= _REGISTERS


def write_dot_products(column: int, *, bits: int, step: int = 0) -> str:
    """Return the C statement for columns and rows of `column` bytes, with elements of `bits`.

    It multiplies ``pixels`` ``columns`` with ``count`` rows of ``weights``. Each pixel has room for
    eight ``sums``. With a `step`, the columns begin at any address, so many bytes apart. They must
    then fit the registers, and up to 16 bytes beyond the last are read.
    """
    vectors = column // VECTOR_BYTES
    mac = f"ee.vmulas.s{bits}.accx.ld.ip"
    registers = {"a2": "columns", "a3": "weights", "a4": "sums", "a5": "pixels", "a6": "count"}
    temporary = {"a8": 0, "a9": 0, "a10": 0}  # the shift, the next weights, and a sum
    # The loops use further registers. a11 has the bytes of inputs that are loaded again for each
    # channel, and a12 the bytes of a pixel's eight sums that stay unused. For a long column, a13
    # counts the channels down, and a14 has the number of pairs of vectors.
    setup = list[str]()
    if vectors <= _MAX_UNROLLED_CHANNELS:
        setup += (f"ee.vld.128.ip q{6 + n}, a3, 16" for n in range(vectors))
        pixel = _unrolled_channels(vectors, mac, in_place=step > 0)
        loop_registers = dict[str, object]()
    elif vectors <= _MAX_UNROLLED_TAPS:
        pixel, streamed = _unrolled_taps(vectors, mac, in_place=step > 0)
        loop_registers = {"a11": VECTOR_BYTES * streamed, "a12": "32 - 4 * count"}
    else:
        pixel = _looped_taps(mac)
        loop_registers = {"a11": VECTOR_BYTES * vectors, "a12": "32 - 4 * count", "a13": 0}
        loop_registers["a14"] = vectors // 2
    registers["a4"] = f"(uintptr_t)sums - {4 if loop_registers else 32}"
    if step:  # a13 and a14 are free here, and take the steps of `_load_window`
        loop_registers |= {"a13": VECTOR_BYTES, "a14": step - column}
    lines = [*setup, *repeat("a5", pixel)]
    return write_statement(lines, **registers, **temporary, **loop_registers)


def gains_from_pieces(column: int, pixels: int) -> bool:
    """Return whether `write_piecewise_products` takes fewer cycles for so many pixels."""
    vectors = column // VECTOR_BYTES
    pieces = -(-vectors // _PIECE_VECTORS)
    # A piece loads and stores each sum, and waits once. Before that it loads its weights.
    cycles = vectors + 3 * pieces + 1 + (vectors + 7 * pieces + 6) / pixels
    return pieces > 1 and cycles < 2 * vectors


def write_piecewise_products(column: int) -> str:
    """Return the statement of `write_dot_products` for int8 columns that exceed the registers.

    There, most products need a load of their own. Here a *piece* of a channel's weights stays in
    registers for all pixels, whose partial sums wait behind the ``sums``. Up to a column beyond the
    last is read.
    """
    vectors = column // VECTOR_BYTES
    middle_pieces = -(-vectors // _PIECE_VECTORS) - 2
    outer_vectors = vectors - _PIECE_VECTORS * middle_pieces
    # a9 points to the piece in the first column, and a13 walks through the partial sums from a12.
    keep = ["ee.st.accx.ip a13, 8"]
    channel = _multiply_piece(outer_vectors // 2, column, "ee.zero.accx", keep)
    if middle_pieces:
        middle = _multiply_piece(_PIECE_VECTORS, column, "ee.ld.accx.ip a13, 0", keep)
        channel += [*load_number("a14", middle_pieces), *repeat("a14", middle)]
    store = ["addi a4, a4, 32", "ee.srs.accx a10, a8, 0", "s32i a10, a4, 0"]
    channel += _multiply_piece(-(-outer_vectors // 2), column, "ee.ld.accx.ip a13, 8", store)
    channel += [*advance("a9", -column), "slli a10, a5, 5", "sub a4, a4, a10", "addi a4, a4, 4"]
    return write_statement(
        repeat("a6", channel),
        a3="weights",
        a4="(uintptr_t)sums - 32",
        a5="pixels",
        a6="count",
        a9="columns",
        a12=f"sums + {LANES} * pixels",
        **dict.fromkeys(("a2", "a8", "a10", "a11", "a13", "a14"), 0),
    )


def _multiply_piece(vectors: int, column: int, begin: str, end: list[str]) -> list[str]:
    """Return the assembly that multiplies the next three or more `vectors` of weights.

    Inputs alternate between two registers, and an odd last vector takes a third.
    """
    inputs = [n % 2 for n in range(vectors - vectors % 2)] + [2] * (vectors % 2)
    weights = range(_REGISTERS - vectors, _REGISTERS)
    pixel = [begin]
    for n, register in enumerate(inputs):
        ahead = (n + 2) % vectors  # after a piece's last vector, a11 leads to the next column
        load = (
            f"xp q{inputs[ahead]}, a2, a11"
            if ahead == vectors - 1
            else f"ip q{inputs[ahead]}, a2, 16"
        )
        pixel.append(f"ee.vmulas.s8.accx.ld.{load}, q{register}, q{weights[n]}")
    return [
        *(f"ee.vld.128.ip q{register}, a3, 16" for register in weights),
        *load_number("a11", column - VECTOR_BYTES * (vectors - 1)),
        *("mov a2, a9", "ee.vld.128.ip q0, a2, 16", "ee.vld.128.ip q1, a2, 16", "mov a13, a12"),
        *repeat("a5", [*pixel, *end]),
        *advance("a9", VECTOR_BYTES * vectors),
    ]


def write_running_sums() -> str:
    """Return the C statement for ``columns`` of eight int16, and the rows of `pack_differences`.

    ACCX is cleared only once for eight channels, so a sum takes three instructions instead of four.
    One vector beyond the last column is read.
    """
    pixel = ["ee.zero.accx"]
    for channel in range(LANES):
        # The first row stays in q2. Each product loads the next row, and the last the next column.
        if channel == LANES - 1:
            load = "q1, a2, 16"
        else:
            load = f"q0, a3, {VECTOR_BYTES * (2 - LANES if channel == LANES - 2 else 1)}"
        pixel.append(f"ee.vmulas.s16.accx.ld.ip {load}, {'q0' if channel else 'q2'}, q1")
        pixel += _read_unrolled_sum(channel)
    return write_statement(
        ["ee.vld.128.ip q2, a3, 16", "ee.vld.128.ip q1, a2, 16", *repeat("a5", pixel)],
        a2="columns",
        a3="weights",
        a4="(uintptr_t)sums - 32",
        a5="pixels",
        a8=0,
        a10=0,
    )


def _read_unrolled_sum(channel: int) -> list[str]:
    """Return the assembly that follows a channel's last product. a4 starts a pixel early."""
    # Storing the previous sum hides the one-cycle latency of this one.
    filler = f"s32i a10, a4, {4 * channel - 4}" if channel else "addi a4, a4, 32"
    last_store = ["s32i a10, a4, 28"] if channel == LANES - 1 else []
    return [filler, "ee.srs.accx a10, a8, 0", *last_store]


def _load_first_weights(vectors: int) -> list[str]:
    return ["mov a9, a3", *(f"ee.vld.128.ip q{n}, a9, 16" for n in range(min(vectors, 2)))]


def _load_inputs(vectors: int, first: int, *, in_place: bool) -> list[str]:
    """Return the assembly that loads a pixel's `vectors` inputs, from q`first` on."""
    if in_place:
        return _load_window(vectors, first)
    return [f"ee.vld.128.ip q{first + n}, a2, 16" for n in range(vectors)]


def _load_window(vectors: int, first: int) -> list[str]:
    """Return the assembly that loads a window from any address, and moves a2 to the next.

    Each vector of the window is cut from two aligned ones. The last of those passes through q0.
    """
    registers = [f"q{first + n}" for n in range(vectors)] + ["q0"]
    return [
        f"ee.ld.128.usar.xp {registers[0]}, a2, a13",
        *(f"ee.vld.128.ip {register}, a2, 16" for register in registers[1:-1]),
        "ee.vld.128.xp q0, a2, a14",
        *(f"ee.src.q {low}, {low}, {high}" for low, high in pairwise(registers)),
    ]


def _unrolled_channels(vectors: int, mac: str, *, in_place: bool) -> list[str]:
    """Return one pixel's assembly for a short column, with all eight channels unrolled.

    It expects the first channel's weights from q6 on, and leaves them there.
    """
    lines = _load_inputs(vectors, 2, in_place=in_place)
    for channel in range(LANES):
        lines.append("ee.zero.accx")
        for n in range(vectors):
            # Each product loads the next channel's weights. After the last come the first again.
            returns = (channel, n) == (LANES - 2, vectors - 1)
            step = VECTOR_BYTES * (1 - LANES * vectors if returns else 1)
            lines.append(f"{mac} q{6 + n}, a3, {step}, q{6 + n}, q{2 + n}")
        lines += _read_unrolled_sum(channel)
    return lines


def _unrolled_taps(vectors: int, mac: str, *, in_place: bool) -> tuple[list[str], int]:
    """Return one pixel's unrolled assembly, and how many input vectors do not fit in registers.

    The pixel's input window has `vectors` times 16 bytes. A load must be two instructions ahead of
    its use, so weights alternate between two registers. An odd last vector uses a third register,
    so that every channel starts with the same one.
    """
    weights = [n % 2 for n in range(vectors - vectors % 2)] + [2] * (vectors % 2)
    # Inputs stay in the registers from `first` on. If not all fit, the others are loaded again for
    # each channel, through q6 and q7.
    first = max(weights) + 1
    resident_vectors = vectors if first + vectors <= _REGISTERS else _REGISTERS - first - 2
    streamed = vectors - resident_vectors

    def load(n: int) -> list[str]:
        step = VECTOR_BYTES * (1 if n < streamed - 1 else 1 - streamed)
        return [f"ee.vld.128.ip q{6 + n % 2}, a2, {step}"] if n < streamed else []

    channel = ["ee.zero.accx", *load(0), *load(1)]
    for n, weight_register in enumerate(weights):
        inputs = first + n if n < resident_vectors else 6 + (n - resident_vectors) % 2
        channel.append(
            f"{mac} q{weights[(n + 2) % vectors]}, a9, 16, q{weight_register}, q{inputs}"
        )
        channel += load(n - resident_vectors + 2) if n >= resident_vectors else ()
    channel += _STORE_SUM
    inputs_load = _load_inputs(resident_vectors, first, in_place=in_place)
    weights_load = _load_first_weights(resident_vectors)
    # A window passes through q0, so it comes before the weights.
    begin = [*inputs_load, *weights_load] if in_place else [*weights_load, *inputs_load]
    end = ["add a4, a4, a12", *["add a2, a2, a11"] * (streamed > 0)]
    return [*begin, *repeat("a6", channel), *end], streamed


def _looped_taps(mac: str) -> list[str]:
    """Return one pixel's assembly for a long column: a loop that takes two vectors at a time."""
    pair = ["ee.vld.128.ip q3, a2, 16", f"{mac} q0, a9, 16, q0, q2"]
    pair += ["ee.vld.128.ip q2, a2, 16", f"{mac} q1, a9, 16, q1, q3"]
    channel = ["ee.vld.128.ip q2, a2, 16", "ee.zero.accx", *repeat("a14", pair)]
    channel += ["sub a2, a2, a11", "addi a2, a2, -16", *_STORE_SUM]
    channels = repeat("a6", channel, spare="a13")
    return [*_load_first_weights(2), *channels, "add a4, a4, a12", "add a2, a2, a11"]
