/* Nothing relocates the second stage, and it may be mapped read-only. */
OUTPUT_FORMAT(binary)
SECTIONS {
    .text 0 : { *(.entries) *(.text .text.*) *(.rodata .rodata.*) }
    .data : { *(.data .data.* .bss .bss.* .got .got.*) }
    /DISCARD/ : { *(*) }
}
ASSERT(SIZEOF(.data) == 0, "the second stage has writable data or needs relocations")
