/* How a guest sends and receives on a connection of its host; lane.rs says more. It comes here from the bypass with the program's call in the usual
   registers, the address of that call in r11 and that of the lane's record in rcx. As that call does, it changes rax, rcx, r11 and the flags only.

   A thread can be stopped anywhere, and its host must know then what has happened. So each step is noted by a single store, and the labels that are
   global tell the rest. */

    .pushsection .text.mos_lane, "ax", @progbits
    .globl mos_lane_begin, mos_lane_saved, mos_lane_copies, mos_lane_called, mos_lane_counted, mos_lane_done, mos_lane_back, mos_lane_end
    .set .Llane_board, mos_lane_begin + {board}
    .balign 16
mos_lane_begin:
    mov [rip + .Llane_board + {rax}], rax
    mov [rip + .Llane_board + {rdi}], rdi
    mov [rip + .Llane_board + {rsi}], rsi
    mov [rip + .Llane_board + {rdx}], rdx
    mov [rip + .Llane_board + {r8}], r8
    mov [rip + .Llane_board + {r9}], r9
    mov [rip + .Llane_board + {r10}], r10
    mov [rip + .Llane_board + {call}], r11
mos_lane_saved:
    mov r9, rcx
.Llane_again:
    /* Empty transfers and looks are the host's; so are calls on sockets that name an address, or have flags that matter. */
    test rdx, rdx
    jle .Llane_back
    mov rax, [rip + .Llane_board + {rax}]
    cmp rax, {write}
    je .Llane_send
    cmp rax, {read}
    je .Llane_receive
    cmp qword ptr [r9 + {kind}], {socket}
    jne .Llane_back
    mov ecx, [rip + .Llane_board + {r10}]
    and ecx, ~{nosignal}
    or rcx, [rip + .Llane_board + {r8}]
    jnz .Llane_back
    cmp rax, {recvfrom}
    je .Llane_receive
    cmp rax, {sendto}
    jne .Llane_back

.Llane_send:
    mov qword ptr [rip + .Llane_board + {way}], {gone}
    mov [rip + .Llane_board + {result}], rdx
    mov ecx, [r9 + {sent} + 4]
    cmp ecx, [r9 + {sends} + 4]
    jae .Llane_renew
    mov eax, [r9 + {sent}]
    lea r10, [rax + rdx + {head_len}]
    mov r8d, [r9 + {sends}]
    cmp r10, r8
    ja .Llane_renew
    add rax, [r9 + {log}]
    mov [rip + .Llane_board + {offset}], rax
    lea r8, [rip + .Llane_board]
    add r8, rax
    add rcx, [r9 + {model} + 8]
    mov [r8 + 8], rcx
    .irp word, 0, 16, 24
    mov rcx, [r9 + {model} + \word]
    mov [r8 + \word], rcx
    .endr
    mov rcx, [r9 + {len_at}]
    mov [r8 + rcx], rdx
    lea rdi, [r8 + {head_len}]
    mov rcx, rdx
mos_lane_copies:
    rep movsb
    mov rdi, [rip + .Llane_board + {rdi}]
    add rdx, {head_len}
    cmp rdx, [r9 + {long}]
    jae 1f
    mov eax, {sendto}
    mov rsi, r8
    mov r10, [r9 + {flags}]
    jmp .Llane_plain
1:  mov [rip + .Llane_board + {asked}], rdx
    mov eax, {sendfile}
    mov rsi, [r9 + {file}]
    mov r10, rdx
    lea rdx, [rip + .Llane_board + {offset}]
    jmp .Llane_call

/* The program may have had a part of the last frame, or all of it. */
.Llane_receive:
    mov qword ptr [rip + .Llane_board + {way}], {taken}
    mov ecx, [r9 + {received}]
    mov r8, [r9 + {given}]
    sub r8, rcx
    jz 1f
    mov rcx, [r9 + {len_at}]
    mov rax, [r9 + rcx + {head}]
    lea rcx, [rax + {head_len}]
    sub rcx, r8
    jnz .Llane_text
    mov [r9 + {last_len}], rax
    mov rax, [r9 + {head} + 16]
    mov [r9 + {last_note}], rax
    bts r8, 32
    add [r9 + {received}], r8
1:  mov ecx, [r9 + {received} + 4]
    cmp ecx, [r9 + {receives} + 4]
    jae .Llane_renew
    mov ecx, [r9 + {received}]
    cmp ecx, [r9 + {receives}]
    jae .Llane_renew
    lea rsi, [r9 + {head}]
    mov edx, {head_len}
    jmp .Llane_take

/* The host answers with a new record, if it has one. */
.Llane_renew:
    mov eax, {renew}
    syscall
    mov r9, rax
    test rax, rax
    jg .Llane_again
    jmp .Llane_back

/* Unless a head is that of a text, and of one that the program takes whole if it is a message, it is for the host. */
.Llane_head:
    mov rcx, [r9 + {head}]
    cmp rcx, [r9 + {model}]
    jne .Llane_back
    mov rcx, [r9 + {len_at}]
    mov rcx, [r9 + rcx + {head}]
    lea rax, [rcx - 1]
    cmp rax, {longest}
    jae .Llane_back
    cmp qword ptr [r9 + {kind}], {messages}
    jne .Llane_text
    cmp rcx, [rip + .Llane_board + {rdx}]
    ja .Llane_back
.Llane_text:
    mov rsi, [rip + .Llane_board + {rsi}]
    mov rdx, [rip + .Llane_board + {rdx}]
    cmp rdx, rcx
    cmova rdx, rcx
    mov [rip + .Llane_board + {result}], rdx
.Llane_take:
    mov eax, {recvfrom}
    mov r10d, {waitall}
.Llane_plain:
    mov [rip + .Llane_board + {asked}], rdx
    xor r8d, r8d
.Llane_call:
    syscall
mos_lane_called:
    test rax, rax
    jle .Llane_back
    mov rcx, [rip + .Llane_board + {way}]
    add [r9 + rcx], rax
mos_lane_counted:
    cmp rax, [rip + .Llane_board + {asked}]
    jne .Llane_back
    cmp rcx, {taken}
    je 1f
    bts rax, 32
    add rax, [r9 + {sent}]
    add r9, {sent}
    jmp 2f
1:  mov rax, [r9 + {taken}]
    mov ecx, [r9 + {received}]
    add rcx, {head_len}
    cmp rax, rcx
    je .Llane_head
    add r9, {given}
2:  mov [r9], rax

    .macro mos_lane_return
    mov rdi, [rip + .Llane_board + {rdi}]
    mov rsi, [rip + .Llane_board + {rsi}]
    mov rdx, [rip + .Llane_board + {rdx}]
    mov r8, [rip + .Llane_board + {r8}]
    mov r9, [rip + .Llane_board + {r9}]
    mov r10, [rip + .Llane_board + {r10}]
    jmp r11
    .endm

mos_lane_done:
    mov rax, [rip + .Llane_board + {result}]
    mov r11, [rip + .Llane_board + {call}]
    add r11, {call_len}
    mos_lane_return

mos_lane_back:
.Llane_back:
    mov rax, [rip + .Llane_board + {rax}]
    mov r11, [rip + .Llane_board + {call}]
    mos_lane_return
    .purgem mos_lane_return
mos_lane_end:
    .popsection
