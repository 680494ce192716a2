from tests.support.stub_compiler.elf import msp430_object
from tinymlaas.module.toolchain.elf_image import (
    DamagedObject,
    machine_of_object,
    module_bytes_from_map,
    object_sections,
)

MAP = """
Archive member included to satisfy reference by file (symbol)
Discarded input sections

 .text.unused   0x0000000000000000      0x100 lib/libkws.a(model.o)

Linker script and memory map

 .text.kws_entry
                0x0000000000000100      0x200 /tmp/x/lib/libkws.a(model.o)
 .text.kws_init
                0x0000000000000300       0x10 /tmp/x/lib/libkws.a(kws_module.o)
 .text.expf     0x0000000000000310       0x40 /usr/lib/libm.a(expf.o)
 .text.other    0x0000000000000350       0x80 /tmp/x/lib/libkws2.a(model.o)
 *fill*         0x0000000000000150        0x2
 .rodata.weights
                0x0000000000000400     0x1000 /tmp/x/lib/libkws.a(model.o)
 .rodata.expf   0x0000000000001400      0x100 /usr/lib/libm.a(expf.o)
 .bss.arena     0x0000000020000000       0x40 /tmp/x/lib/libkws.a(model.o)
"""


def test_module_code_and_weight_sizes_are_read_from_the_link_map():
    share = module_bytes_from_map(MAP, "kws")
    assert (share.code, share.weights) == (0x210, 0x1000)


def test_elf_machine_is_read_only_from_valid_objects(tmp_path):
    file = tmp_path / "file"
    for content in (b"not ELF", b"", b"\x7fELF", b"\x7fELF" + bytes(60)):
        file.write_bytes(content)
        assert not (machine_of_object(file) or "").startswith("EM_")
    file.write_bytes(msp430_object("run"))
    assert machine_of_object(file) == "EM_MSP430"


def test_damaged_object_file_raises_only_a_typed_error(tmp_path):
    """Every byte set to 255, and every length: a typed error or sizes, never another exception."""
    sound = msp430_object("run")
    file, refused = tmp_path / "file.o", []
    for number in range(len(sound)):
        spoilt = bytearray(sound)
        spoilt[number] = 255
        for content in (bytes(spoilt), sound[:number]):
            file.write_bytes(content)
            library = b"!<arch>\n" + b"file.o/".ljust(48) + f"{len(content):<10}`\n".encode()
            try:
                machine_of_object(file)
                object_sections(library + content)
            except DamagedObject as error:
                refused.append(str(error))
    assert len(refused) > len(sound) // 2
    assert all(said.startswith("a compiled object is not a valid ELF file: ") for said in refused)
