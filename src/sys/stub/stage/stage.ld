/* build.rs defines ADDRESS, and takes the only segment. It may be mapped read-only. */
ENTRY(entries)
PHDRS { stage PT_LOAD; }
SECTIONS {
    /* Nothing unwinds. */
    /DISCARD/ : { *(.eh_frame .gcc_except_table .gcc_except_table.* .data.DW.ref.*) }
    .text ADDRESS : {
        *(.entries) *(.text .text.*) *(.rodata .rodata.*) *(.data.rel.ro .data.rel.ro.*) *(.got .got.*)
    } :stage
    .data : { *(.data .data.* .bss .bss.* .tdata .tdata.* .tbss .tbss.*) }
    /DISCARD/ : { *(*) }
}
ASSERT(entries == ADDRESS, "the second stage does not start with its entry points")
ASSERT(SIZEOF(.data) == 0, "the second stage has writable data")
