/* The stub: one access to shared memory (layout::ACCESS). Only faults are unblocked meanwhile, and the
   handler turns them into a jump to .Lstub_access_fault. */

.Lstub_access:
    push {all_but_faults}
    mov edi, {sig_setmask}
    mov rsi, rsp
    mov rdx, rsp
    mov r10d, 8
    mov eax, {rt_sigprocmask}
    syscall
    mov rdi, [rbx + 16]
    mov rsi, [rbx + 24]
    mov rcx, [rbx + 32]
    cmp qword ptr [rbx + 8], {access_copy}
    je 3f

/* Update the bits rsi of the word at rdi. A failed comparison still writes, as cmpxchg does. */
    mov rax, [rdi]
1:  mov rdx, rax
    and rdx, rcx
    cmp rdx, [rbx + 40]
    mov rdx, rax
    jne 2f
    and rdx, [rbx + 48]
    xor rdx, [rbx + 56]
    add rdx, [rbx + 104]
    xor rdx, rax
    and rdx, rsi
    xor rdx, rax
2:  lock cmpxchg [rdi], rdx
    jne 1b
    mov [r13], rax
    jmp 8f

/* Copy with the widest moves, so that whatever the CPU accesses atomically stays atomic. */
3:  cmp rcx, 16
    jb 4f
    movups xmm0, [rsi]
    movups [rdi], xmm0
    add rsi, 16
    add rdi, 16
    sub rcx, 16
    jmp 3b
4:  test cl, 8
    jz 5f
    movsq
5:  test cl, 4
    jz 6f
    movsd
6:  test cl, 2
    jz 7f
    movsw
7:  test cl, 1
    jz 8f
    movsb
8:  mov ebp, {access_done}
    jmp 9f
.Lstub_access_fault:
    mov rbp, -{efault}
9:  mov rsi, rsp
    call .Lstub_set_mask
    pop rax
    mov rax, rbp
    jmp .Lstub_answer
