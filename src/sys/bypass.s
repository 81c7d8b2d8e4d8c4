/* How a guest reads and writes without its host; bypass.rs says more, and fills in the first instruction and what lies behind `mos_bypass_data`.
   As the call that it stands for does, it changes rax, rcx, r11 and the flags only. */

    .pushsection .text.mos_bypass, "ax", @progbits
    .globl mos_bypass_begin, mos_bypass_called, mos_bypass_data, mos_bypass_end
    .balign 16
mos_bypass_begin:
    .fill {displaced}, 1, 0x90
    mov ecx, {waits}
    cmp rax, {poll}
    je 5f
    cmp rax, {epoll_wait}
    je 5f
    mov ecx, edi
    cmp ecx, {waits}
    jae 9f
5:  shl ecx, {permit_shift}
    add rcx, [rip + .Lbypass_permits]
    cmp qword ptr [rcx + 8], 0
    je 4f
    cmp rax, {pread}
    je 8f
    cmp rax, {pwrite}
    je 2f
    cmp rax, {lseek}
    je 3f
    cmp rax, {read}
    je 1f
    cmp rax, {write}
    jne 9f

/* The position is counted as if all were transferred: it is never further than that. */
    mov r11, [rcx]
    add r11, rdx
    jc 9f
    cmp r11, [rcx + 8]
    jb 7f
    jmp 9f
1:  mov r11, [rcx]
    add r11, rdx
    jnc 7f
    mov r11, -1
    jmp 7f

2:  mov r11, r10
    add r11, rdx
    jc 9f
    cmp r11, [rcx + 8]
    jb 8f
    jmp 9f

/* Of seeks, those that tell the position, and those that name it. */
3:  mov r11, rsi
    cmp edx, {seek_set}
    je 7f
    cmp edx, {seek_cur}
    jne 9f
    test rsi, rsi
    jz 8f
9:  jmp qword ptr [rip + .Lbypass_call]

/* A permit without room is one for a lane, if it has the address of its record. */
4:  mov rcx, [rcx]
    test rcx, rcx
    jz 9b
    mov r11, [rip + .Lbypass_call]
    jmp qword ptr [rip + .Lbypass_lane]

7:  mov [rcx], r11
8:  syscall
mos_bypass_called:
    jmp qword ptr [rip + .Lbypass_behind]

    .balign 8
mos_bypass_data:
.Lbypass_call:
    .quad 0
.Lbypass_behind:
    .quad 0
.Lbypass_permits:
    .quad 0
.Lbypass_lane:
    .quad 0
mos_bypass_end:
    .popsection

/* The same for writes to one fd from one range of addresses, while its permit has room.
   For each page of the file, a table gets the position and the length of the last write that starts in it. */
    .pushsection .text.mos_buffered, "ax", @progbits
    .globl mos_buffered_begin, mos_buffered_called, mos_buffered_data
    .balign 16
mos_buffered_begin:
    .fill {displaced}, 1, 0x90
    cmp rax, {write}
    jne 9f
    cmp edi, dword ptr [rip + .Lbuffered_fd]
    jne 9f
    cmp rsi, [rip + .Lbuffered_start]
    jb 9f
    mov r11, rsi
    add r11, rdx
    jc 9f
    cmp r11, [rip + .Lbuffered_end]
    ja 9f
    mov rcx, [rip + .Lbuffered_permit]
    mov r11, [rcx]
    add r11, rdx
    jc 9f
    cmp r11, [rcx + 8]
    jae 9f
    mov [rcx], r11
    sub r11, rdx
    mov rcx, r11
    shr rcx, {page_shift}
    shl rcx, {last_write_shift}
    add rcx, [rip + .Lbuffered_table]
    mov [rcx], r11d
    mov [rcx + 4], edx
    syscall
mos_buffered_called:
    jmp qword ptr [rip + .Lbuffered_behind]
9:  jmp qword ptr [rip + .Lbuffered_call]

    .balign 8
mos_buffered_data:
.Lbuffered_call:
    .quad 0
.Lbuffered_behind:
    .quad 0
.Lbuffered_permit:
    .quad 0
.Lbuffered_table:
    .quad 0
.Lbuffered_fd:
    .quad 0
.Lbuffered_start:
    .quad 0
.Lbuffered_end:
    .quad 0
    .popsection
