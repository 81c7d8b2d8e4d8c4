/* The stub: runs a script. script.rs describes its entries and records.
   rbp: the entry; r14: the last record; r13: the end of the reply; r9: the fd opened last. */

.Lstub_script:
    mov rbp, [rbx + 16]
1:  mov ecx, [rbp + 4]
    movsx eax, word ptr [rbp]
    test eax, eax
    jns 2f

/* A test. */
    mov eax, [rbp + 8]
    mov rax, [r14 + rax]
    and rax, [rbp + 24]
    sub rax, [rbp + 32]
    cmp rax, [rbp + 40]
    jbe 8f
    add rbp, rcx
8:  add rbp, {entry_len}
    cmp rbp, [rbx + 24]
    jb 1b
9:  mov rax, [rbx + 80]
    xchg rax, r13
    sub rax, r13
    mov r14, rax
    jmp .Lstub_answer

/* A syscall. */
2:  add rcx, r13
    cmp rcx, [rbx + 32]
    ja 9b
    mov r14, r13
    add r13, {record_len}
    mov rdi, r13
    mov ecx, [rbp + 12]
    push rax
    xor eax, eax
    rep stosb
    pop rax
    movzx ecx, byte ptr [rbp + 2]
    mov [rbp + rcx], r13
    mov rdi, [rbp + 24]
    test byte ptr [rbp + 3], {uses_fd}
    cmovnz rdi, r9
    mov rsi, [rbp + 32]
    mov rdx, [rbp + 40]
    mov r10, [rbp + 48]
    mov r8, [rbp + 56]
    syscall
    test byte ptr [rbp + 3], {opens_fd}
    cmovnz r9d, eax
    mov [r14], ebp
    mov [r14 + 8], rax
    cqo
    test byte ptr [rbp + 3], {counted}
    cmovz eax, [rbp + 4]
    not edx
    and edx, eax
    mov [r14 + 4], edx
    mov rsi, r13
    add r13, rdx
    mov rdi, r13
    xor eax, eax
    mov ecx, {chunk}
    rep stosb
    cmp edx, [rbp + 8]
7:  jne 8b

/* The digest of the output, in r10. Each chunk is summed in r11:r8. */
    xor r10d, r10d
3:  mov rdi, [rbx + 24]
    xor r8d, r8d
    xor r11d, r11d
    mov cl, {chunk} / 16
4:  mov rax, [rsi]
    mov rdx, [rsi + 8]
    add rax, [rdi]
    add rdx, [rdi + 8]
    mul rdx
    add r8, rax
    adc r11, rdx
    add rsi, 16
    add rdi, 16
    dec ecx
    jnz 4b
    mov cl, 4
5:  mov eax, r8d
    shrd r8, r11, 32
    shr r11, 32
    add rax, r10
    mul qword ptr [rdi]
    shr rax, 3
    lea r10, [rax + rdx]
    dec ecx
    jnz 5b
    cmp rsi, r13
    jb 3b
    cmp r10, [rbp + 16]
    jne 7b
    lea r13, [r14 + {record_len}]
    or dword ptr [r14 + 4], -1
    jmp 7b
