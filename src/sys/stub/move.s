/* The stub, second part: bytes in and out. code.rs says which register means what; the names in braces are its constants. */

/* Copy rcx bytes from rsi to rdi, which may overlap; rdi ends behind the copy. */
.Lstub_move:
    mov rax, rdi
    sub rax, rsi
    cmp rax, rcx
    jb 1f
    rep movsb
    ret
1:  lea r8, [rdi + rcx]
    lea rdi, [r8 - 1]
    lea rsi, [rsi + rcx - 1]
    std
    rep movsb
    cld
    mov rdi, r8
    ret

/* Put memory back that was put aside. eax: whether some could not be. Only rbp, r8, r9, r10 and what calls take are used. */
.Lstub_put_back:
    xor r9d, r9d
    xor ebp, ebp
    mov rcx, [r15 + {decision}]
    xchg rbp, [rcx + {aside}]
    test rbp, rbp
    jz 4f
1:  cmp qword ptr [rbp], -1
    je 3f
    mov rdi, [rbp + 40]
    cmp [rbp + 56], rdi
    jne 2f
    mov rsi, [rbp + 16]
    mov rdx, rsi
    mov r10d, {to_its_place}
    mov r8, [rbp + 8]
    mov eax, {mremap}
    syscall
    cmp rax, r8
    je 2f
    mov r9d, 1
2:  add rbp, {listed_len}
    jmp 1b
3:  mov rdi, [rbp + 8]
    mov rsi, [rbp + 16]
    mov eax, {munmap}
    syscall
4:  mov eax, r9d
    ret

/* Put back what was changed at home, by the list of calls for that, and unmap that list. rbp and what calls take are used. */
.Lstub_undo:
    xor ebp, ebp
    mov rcx, [r15 + {decision}]
    xchg rbp, [rcx + {undo}]
    test rbp, rbp
    jz 1f
    push rbp
    call .Lstub_make_calls
    pop rdi
    mov esi, {undo_len}
    mov eax, {munmap}
    syscall
1:  ret

/* Receive rdx > 0 bytes to rdi. */
.Lstub_receive_all:
    mov rsi, rdi
    mov r10d, {waitall}
    xor r8d, r8d
    xor r9d, r9d
1:  mov edi, [r15 + {channel}]
    mov eax, {recvfrom}
    syscall
    cmp rax, -{eintr}
    je 1b
    test rax, rax
    jle .Lstub_lost
    add rsi, rax
    sub rdx, rax
    jnz 1b
    ret

/* Make the non-blocking send whose registers are loaded. If it must be repeated, wait for buffer
   space and set ZF. A signal during a blocking send can break an encrypted channel (sys::ktls). */
.Lstub_transmit:
    syscall
    cmp rax, -{eintr}
    je 1f
    cmp rax, -{eagain}
    jne 1f
    push rsi
    push rdx
    push r10
    push rdi
    mov byte ptr [rsp + 4], {pollout}
    mov rdi, rsp
    mov esi, 1
    xor edx, edx
    xor r10d, r10d
    mov eax, {ppoll}
    syscall
    pop rdi
    pop r10
    pop rdx
    pop rsi
    xor eax, eax
1:  ret

/* Send rdx > 0 bytes from rsi. */
.Lstub_send:
    mov r10d, {nosignal} | {dontwait}
    xor r8d, r8d
    xor r9d, r9d
1:  mov edi, [r15 + {channel}]
    mov eax, {sendto}
    call .Lstub_transmit
    je 1b
    test rax, rax
    jle .Lstub_lost
    add rsi, rax
    sub rdx, rax
    jnz 1b
    ret

/* Send the answer's header and rdx bytes from r13. */
.Lstub_output:
    lea rax, [r15 + {answer}]
    mov [r15 + {iov}], rax
    mov qword ptr [r15 + {iov} + 8], 16
    mov [r15 + {iov} + 16], r13
    mov [r15 + {iov} + 24], rdx
1:  mov edi, [r15 + {channel}]
    lea rsi, [r15 + {message}]
    mov edx, {nosignal} | {dontwait}
    mov eax, {sendmsg}
    call .Lstub_transmit
    je 1b
    cmp rax, -{efault}
    je .Lstub_by_page
    test rax, rax
    jle .Lstub_lost
    mov rcx, [r15 + {iov} + 8]
    cmp rax, rcx
    cmovb rcx, rax
    add [r15 + {iov}], rcx
    sub [r15 + {iov} + 8], rcx
    sub rax, rcx
    add [r15 + {iov} + 16], rax
    sub [r15 + {iov} + 24], rax
    mov rcx, [r15 + {iov} + 8]
    or rcx, [r15 + {iov} + 24]
    jnz 1b
    jmp .Lstub_receive

/* Some of the output cannot be read. So that the stream stays in step, any bytes stand for pages that are not there. */
.Lstub_by_page:
    mov rsi, [r15 + {iov}]
    mov rdx, [r15 + {iov} + 8]
    test rdx, rdx
    jz 1f
    call .Lstub_send
1:  mov rsi, [r15 + {iov} + 16]
    mov r12, [r15 + {iov} + 24]
2:  test r12, r12
    jz .Lstub_receive
    mov edx, esi
    and edx, 4095
    neg rdx
    add rdx, 4096
    cmp rdx, r12
    cmova rdx, r12
3:  mov edi, [r15 + {channel}]
    mov r10d, {nosignal} | {dontwait}
    xor r8d, r8d
    xor r9d, r9d
    mov eax, {sendto}
    call .Lstub_transmit
    je 3b
    cmp rax, -{efault}
    je 4f
    test rax, rax
    jle .Lstub_lost
    add rsi, rax
    sub r12, rax
    jmp 2b
4:  lea rax, [rsi + rdx]
    sub r12, rdx
    push rax
    mov rsi, rbx
    call .Lstub_send
    pop rsi
    jmp 2b
