/* The stub: the calls to the second stage, and the routines that it calls (stage/standalone.rs). */

/* Accesses to shared memory. The handler turns a fault into a jump to .Lstub_access_fault. */
    .org mos_stub_begin + {access_begin}, 0xcc
.Lstub_access:
.Lstub_compare_exchange:
    mov rax, rsi
    lock cmpxchg [rdi], rdx
    jmp 5f

.Lstub_copy:
    cmp rdx, 16
    jb 1f
    movups xmm0, [rsi]
    movups [rdi], xmm0
    add rsi, 16
    add rdi, 16
    sub rdx, 16
    jmp .Lstub_copy
1:  test dl, 8
    jz 2f
    movsq
2:  test dl, 4
    jz 3f
    movsd
3:  test dl, 2
    jz 4f
    movsw
4:  test dl, 1
    jz 5f
    movsb
5:  xor edx, edx
    ret

    .org mos_stub_begin + {access_fault}, 0xcc
.Lstub_access_fault:
    mov edx, 1
    ret

/* Makes the syscall of the header at rdi like that of a request. With ACCESS, that code returns. */
.Lstub_abortable:
    push rbx
    push r12
    push r15
    lea r15, [rip + mos_stub_begin]
    mov rbx, rdi
    mov r12, [rbx]
    or r12, {access}
    call .Lstub_load
    pop r15
    pop r12
    pop rbx
    ret

/* Serves a request without a syscall of its own. */
.Lstub_operation:
    mov rdi, rbx
    mov esi, [r15 + {channel}]
    lea rdx, [rip + .Lstub_abortable]
    lea rcx, [rip + .Lstub_copy]
    lea r8, [rip + .Lstub_compare_exchange]
    lea rax, [r15 + {stage}]
    call .Lstub_call_stage
    mov r14, rdx
    jmp .Lstub_answer

/* Makes the syscalls of the list at rbp. */
.Lstub_make_calls:
    mov rdi, rbp
    lea rax, [r15 + {stage_list}]

/* Calls the C function at rax. */
.Lstub_call_stage:
    push rbp
    mov rbp, rsp
    and rsp, -16
    call rax
    leave
    ret
