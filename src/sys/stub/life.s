/* The stub, last part: its beginning and its ends. code.rs says which register means what; the names in braces are its constants. */

/* Connect if there is an address, and serve. Flags and stack are the program's until here, and so is the mask if the mover is gone already. */
.Lstub_entry:
    lea r15, [rip + mos_stub_begin]
    lea rsp, [r15 + {stack_top}]
    call .Lstub_block_all
    push 0x202
    popfq
    mov dword ptr [r15 + {serving}], 1
    lea rbx, [r15 + {staging}]
    mov dword ptr [r15 + {answer}], {kind_reply}
    lea rax, [r15 + {iov}]
    mov [r15 + {message} + 16], rax
    mov qword ptr [r15 + {message} + 24], 2
    cmp qword ptr [r15 + {decision}], 0
    jne 1f
    lea rax, [r15 + {decided}]
    mov [r15 + {decision}], rax
1:  lea r8, [r15 + {saved}]
    call .Lstub_read_actions
    cmp dword ptr [r15 + {address_len}], 0
    je .Lstub_receive
    movzx edi, word ptr [r15 + {address}]
    mov esi, {sock_stream} | {sock_cloexec}
    xor edx, edx
    mov eax, {socket}
    syscall
    test eax, eax
    js .Lstub_lost
    mov [r15 + {channel}], eax
    mov edi, eax
    lea rsi, [r15 + {address}]
    mov edx, [r15 + {address_len}]
    mov eax, {connect}
    syscall
    test eax, eax
    jnz .Lstub_lost
    mov edx, [r15 + {greeting_len}]
    test edx, edx
    jz 1f
    lea rsi, [r15 + {greeting}]
    call .Lstub_send
1:  mov edi, [r15 + {channel}]
    mov esi, [r15 + {wanted}]
    cmp edi, esi
    je .Lstub_receive
    mov edx, {cloexec}
    mov eax, {dup3}
    syscall
    test eax, eax
    js .Lstub_lost
    mov edi, [r15 + {channel}]
    mov [r15 + {channel}], eax
    mov eax, {close}
    syscall
    jmp .Lstub_receive

/* The channel has ended. If the process is at home again, the thread follows. Else its former owner may still be there, at the end of
   the spare channel: it is told that it owns the deputy again, unless the hand-over of the whole process is final. */
.Lstub_lost:
    mov rcx, [r15 + {decision}]
    cmp dword ptr [rcx + 8], {at_home}
    je .Lstub_land
    mov r12d, [r15 + {spare}]
    test r12d, r12d
    jz 1f
    mov edx, {fallen_back}
    mov eax, {undecided}
    lock cmpxchg dword ptr [rcx + 8], edx
    cmp eax, {at_home}
    je .Lstub_land
    cmp eax, {final}
    je 1f
    mov dword ptr [r15 + {spare}], 0
    lea rsp, [r15 + {stack_top}]
    mov edi, r12d
    mov esi, [r15 + {channel}]
    mov edx, {cloexec}
    mov eax, {dup3}
    syscall
    mov edi, r12d
    mov eax, {close}
    syscall
    call .Lstub_close_opened
    mov dword ptr [r15 + {answer} + 4], 0
    mov qword ptr [r15 + {answer} + 8], {fell_back}
    lea rsi, [r15 + {answer}]
    mov edx, 16
    call .Lstub_send
    jmp .Lstub_idle

/* Back to where the program was, if there is a way back. All threads of a process go the same way: the first one's choice counts, and
   it gives the actions back before any other goes on. */
1:  call .Lstub_block_all
    cmp qword ptr [r15 + {rollback}], 0
    je .Lstub_die
    mov eax, [r15 + {kept}]
    mov [r15 + {head}], eax
    xor r12d, r12d
    mov r13, [r15 + {rollback}]
    mov rcx, [r15 + {decision}]
    mov edx, {rolling_back}
    mov eax, {undecided}
    lock cmpxchg dword ptr [rcx], edx
    cmp eax, {committed}
    je .Lstub_die
    cmp eax, {journaled}
    je .Lstub_recover
    cmp eax, {undecided}
    jne 1f
    call .Lstub_put_back
    test eax, eax
    jnz .Lstub_die
    call .Lstub_undo
    lea r8, [r15 + {saved}]
    call .Lstub_write_actions
    mov rcx, [r15 + {decision}]
    mov dword ptr [rcx], {rolled_back}
    jmp .Lstub_leave
1:  mov rcx, [r15 + {decision}]
    cmp dword ptr [rcx], {rolled_back}
    je .Lstub_leave
    mov eax, {sched_yield}
    syscall
    jmp 1b

/* Home, together with the other threads. The mover sends a thread here that it is to put back into a call. */
.Lstub_land_here:
    lea r15, [rip + mos_stub_begin]
.Lstub_land:
    lea rsp, [r15 + {stack_top}]
    mov r13, [r15 + {landing}]
    mov r12d, [r15 + {together}]

/* Leave by the signal frame at r13; queued signals become pending ones. r12: how many threads do, 0 if that does not matter. */
.Lstub_leave:
    call .Lstub_block_all
    mov eax, {getpid}
    syscall
    mov ebp, eax
    mov eax, {gettid}
    syscall
    mov r14d, eax
1:  mov ecx, [r15 + {head}]
    cmp ecx, [r15 + {tail}]
    je 2f
    and ecx, {queue} - 1
    imul ecx, ecx, {queued_len}
    lea r10, [r15 + rcx + {slots} + 16]
    mov edx, [r10]
    mov edi, ebp
    mov esi, r14d
    mov eax, {rt_tgsigqueueinfo}
    syscall
    inc dword ptr [r15 + {head}]
    jmp 1b
2:  call .Lstub_close_journal
    call .Lstub_close_opened
    call .Lstub_unpark
    mov edi, [r15 + {channel}]
    mov eax, {close}
    syscall
    test r12d, r12d
    jz 5f
/* No thread runs the program before all have given up their channels: what it does with descriptors cannot harm them. */
    mov rcx, [r15 + {decision}]
    lock inc dword ptr [rcx + 4]
4:  mov eax, {sched_yield}
    syscall
    mov rcx, [r15 + {decision}]
    cmp [rcx + 4], r12d
    jb 4b
/* A thread that rolls back into a wait needs a tracer for that. */
5:  mov edx, [r15 + {restart_code}]
    test edx, edx
    jz 6f
    lea rdi, [rip + .Lstub_wait_name]
    xor esi, esi
    mov eax, {open}
    syscall
    cmp eax, -{eagain}
    je 5b
6:  mov dword ptr [r15 + {serving}], 0
    lea rsp, [r13 + 8]
    mov eax, {rt_sigreturn}
    syscall

/* Close the fds of an unfinished handover: the spare channel, and the first fd of the new one. */
.Lstub_close_opened:
    xor edi, edi
    xchg edi, [r15 + {spare}]
    test edi, edi
    jz 1f
    mov eax, {close}
    syscall
1:  mov edi, [r15 + {opened}]
    mov dword ptr [r15 + {opened}], 0
    sub edi, 1
    jc 1f
    mov eax, {close}
    syscall
1:  ret

/* Close what held a frozen process: behind the 16 bytes of the record's header, which begins with its length. */
.Lstub_unpark:
    cmp dword ptr [r15 + {parked}], 0
    je 2f
    lea rbp, [r15 + {parking}]
    mov r14, [rbp]
    add r14, rbp
    add rbp, 16
1:  cmp rbp, r14
    jae 2f
    mov edi, [rbp]
    add rbp, 4
    mov eax, {close}
    syscall
    jmp 1b
2:  mov dword ptr [r15 + {parked}], 0
    ret

.Lstub_close_journal:
    mov rcx, [r15 + {decision}]
    xor edi, edi
    xchg edi, [rcx + {journal_fd}]
    test edi, edi
    jz 1f
    mov eax, {close}
    syscall
1:  ret

/* The request has LOGGED, and its output has rdx bytes. */
.Lstub_save_reply:
    push rdx
    mov rdi, r15
    mov rsi, [r15 + {answer} + 8]
    mov rcx, r13
    mov r8, r12
    lea rax, [r15 + {stage_save}]
    call .Lstub_call_stage
    pop rdx
    jmp .Lstub_reply_saved

/* Serve the mover that recovers the process. It reads the queued signals itself. */
.Lstub_recover:
    lea rsp, [r15 + {stack_top}]
    mov eax, [r15 + {tail}]
    mov [r15 + {head}], eax
    mov [r15 + {masked}], r12d
    call .Lstub_close_opened
    mov rdi, r15
    mov esi, [r15 + {channel}]
    lea rax, [r15 + {stage_await}]
    call .Lstub_call_stage
    test al, al
    jnz .Lstub_receive

/* Every thread tells the warden first, because any of them may be the one that kills the process. */
/* One thread says it, whichever that is: what the first stub has for that. */
.Lstub_die:
    lea rdi, [rip + .Lstub_lost_name]
    xor esi, esi
    mov eax, {open}
    syscall
    mov rcx, [r15 + {decision}]
    mov eax, {dying}
    xchg dword ptr [rcx], eax
    cmp eax, {dying}
    je 1f
    mov rcx, [r15 + {decision}]
    lea rsi, [rcx + {lost}]
    mov edx, [rcx + {lost_len}]
    mov edi, 2
    mov eax, {write}
    syscall
1:  mov eax, {getpid}
    syscall
    mov edi, eax
    mov esi, {sigkill}
    mov eax, {kill}
    syscall
/* The first process of a pid namespace survives that. */
    mov edi, 128 + {sigkill}
    mov eax, {exit_group}
    syscall

/* See ipc_wait.rs. Like timed.s, this changes neither the flags nor the stack. */
    .globl mos_stub_ipc_wait, mos_stub_ipc_wait_end
mos_stub_ipc_wait:
    syscall
    lea rcx, [rax + {einval}]
    jrcxz 1f
    jmp .Lstub_timed_made
1:  mov rax, -{eidrm}
    jmp .Lstub_timed_made
mos_stub_ipc_wait_end:

.Lstub_lost_name:
    .asciz "/proc/self/lost"
.Lstub_wait_name:
    .asciz "/proc/self/moswait"

    .balign 8
.Lstub_all:
    .quad -1
mos_stub_end:
    .popsection
