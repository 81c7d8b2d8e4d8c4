/* The stub, fourth part: the rest of a transfer that came home when a part of it had been made. rest.rs says how a thread gets here; the
   names in braces are constants of code.rs. Until `mos_stub_rest` the registers are those of the call; the flags are the program's all the
   time, and the stack is not touched. */

/* The program's call is over; rax is its result. */
    .macro mos_stub_to_program
    mov rcx, [rip + mos_stub_begin + {rest_next}]
    mov dword ptr [rip + mos_stub_begin + {rest_open}], 0
    jmp rcx
    .endm
    .globl mos_stub_rest, mos_stub_rest_cut, mos_stub_rest_made, mos_stub_rest_whole, mos_stub_rest_end
    .org mos_stub_begin + {rest_begin}, 0xcc
mos_stub_rest:
    syscall
    jmp .Lstub_rest_made
/* It moved nothing: that part is the result. */
mos_stub_rest_cut:
.Lstub_rest_cut:
    mov eax, 0
    jmp .Lstub_rest_sum
/* Where the kernel goes to make the call again, if it is to return to the next one: two bytes before that. */
    jmp .Lstub_rest_cut
mos_stub_rest_made:
.Lstub_rest_made:
    cqo
    lea rcx, [rdx + 1]
    jrcxz .Lstub_rest_cut
.Lstub_rest_sum:
    mov rcx, [rip + mos_stub_begin + {rest_part}]
    lea rax, [rax + rcx]
mos_stub_rest_whole:
    mov rsi, [rip + mos_stub_begin + {rest_rsi}]
    mov rdx, [rip + mos_stub_begin + {rest_rdx}]
    mov r10, [rip + mos_stub_begin + {rest_r10}]
    mov r8, [rip + mos_stub_begin + {rest_r8}]
    mos_stub_to_program
mos_stub_rest_end:
