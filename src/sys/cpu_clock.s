/* How a program reads its own CPU clocks when other kernels have counted a part of them; cpu_clock.rs says more, and fills in what lies
   behind `mos_clock_data`. It comes from the vDSO's function in place of `mov eax, {clock_gettime}`, and goes back to the call that follows
   there, or behind it. As that call does, it changes rax, rcx, r11 and the flags only.
   Only the clock of a thread, which guests do not read in this way, uses the stack: a signal can make them restart the function. */

    .pushsection .text.mos_clock, "ax", @progbits
    .globl mos_clock_begin, mos_clock_own, mos_clock_thread, mos_clock_data, mos_clock_process, mos_clock_end
    .balign 16
mos_clock_begin:
    cmp edi, {own}
    je 1f
    cmp edi, {thread}
    je 3f
8:  mov eax, {clock_gettime}
    jmp qword ptr [rip + .Lclock_call]

/* The process's, if it is still the one that this was made for. */
1:  cmp qword ptr [rip + mos_clock_process], 0
    je 8b
    cmp dword ptr [rip + .Lclock_pid], 0
    je 2f
    mov eax, {getpid}
    syscall
    cmp eax, [rip + .Lclock_pid]
    jne 8b
2:  mov eax, {clock_gettime}
    syscall
mos_clock_own:
    mov r11, [rip + mos_clock_process]
    jmp 6f

/* A thread's: looked for in the list. */
3:  cmp dword ptr [rip + .Lclock_threads], 0
    je 8b
    mov eax, {gettid}
    syscall
    mov ecx, [rip + .Lclock_threads]
    lea r11, [rip + mos_clock_end]
4:  cmp eax, [r11]
    je 5f
    add r11, {entry}
    dec ecx
    jnz 4b
    jmp 8b
5:  lea rsp, [rsp - {red_zone}]
    push r8
    mov r8, [r11 + 8]
    mov eax, {clock_gettime}
    syscall
mos_clock_thread:
    mov r11, r8
    pop r8
    lea rsp, [rsp + {red_zone}]

/* What rsi points to, and r11 nanoseconds. */
6:  test eax, eax
    jnz 7f
    mov rcx, rdx
    imul rax, qword ptr [rsi], {second}
    add rax, [rsi + 8]
    add rax, r11
    xor edx, edx
    div qword ptr [rip + .Lclock_second]
    mov [rsi], rax
    mov [rsi + 8], rdx
    mov rdx, rcx
    xor eax, eax
7:  jmp qword ptr [rip + .Lclock_behind]

    .balign 8
.Lclock_second:
    .quad {second}
mos_clock_data:
.Lclock_call:
    .quad 0
.Lclock_behind:
    .quad 0
.Lclock_pid:
    .long 0
.Lclock_threads:
    .long 0
mos_clock_process:
    .quad 0
mos_clock_end:
    .popsection
