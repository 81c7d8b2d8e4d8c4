.pushsection .text.runtime, "ax"
.globl memset, memcpy, memmove, memcmp, bcmp, strlen, rust_eh_personality, _Unwind_Resume

memset:
    mov r8, rdi
    mov eax, esi
    mov rcx, rdx
    rep stosb
    mov rax, r8
    ret

/* Copies backwards if the destination starts within the source. */
memmove:
    mov rax, rdi
    sub rax, rsi
    cmp rax, rdx
    jae memcpy
2:  mov al, [rsi + rdx - 1]
    mov [rdi + rdx - 1], al
    dec rdx
    jnz 2b
memcpy:
    mov rax, rdi
    mov rcx, rdx
    rep movsb
    ret

memcmp:
bcmp:
    xor eax, eax
    mov rcx, rdx
    repe cmpsb
    je 2f
    movzx eax, byte ptr [rdi - 1]
    movzx ecx, byte ptr [rsi - 1]
    sub eax, ecx
2:  ret

strlen:
    or rax, -1
2:  inc rax
    cmp byte ptr [rdi + rax], 0
    jne 2b
    ret

rust_eh_personality:
_Unwind_Resume:
    ud2
.popsection
